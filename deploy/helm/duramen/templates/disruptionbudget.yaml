apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "duramen.name" . }}
  labels: {{- include "duramen.labels" . | nindent 4 }}
spec:
  # A partition with three replicas can miss one, however many nodes there are.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "duramen.selector" . | nindent 6 }}
