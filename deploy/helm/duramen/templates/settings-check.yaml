{{- /*
Invalid settings must not reach the ConfigMap: the first upgraded pod would stay down, and so would any other that
restarts. The job needs no object of the release, because Argo CD runs it before the installation too. It runs
first, so that an upgrade that fails here has decommissioned no node.
*/}}
{{- if or .Release.IsUpgrade .Values.leaveBeforeScaleIn }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "duramen.name" . }}-settings
  labels: {{- include "duramen.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      annotations:
        settings: {{ toYaml .Values.settings | quote }}
    spec:
      restartPolicy: Never
      {{- include "duramen.pod" . | nindent 6 }}
      containers:
        - name: config-check
          {{- include "duramen.container" . | nindent 10 }}
          args: [config, check, /config/node.yaml]
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 128Mi}
          env:
            {{- include "duramen.nodeEnv" . | nindent 12 }}
            # Any key passes the check.
            - {name: DURAMEN_GOSSIP_KEY, value: {{ repeat 64 "a" }}}
          volumeMounts:
            - {name: config, mountPath: /config, readOnly: true}
      volumes:
        - name: config
          downwardAPI:
            items:
              - {path: node.yaml, fieldRef: {fieldPath: "metadata.annotations['settings']"}}
{{- end }}
