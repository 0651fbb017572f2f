{{/*
A hook that runs commands of duramen as the client `admin`. The image has no shell, so each command is a container,
and all but the last are init containers. Takes a dict with root, name, hook and commands. With a `weight`, the
job runs after those without. A `configMap` is mounted as /policy. `retries` is 3 by default.
A `checksum` makes `kubectl apply` fail when it changes, instead of silently keeping the finished job.

Argo CD renders every sync as an installation, and runs pre-upgrade hooks even before the first. The release's ConfigMap
does not exist yet then, and the commands do nothing.
*/}}
{{- define "duramen.job" -}}
{{- $name := include "duramen.name" .root -}}
{{- $mayPrecedeInstall := and .root.Release.IsInstall (hasPrefix "pre-" .hook) -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ .name }}
  labels: {{- include "duramen.labels" .root | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .hook }}
    helm.sh/hook-weight: {{ .weight | default 0 | quote }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: {{ .retries | default 3 }}
  template:
    {{- with .checksum }}
    metadata:
      annotations: {{ dict "checksum" . | toJson }}
    {{- end }}
    spec:
      restartPolicy: Never
      {{- include "duramen.pod" .root | nindent 6 }}
      {{- range $i, $command := .commands }}
      {{- if eq (add1 $i) (len $.commands) }}
      containers:
      {{- else if not $i }}
      initContainers:
      {{- end }}
        - name: {{ slice $command 0 2 | join "-" }}{{ if eq (index $command 1) "add" }}-{{ $i }}{{ end }}
          {{- include "duramen.container" $.root | nindent 10 }}
          args: {{ toJson $command }}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 128Mi}
          env:
            - {name: DURAMEN_ADDR, value: {{ include "duramen.seeds" (list $.root 8400) | quote }}}
            {{- if $mayPrecedeInstall }}
            - {name: DURAMEN_INSTALLATION_MARKER, value: /config/node.yaml}
            {{- end }}
            {{- if $.root.Values.tls.enabled }}
            - {name: DURAMEN_TLS_DIR, value: /tls}
            {{- end }}
          volumeMounts:
            - {name: config, mountPath: /config, readOnly: true}
            {{- if $.configMap }}
            - {name: policy, mountPath: /policy, readOnly: true}
            {{- end }}
            {{- if $.root.Values.tls.enabled }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
      {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}, optional: true}}
        {{- with .configMap }}
        - {name: policy, configMap: {name: {{ . }}}}
        {{- end }}
        {{- if .root.Values.tls.enabled }}
        {{- include "duramen.clientVolume" (list .root "admin" $mayPrecedeInstall) | nindent 8 }}
        {{- end }}
{{- end }}

{{/* A client's certificate. Takes (list $ NAME IS-OPTIONAL). */}}
{{- define "duramen.clientVolume" -}}
{{- $cas := (first .).Values.tls.caConfigMap -}}
- name: tls
  projected:
    defaultMode: 0440
    sources:
      - secret:
          name: {{ include "duramen.name" (first .) }}-{{ index . 1 }}-tls
          optional: {{ last . }}
          items:
            {{- if not $cas }}
            - {key: ca.crt, path: ca.pem}
            {{- end }}
            - {key: tls.crt, path: client.pem}
            - {key: tls.key, path: client-key.pem}
      {{- with $cas }}
      - configMap: {name: {{ quote . }}, items: [{key: ca.crt, path: ca.pem}]}
      {{- end }}
{{- end }}
