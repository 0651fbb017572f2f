{{- $name := include "duramen.name" . }}
{{- $domain := include "duramen.advertisedDomain" . }}
{{- $outside := include "duramen.outsidePort" . }}
{{- $store := .Values.store | default dict }}
{{- if not $store.url }}{{ include "duramen.noBucket" $store }}{{ end }}
{{- /* Unlike variables, files follow a changed Secret. They would conflict with keys in the settings. */}}
{{- $storeSettings := (.Values.settings).store | default dict }}
{{- $keySettings := pick $storeSettings "access_key_id" "access_key_id_file" "secret_access_key" "secret_access_key_file" }}
{{- $mountsStoreKeys := and $store.existingSecret (not $keySettings) }}
{{- $oidc := .Values.oidc | default dict }}
{{- $ownKeyOnly := and .Values.tls.enabled .Values.tls.ownKeyOnly }}
{{- $bootstrap := ne (toString .Values.bootstrap) "false" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "duramen.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # The founders wait for each other. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "duramen.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "duramen.selector" . | nindent 8 }}
      {{- $checksum := dict "checksum/settings" (toYaml .Values.settings | sha256sum) }}
      annotations: {{ merge $checksum .Values.podAnnotations | toJson }}
    spec:
      {{- include "duramen.pod" . | nindent 6 }}
      {{- with $store.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      affinity: {{ toJson .Values.affinity }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zones.whenUnsatisfiable }}
          labelSelector:
            matchLabels: {{- include "duramen.selector" . | nindent 14 }}
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "duramen.selector" . | nindent 14 }}
      {{- if $ownKeyOnly }}
      initContainers:
        - name: copy-tls
          args: [tls, copy, /secrets/$(POD), /tls/$(POD)]
          {{- include "duramen.tlsCopier" . | nindent 10 }}
        - name: renew-tls
          args: [tls, copy, /secrets/$(POD), /tls/$(POD), --follow]
          restartPolicy: Always
          {{- include "duramen.tlsCopier" . | nindent 10 }}
      {{- end }}
      containers:
        - name: duramen
          {{- include "duramen.container" . | nindent 10 }}
          args: [serve, --config=/config/node.yaml]
          env:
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
            - name: DURAMEN_GOSSIP_KEY
              valueFrom:
                secretKeyRef:
                  name: {{ .Values.gossip.existingSecret | default (printf "%s-gossip" $name) | quote }}
                  key: key
            - {name: DURAMEN_INSECURE_LISTEN, value: {{ not .Values.tls.enabled | quote }}}
            {{- if .Values.tls.enabled }}
            - {name: DURAMEN_TLS_DIR, value: /tls/$(POD)}
            # For the readiness probe. An image of 0.4.0 would reject the flag --caught-up.
            - {name: DURAMEN_HEALTH_CAUGHT_UP, value: "true"}
            {{- end }}
            {{- if .Values.access.policy }}
            # Until the policy is loaded, only the job that loads it may do anything.
            - {name: DURAMEN_ACCESS_ENABLED, value: "true"}
            - {name: DURAMEN_ACCESS_ADMINS, value: admin}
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
            {{- include "duramen.bucketEnv" $store | trim | nindent 12 }}
            {{- if $mountsStoreKeys }}
            - {name: DURAMEN_STORE_ACCESS_KEY_ID_FILE, value: /store-keys/AWS_ACCESS_KEY_ID}
            - {name: DURAMEN_STORE_SECRET_ACCESS_KEY_FILE, value: /store-keys/AWS_SECRET_ACCESS_KEY}
            {{- else }}
            {{- include "duramen.bucketKeysEnv" $store | trim | nindent 12 }}
            {{- end }}
            {{- end }}
          ports:
            - {name: grpc, containerPort: 8400}
            - {name: http, containerPort: 8080}
            - {name: kafka, containerPort: 9092}
            {{- if $outside }}
            - {name: kafka-outside, containerPort: {{ $outside }}}
            {{- end }}
            - {name: gossip-tcp, containerPort: 8401}
            - {name: gossip-udp, containerPort: 8401, protocol: UDP}
          livenessProbe:
            {{- include "duramen.probe" (list . "/livez") | nindent 12 }}
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            {{- include "duramen.probe" (list . "/readyz?caught_up") | nindent 12 }}
            periodSeconds: 2
            {{- if gt (int .Values.replicas) 1 }}
            # Instead of the StatefulSet's minReadySeconds, which evictions ignore, and so do updates of Parallel pods
            # before Kubernetes 1.34.
            successThreshold: {{ div (add1 .Values.minReadySeconds) 2 | add1 }}
            {{- end }}
          lifecycle:
            # Services stop sending new connections before the node stops accepting them.
            preStop: {sleep: {seconds: 3}}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /config, readOnly: true}
            {{- if $oidc.issuer }}
            - {name: oidc, mountPath: /oidc, readOnly: true}
            {{- end }}
            {{- if $mountsStoreKeys }}
            - {name: store-keys, mountPath: /store-keys, readOnly: true}
            {{- end }}
            {{- with include "duramen.bucketMount" $store | trim }}{{ nindent 12 . }}{{ end }}
            {{- if .Values.tls.enabled }}
            - {name: {{ if $ownKeyOnly }}own-tls{{ else }}tls{{ end }}, mountPath: /tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        {{- if $oidc.issuer }}
        - {name: oidc, configMap: {name: {{ quote $oidc.caConfigMap }}}}
        {{- end }}
        {{- if $mountsStoreKeys }}
        - name: store-keys
          secret:
            secretName: {{ quote $store.existingSecret }}
            defaultMode: 0440
            items:
              - {key: AWS_ACCESS_KEY_ID, path: AWS_ACCESS_KEY_ID}
              - {key: AWS_SECRET_ACCESS_KEY, path: AWS_SECRET_ACCESS_KEY}
        {{- end }}
        {{- with include "duramen.bucketVolume" $store | trim }}{{ nindent 8 . }}{{ end }}
        {{- if $ownKeyOnly }}
        - {name: own-tls, emptyDir: {medium: Memory}}
        {{- end }}
        {{- if .Values.tls.enabled }}
        # A subPath for each pod would miss renewed certificates. With spare entries, scaling restarts no pod.
        - name: tls
          projected:
            defaultMode: 0440
            sources:
              {{- range until (int (max 9 .Values.replicas)) }}
              - secret:
                  name: {{ $name }}-{{ . }}-tls
                  optional: true
                  items:
                    - {key: ca.crt, path: {{ $name }}-{{ . }}/ca.pem}
                    - {key: tls.crt, path: {{ $name }}-{{ . }}/node.pem}
                    - {key: tls.key, path: {{ $name }}-{{ . }}/node-key.pem}
                    - {key: crl.pem, path: {{ $name }}-{{ . }}/crl.pem}
                    # The probes of 0.4.0 look only for these names.
                    - {key: tls.crt, path: {{ $name }}-{{ . }}/client.pem}
                    - {key: tls.key, path: {{ $name }}-{{ . }}/client-key.pem}
              {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
