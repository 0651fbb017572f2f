{{/* Short enough for the suffixes of pods, services and jobs. */}}
{{- define "duramen.name" -}}
{{- $name := ternary .Release.Name (printf "%s-duramen" .Release.Name) (contains "duramen" .Release.Name) -}}
{{- $name | trunc 40 | trimSuffix "-" -}}
{{- end }}

{{/* The domain in which each pod has its stable name. */}}
{{- define "duramen.domain" -}}
{{ include "duramen.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The domain of the names that the nodes advertise inside Kubernetes. */}}
{{- define "duramen.advertisedDomain" -}}
{{- if .Values.podServices -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- else -}}
{{ include "duramen.domain" . }}
{{- end -}}
{{- end }}

{{/* The names of the pods that found the cluster, and through which others join it, separated by commas. */}}
{{- define "duramen.founders" -}}
{{- range $i := until (int (min 3 .Values.replicas)) }}{{ if $i }},{{ end }}{{ include "duramen.name" $ }}-{{ $i }}{{ end -}}
{{- end }}

{{/* Their addresses. Takes (list $ PORT). */}}
{{- define "duramen.seeds" -}}
{{- range $i, $pod := splitList "," (include "duramen.founders" (first .)) -}}
{{ if $i }},{{ end }}{{ $pod }}.{{ include "duramen.domain" (first $) }}:{{ last $ }}
{{- end -}}
{{- end }}

{{- define "duramen.selector" -}}
app.kubernetes.io/name: duramen
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "duramen.labels" -}}
{{ include "duramen.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* Takes Kafka's port. */}}
{{- define "duramen.clientPorts" -}}
- {name: grpc, port: 8400}
- {name: http, port: 8080}
- {name: kafka, port: {{ . }}}
{{- end }}

{{/* The port of the listener for Kafka's clients outside of Kubernetes. Empty if they have none of their own. */}}
{{- define "duramen.outsidePort" -}}
{{- $port := .Values.external.kafkaPort | default 9092 | int -}}
{{- if and .Values.external.enabled (ne $port 9092) }}{{ $port }}{{ end -}}
{{- end }}

{{/* What all pods share. They meet the Pod Security Standard "restricted". */}}
{{- define "duramen.pod" -}}
automountServiceAccountToken: false
# Kubernetes would add variables such as DURAMEN_PORT, which look like settings.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "duramen.container" -}}
image: {{ printf "%s:%s" .Values.image.repository .Values.image.tag | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/*
Takes (list $ PATH). The kubelet has no client certificate, so with TLS a command asks instead. It finds its own
pod's certificate through DURAMEN_TLS_DIR.
*/}}
{{- define "duramen.probe" -}}
{{- if (first .).Values.tls.enabled -}}
exec:
  command:
    - /duramen
    - health
    {{- if eq (last .) "/livez" }}
    - --live
    {{- end }}
{{- else -}}
httpGet: {path: {{ last . | quote }}, port: http}
{{- end }}
timeoutSeconds: 5
{{- end }}

{{/* What a container needs to run `duramen tls` on the directory of its own pod. */}}
{{- define "duramen.tlsCommand" -}}
env:
  - name: POD
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
resources:
  requests: {cpu: 10m, memory: 32Mi}
  limits: {memory: 128Mi}
{{- end }}

{{/* A container that sees the keys of all nodes, and passes on only its own pod's. */}}
{{- define "duramen.tlsCopier" -}}
{{ include "duramen.container" . }}
{{ include "duramen.tlsCommand" . }}
volumeMounts:
  - {name: tls, mountPath: /secrets, readOnly: true}
  - {name: own-tls, mountPath: /tls}
{{- end }}

{{- define "duramen.hasAccessControl" -}}
{{- if or .Values.access.policy .Values.access.enabled }}true{{ end -}}
{{- end }}

{{/* Whether the client `backup` exists. It may read every topic, so by default it exists only for scheduled backups. */}}
{{- define "duramen.hasBackupClient" -}}
{{- $backup := .Values.backup | default dict -}}
{{- $isChosen := kindIs "bool" $backup.ownCertificate -}}
{{- if and .Values.tls.enabled (ternary $backup.ownCertificate $backup.schedule $isChosen) }}true{{ end -}}
{{- end }}

{{/* The ACLs that the chart's own clients need. */}}
{{- define "duramen.ownPolicy" -}}
p, admin, *, *
{{- if .Values.serviceMonitor.enabled }}
p, metrics, *, observe
{{- end }}
{{- if include "duramen.hasBackupClient" . }}
p, backup, _backups, admin
p, backup, *, consume
p, backup, *, observe
{{- end }}
{{- end }}

{{- define "duramen.policy" -}}
{{ include "duramen.ownPolicy" . }}
{{ join "\n" .Values.access.policy }}
{{- end }}
