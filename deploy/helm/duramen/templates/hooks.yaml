{{- $healthy := list "cluster" "health" "--exit-when-healthy" "--table" }}
{{ include "duramen.job" (dict "root" . "name" "test" "hook" "test" "commands" (list $healthy)) }}

{{- if .Values.leaveBeforeScaleIn }}
{{- $keep := list "node" "keep" "--yes" "--table" }}
{{- range until (int .Values.replicas) }}
{{- $keep = append $keep (printf "%s-%d" (include "duramen.name" $) .) }}
{{- end }}
---
{{ include "duramen.job" (dict "root" . "name" "leave" "hook" "pre-upgrade,pre-rollback" "commands" (list $keep)) }}
{{- end }}

{{- if .Values.access.policy }}
{{- $commands := list $healthy (list "acl" "load" "/config/policy.csv") (list "acl" "on") }}
{{- $hook := "post-install,post-upgrade,post-rollback" }}
---
{{ include "duramen.job" (dict "root" . "name" "access" "hook" $hook "commands" $commands "config" true) }}
{{- end }}
