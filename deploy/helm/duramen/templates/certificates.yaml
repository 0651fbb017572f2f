{{- if and .Values.tls.caConfigMap (not .Values.tls.enabled) }}
{{- fail "tls.caConfigMap needs tls.enabled: nothing would be encrypted" }}
{{- end }}
{{- if .Values.tls.issuerRef }}
{{- if not .Values.tls.enabled }}
{{- fail "tls.issuerRef needs tls.enabled: nothing would be encrypted" }}
{{- end }}
{{- $name := include "duramen.name" . }}
{{- range until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" $name . }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $pod }}
  labels: {{- include "duramen.labels" $ | nindent 4 }}
spec:
  secretName: {{ $pod }}-tls
  issuerRef: {{ toJson $.Values.tls.issuerRef }}
  commonName: {{ $pod }}
  uris: ["duramen://peer/{{ $pod }}"]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, encoding: PKCS8, rotationPolicy: Always}
  ipAddresses: [127.0.0.1] # for probes
  dnsNames:
    - {{ $pod }}.{{ include "duramen.domain" $ }}
    - {{ $pod }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
    - {{ $name }}
    - {{ $name }}.{{ $.Release.Namespace }}.svc
    - {{ $name }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
    {{- /* Also without external.enabled: after it is turned off, each node advertises this name until it restarts. */}}
    {{- if $.Values.external.domain }}
    - {{ $pod }}.{{ $.Values.external.domain }}
    {{- end }}
{{- end }}
{{- $clients := list "admin" }}
{{- if .Values.serviceMonitor.enabled }}{{ $clients = append $clients "metrics" }}{{ end }}
{{- if include "duramen.hasBackupClient" . }}{{ $clients = append $clients "backup" }}{{ end }}
{{- range $clients }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ . }}
  labels: {{- include "duramen.labels" $ | nindent 4 }}
spec:
  secretName: {{ $name }}-{{ . }}-tls
  issuerRef: {{ toJson $.Values.tls.issuerRef }}
  commonName: {{ . }}
  uris: ["duramen://{{ . }}"]
  usages: [digital signature, client auth]
  privateKey: {algorithm: ECDSA, encoding: PKCS8, rotationPolicy: Always}
{{- end }}
{{- end }}
