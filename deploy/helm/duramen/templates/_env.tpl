{{/* Unlike variables, files follow a changed Secret. They would conflict with keys in the settings. */}}
{{- define "duramen.mountsStoreKeys" -}}
{{- $settings := (.Values.settings).store | default dict -}}
{{- $keys := pick $settings "access_key_id" "access_key_id_file" "secret_access_key" "secret_access_key_file" -}}
{{- if and (.Values.store).existingSecret (not $keys) }}true{{ end -}}
{{- end }}

{{/* A node's environment variables, except those that come from Secrets. */}}
{{- define "duramen.nodeEnv" -}}
{{- $domain := include "duramen.advertisedDomain" . -}}
{{- $outside := include "duramen.outsidePort" . -}}
{{- $store := .Values.store | default dict -}}
{{- $oidc := .Values.oidc | default dict -}}
{{- $bootstrap := ne (toString .Values.bootstrap) "false" -}}
- name: POD
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
- name: ZONE
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
- {name: DURAMEN_NODE_NAME, value: $(POD)}
# With the prefix the label is valid even if the pod has no zone.
- {name: DURAMEN_NODE_LABELS, value: rack=zone-$(ZONE)}
# The root of the volume belongs to another user.
- {name: DURAMEN_DATA_DIR, value: /data/node}
- {name: DURAMEN_CLUSTER_ADVERTISE_RPC, value: "$(POD).{{ $domain }}:8400"}
- {name: DURAMEN_CLUSTER_STABLE_NAMES, value: "true"}
{{- if not (hasKey (dig "cluster" dict (.Values.settings | default dict)) "first_deletion_grace") }}
- {name: DURAMEN_CLUSTER_FIRST_DELETION_GRACE, value: 24h}
{{- end }}
- name: DURAMEN_KAFKA_ADVERTISED_ADDR
  value: $(POD).{{ ternary .Values.external.domain $domain (and .Values.external.enabled (not $outside)) }}:9092
{{- if $outside }}
{{- if dig "kafka" "listeners" list (.Values.settings | default dict) }}
{{- fail "external.kafkaPort would replace settings.kafka.listeners: remove one of them" }}
{{- end }}
- name: DURAMEN_KAFKA_LISTENERS
  value: outside=0.0.0.0:{{ $outside }}@$(POD).{{ .Values.external.domain }}:{{ $outside }}
{{- end }}
- {name: DURAMEN_GOSSIP_ADVERTISE, value: "$(POD_IP):8401"}
{{- if or (gt (int .Values.replicas) 1) (not $bootstrap) }}
- {name: DURAMEN_GOSSIP_JOIN, value: {{ include "duramen.seeds" (list . 8401) | quote }}}
{{- end }}
{{- if and (gt (int .Values.replicas) 1) $bootstrap }}
- {name: DURAMEN_CLUSTER_FOUNDERS, value: {{ include "duramen.founders" . | quote }}}
{{- end }}
{{- with .Values.backup }}{{ if .schedule }}
- {name: DURAMEN_ALERTS_BACKUP_AGE_MAX, value: {{ .alertAfterHours | default 26 | int }}h}
{{- end }}{{ end }}
- {name: DURAMEN_INSECURE_LISTEN, value: {{ not .Values.tls.enabled | quote }}}
{{- if .Values.tls.enabled }}
- {name: DURAMEN_TLS_DIR, value: /tls/$(POD)}
# For the readiness probe.
- {name: DURAMEN_HEALTH_CAUGHT_UP, value: "true"}
{{- end }}
{{- if include "duramen.hasAccessControl" . }}
{{- $admins := dig "access" "admins" list (.Values.settings | default dict) | toStrings }}
# Until there are ACLs, only the super users may do anything. The job that writes the first ACLs is one.
- {name: DURAMEN_ACCESS_ENABLED, value: "true"}
- {name: DURAMEN_ACCESS_ADMINS, value: {{ prepend $admins "admin" | uniq | join "," | quote }}}
{{- end }}
{{- if $oidc.issuer }}
{{- if not $oidc.caConfigMap }}{{ fail "oidc.issuer needs oidc.caConfigMap: the image has no CAs" }}{{ end }}
- {name: DURAMEN_ACCESS_OIDC_ISSUER, value: {{ quote $oidc.issuer }}}
- {name: DURAMEN_ACCESS_OIDC_CA_FILE, value: /oidc/ca.crt}
{{- with $oidc.nameClaim }}
- {name: DURAMEN_ACCESS_OIDC_NAME_CLAIM, value: {{ join "," . | quote }}}
{{- end }}
{{- else if or $oidc.caConfigMap $oidc.nameClaim }}
{{- fail "oidc.caConfigMap and oidc.nameClaim need oidc.issuer" }}
{{- end }}
{{- if $store.url }}
- {name: DURAMEN_STORE_URL, value: {{ quote $store.url }}}
- {name: DURAMEN_STORE_VIRTUAL_HOSTED, value: {{ $store.virtualHosted | default false | quote }}}
- {name: DURAMEN_STORE_CLOUD_ROLE, value: {{ $store.cloudRole | default false | quote }}}
{{- include "duramen.bucketEnv" $store | trim | nindent 0 }}
{{- if include "duramen.mountsStoreKeys" . }}
- {name: DURAMEN_STORE_ACCESS_KEY_ID_FILE, value: /store-keys/AWS_ACCESS_KEY_ID}
- {name: DURAMEN_STORE_SECRET_ACCESS_KEY_FILE, value: /store-keys/AWS_SECRET_ACCESS_KEY}
{{- end }}
{{- end }}
{{- end }}
