{{- /* With --reuse-values, a release of an older chart lacks the defaults. */}}
{{- $backup := .Values.backup | default dict }}
{{- $name := include "duramen.name" . }}
{{- if not $backup.url }}{{ include "duramen.noBucket" $backup }}{{ end }}
{{- if and $backup.ownCertificate (not .Values.tls.enabled) }}{{ fail "backup.ownCertificate needs tls.enabled" }}{{ end }}
{{- if or $backup.schedule $backup.url $backup.existingClaim }}
{{- if or (not $backup.schedule) (eq (empty $backup.url) (empty $backup.existingClaim)) }}
{{- fail "backups need backup.schedule, and either backup.url or backup.existingClaim" }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels: {{- include "duramen.labels" . | nindent 4 }}
spec:
  schedule: {{ quote $backup.schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A run that hangs would pause retention and compaction, and prevent all later runs.
      activeDeadlineSeconds: {{ mul ($backup.deadlineHours | default 12) 3600 }}
      template:
        spec:
          restartPolicy: Never
          {{- include "duramen.pod" . | nindent 10 }}
          {{- with $backup.serviceAccountName }}
          serviceAccountName: {{ quote . }}
          {{- end }}
          containers:
            - name: backup
              {{- include "duramen.container" . | nindent 14 }}
              args:
                - backup
                - create
                {{- /* The root of a volume belongs to another user. */}}
                - {{ $backup.url | default (printf "/backup/%s" $name) | quote }}
                - --keep={{ $backup.keep | default 7 | int }}
                {{- if $backup.virtualHosted }}
                - --store-virtual-hosted
                {{- end }}
                {{- if $backup.cloudRole }}
                - --store-cloud-role
                {{- end }}
              resources: {{ $backup.resources | default dict | toJson }}
              env:
                - {name: DURAMEN_ADDR, value: {{ include "duramen.seeds" (list . 8400) | quote }}}
                {{- if .Values.tls.enabled }}
                - {name: DURAMEN_TLS_DIR, value: /tls}
                {{- end }}
                {{- if $backup.url }}
                {{- include "duramen.bucketEnv" $backup | trim | nindent 16 }}
                {{- include "duramen.bucketKeysEnv" $backup | trim | nindent 16 }}
                {{- end }}
              {{- if or $backup.caConfigMap $backup.existingClaim .Values.tls.enabled }}
              volumeMounts:
                {{- include "duramen.bucketMount" $backup | trim | nindent 16 }}
                {{- if $backup.existingClaim }}
                - {name: backup, mountPath: /backup}
                {{- end }}
                {{- if .Values.tls.enabled }}
                - {name: tls, mountPath: /tls, readOnly: true}
                {{- end }}
          volumes:
            {{- include "duramen.bucketVolume" $backup | trim | nindent 12 }}
            {{- with $backup.existingClaim }}
            - {name: backup, persistentVolumeClaim: {claimName: {{ quote . }}}}
            {{- end }}
            {{- if .Values.tls.enabled }}
            {{- include "duramen.clientVolume" (list . (ternary "admin" "backup" (not (include "duramen.hasBackupClient" .))) false) | nindent 12 }}
            {{- end }}
              {{- end }}
{{- if .Values.serviceMonitor.enabled }}
{{- $hours := $backup.alertAfterHours | default 26 | int }}
{{- $age := printf "duramen_backup_age_seconds{namespace=%q, service=\"%s-nodes\"}" .Release.Namespace $name }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}-backup
  labels: {{ merge (include "duramen.labels" . | fromYaml) .Values.serviceMonitor.labels | toJson }}
spec:
  groups:
    - name: duramen-backup
      rules:
        # Nodes cannot know that a first backup is due.
        - alert: DuramenBackupMissing
          expr: {{ printf "absent(%s)" $age | quote }}
          for: {{ $hours }}h
          labels: {severity: warning}
          annotations: {summary: "No node of {{ $name }} knows of a backup."}
{{- end }}
{{- end }}
