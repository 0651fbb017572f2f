{{/* How a pod reaches a bucket. Each of these takes the values `store` or `backup`, which have the same keys for it. */}}

{{- define "duramen.bucketEnv" -}}
{{- if not (or .existingSecret .cloudRole) }}
{{- fail (printf "%s needs existingSecret or cloudRole beside its url" .url) }}
{{- end }}
{{- if not (or .caConfigMap (hasPrefix "http://" (.endpoint | default ""))) }}
{{- fail (printf "%s needs caConfigMap beside its url: the image has no CAs" .url) }}
{{- end }}
{{- with .endpoint }}
- {name: AWS_ENDPOINT_URL, value: {{ quote . }}}
{{- end }}
{{- with .region }}
- {name: AWS_REGION, value: {{ quote . }}}
{{- end }}
{{- if .caConfigMap }}
- {name: AWS_CA_BUNDLE, value: /bucket/ca.crt}
{{- end }}
{{- end }}

{{- define "duramen.bucketKeysEnv" -}}
{{- if .existingSecret }}
{{- range list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
- name: {{ . }}
  valueFrom: {secretKeyRef: {name: {{ quote $.existingSecret }}, key: {{ . }}}}
{{- end }}
{{- end }}
{{- end }}

{{- define "duramen.bucketMount" -}}
{{- if .caConfigMap }}
- {name: bucket, mountPath: /bucket, readOnly: true}
{{- end }}
{{- end }}

{{- define "duramen.bucketVolume" -}}
{{- with .caConfigMap }}
- {name: bucket, configMap: {name: {{ quote . }}}}
{{- end }}
{{- end }}

{{/* Fails if a bucket is described, but not named. */}}
{{- define "duramen.noBucket" -}}
{{- range $key, $value := pick . "endpoint" "region" "virtualHosted" "existingSecret" "caConfigMap" "cloudRole" }}
{{- if $value }}{{ fail (printf "%s needs a url beside it" $key) }}{{ end }}
{{- end }}
{{- end }}
