apiVersion: v2
name: duramen
description: A replicated commit log for Kafka's clients, gRPC and HTTP
type: application
version: 0.5.0
kubeVersion: ">=1.30.0-0"
