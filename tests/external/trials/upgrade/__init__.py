"""The upgrade of a cluster with TLS and access control, under load."""
