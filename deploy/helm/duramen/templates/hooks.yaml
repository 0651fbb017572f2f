{{- $healthy := list "cluster" "health" "--exit-when-healthy" "--table" }}
{{- $complete := append $healthy (printf "--nodes=%d" (int .Values.replicas)) }}
{{ include "duramen.job" (dict "root" . "name" "test" "hook" "test" "commands" (list $complete)) }}

{{- if .Values.leaveBeforeScaleIn }}
{{- $keep := list "node" "keep" "--yes" "--table" }}
{{- range until (int .Values.replicas) }}
{{- $keep = append $keep (printf "%s-%d" (include "duramen.name" $) .) }}
{{- end }}
---
{{ include "duramen.job" (dict "root" . "name" "leave" "hook" "pre-upgrade,pre-rollback" "commands" (list $keep)) }}
{{- end }}

{{- /*
With --reuse-values, a release of an older chart lacks the value, and gets the job. Argo CD renders each upgrade as an
installation, and runs these hooks at the real one too.
It runs after "leave": a cluster that scales in to drop a dead node is healthy only once that node has left.
A rollback does not wait: it is how an upgrade that broke a pod is undone.
*/}}
{{- if and (ne (toString .Values.healthyBeforeUpgrade) "false") (or .Release.IsUpgrade .Values.leaveBeforeScaleIn) }}
---
{{ include "duramen.job" (dict "root" . "name" "health" "hook" "pre-upgrade" "weight" 1 "commands" (list $healthy)) }}
{{- end }}

{{- if .Values.access.policy }}
{{- $policy := include "duramen.policy" . }}
{{- /*
Pods enforce the cluster's ACLs from their first start with a policy, so those ACLs must be there before the first pod
is replaced. The release's ConfigMap does not have them yet. Argo CD cannot look up whether this policy is the first, and
always runs the job.
*/}}
{{- $config := lookup "v1" "ConfigMap" .Release.Namespace (include "duramen.name" .) }}
{{- if and (not (dig "data" "policy.csv" "" $config)) (or .Release.IsUpgrade .Values.leaveBeforeScaleIn) }}
{{- $configMap := printf "%s-policy" (include "duramen.name" .) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $configMap }}
  labels: {{- include "duramen.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  policy.csv: |
    {{- $policy | nindent 4 }}
{{- $load := list (list "acl" "load" "/policy/policy.csv") }}
---
{{ include "duramen.job" (dict "root" . "name" "policy" "hook" "pre-upgrade" "weight" 2 "commands" $load "configMap" $configMap) }}
{{- end }}
{{- end }}

{{- if include "duramen.hasAccessControl" . }}
{{- $commands := list $healthy }}
{{- if .Values.access.policy }}
{{- $commands = append $commands (list "acl" "load" "/config/policy.csv") }}
{{- else }}
{{- range include "duramen.ownPolicy" . | splitList "\n" }}
{{- $commands = append $commands (concat (list "acl" "add") (splitList ", " . | rest)) }}
{{- end }}
{{- end }}
{{- $commands = append $commands (list "acl" "on") }}
{{- $hook := "post-install,post-upgrade,post-rollback" }}
{{- $checksum := include "duramen.policy" . | sha256sum }}
{{- /* Every node must confirm each change. Without `helm --wait`, the job meets pods that are restarting. */}}
---
{{ include "duramen.job" (dict "root" . "name" "access" "hook" $hook "commands" $commands "checksum" $checksum "retries" 8) }}
{{- end }}
