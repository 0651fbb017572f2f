{{- $name := include "duramen.name" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "duramen.labels" . | nindent 4 }}
data:
  node.yaml: {{ toYaml .Values.settings | quote }}
  {{- if .Values.access.policy }}
  policy.csv: |
    {{- include "duramen.policy" . | nindent 4 }}
  {{- end }}
{{- if not .Values.gossip.existingSecret }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace (printf "%s-gossip" $name) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-gossip
  labels: {{- include "duramen.labels" . | nindent 4 }}
data:
  key: {{ dig "data" "key" (randBytes 32 | b64enc) $existing | quote }}
{{- end }}
