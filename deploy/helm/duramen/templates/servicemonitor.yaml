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
        {{- if .Values.tls.caConfigMap }}
        ca: {configMap: {name: {{ quote .Values.tls.caConfigMap }}, key: ca.crt}}
        {{- else }}
        ca: {secret: {name: {{ $name }}-metrics-tls, key: ca.crt}}
        {{- end }}
        cert: {secret: {name: {{ $name }}-metrics-tls, key: tls.crt}}
        keySecret: {name: {{ $name }}-metrics-tls, key: tls.key}
      {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ merge (include "duramen.labels" . | fromYaml) .Values.serviceMonitor.labels | toJson }}
spec:
  {{- $own := printf "namespace=%q, service=\"%s-nodes\"" .Release.Namespace $name }}
  {{- .Files.Get "rules.yaml" | replace "job!=\"\"" $own | fromYaml | toYaml | nindent 2 }}
{{- end }}
