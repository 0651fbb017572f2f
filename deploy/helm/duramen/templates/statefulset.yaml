{{- $name := include "duramen.name" . }}
{{- $outside := include "duramen.outsidePort" . }}
{{- $store := .Values.store | default dict }}
{{- if not $store.url }}{{ include "duramen.noBucket" $store }}{{ end }}
{{- $mountsStoreKeys := include "duramen.mountsStoreKeys" . }}
{{- $oidc := .Values.oidc | default dict }}
{{- $ownKeyOnly := and .Values.tls.enabled .Values.tls.ownKeyOnly }}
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
      {{- $affinity := deepCopy (.Values.affinity | default dict) }}
      {{- if not .Values.sharedMachines }}
      {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "duramen.selector" . | fromYaml)) }}
      {{- $anti := $affinity.podAntiAffinity | default dict }}
      {{- $_ := set $anti "requiredDuringSchedulingIgnoredDuringExecution" (append ($anti.requiredDuringSchedulingIgnoredDuringExecution | default list) $apart) }}
      {{- $_ = set $affinity "podAntiAffinity" $anti }}
      {{- end }}
      affinity: {{ toJson $affinity }}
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
      {{- if or $ownKeyOnly .Values.tls.issuerRef }}
      initContainers:
      {{- end }}
      {{- if .Values.tls.issuerRef }}
        # Fails until cert-manager has issued the certificate. If the node failed instead, `helm --wait` would give up.
        - name: wait-for-certificate
          {{- include "duramen.container" . | nindent 10 }}
          args: [tls, show, /tls/$(POD)/node.pem]
          {{- include "duramen.tlsCommand" . | nindent 10 }}
          volumeMounts:
            - {name: tls, mountPath: /tls, readOnly: true}
      {{- end }}
      {{- if $ownKeyOnly }}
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
            {{- include "duramen.nodeEnv" . | nindent 12 }}
            - name: DURAMEN_GOSSIP_KEY
              valueFrom:
                secretKeyRef:
                  name: {{ .Values.gossip.existingSecret | default (printf "%s-gossip" $name) | quote }}
                  key: key
            {{- if and $store.existingSecret (not $mountsStoreKeys) }}
            {{- include "duramen.bucketKeysEnv" $store | trim | nindent 12 }}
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
          # A node first examines its files, which can take long on a volume that was restored from a snapshot.
          startupProbe:
            {{- include "duramen.probe" (list . "/livez") | nindent 12 }}
            periodSeconds: 2
            failureThreshold: 1800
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
                    {{- if not $.Values.tls.caConfigMap }}
                    - {key: ca.crt, path: {{ $name }}-{{ . }}/ca.pem}
                    {{- end }}
                    - {key: tls.crt, path: {{ $name }}-{{ . }}/node.pem}
                    - {key: tls.key, path: {{ $name }}-{{ . }}/node-key.pem}
                    - {key: crl.pem, path: {{ $name }}-{{ . }}/crl.pem}
              {{- if $.Values.tls.caConfigMap }}
              - configMap:
                  name: {{ quote $.Values.tls.caConfigMap }}
                  items: [{key: ca.crt, path: {{ $name }}-{{ . }}/ca.pem}]
              {{- end }}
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
