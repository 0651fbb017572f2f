{{- if .Values.serviceMonitor.enabled }}
{{- $name := include "duramen.name" . }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{ merge (include "duramen.labels" . | fromYaml) .Values.serviceMonitor.labels | toJson }}
spec:
  selector:
    matchLabels:
      {{- include "duramen.selector" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: http
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ .Release.Namespace }}.svc
        ca: {secret: {name: {{ $name }}-metrics-tls, key: ca.crt}}
        cert: {secret: {name: {{ $name }}-metrics-tls, key: tls.crt}}
        keySecret: {name: {{ $name }}-metrics-tls, key: tls.key}
      {{- end }}
{{- if (.Values.store | default dict).url }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}-tiering
  labels: {{ merge (include "duramen.labels" . | fromYaml) .Values.serviceMonitor.labels | toJson }}
spec:
  groups:
    - name: duramen-tiering
      rules:
        - alert: DuramenTieringFailing
          expr: max by (namespace, pod) (duramen_tiering_failing{namespace="{{ .Release.Namespace }}", service="{{ $name }}-nodes"}) > 0
          for: 10m
          labels: {severity: warning}
          annotations: {summary: "A node of {{ $name }} cannot move records to its store, so its disk fills."}
{{- end }}
{{- end }}
