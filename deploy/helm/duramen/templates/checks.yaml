{{- /* Renders nothing. Rejects values that would leave the cluster open by omission, or that would lock clients out. */}}
{{- $name := include "duramen.name" . }}
{{- $access := .Values.access }}
{{- $backup := .Values.backup | default dict }}

{{- if not .Values.tls.enabled }}
  {{- if not .Values.insecure }}
    {{- fail (print
      "without TLS, every pod that reaches the nodes has full access. To accept that, add --set insecure=true. "
      "For TLS in a new release, set tls.enabled=true, as docs/operate/kubernetes.md describes") }}
  {{- end }}
  {{- if include "duramen.hasAccessControl" . }}
    {{- fail "access.policy and access.enabled need tls.enabled: clients prove their names by certificates" }}
  {{- end }}

{{- else }}
  {{- /* --reuse-values also reuses the defaults of the release's chart. That of 0.5.0 has no `insecure`. */}}
  {{- $sharesKeys := or (not .Values.tls.ownKeyOnly) (and $backup.schedule (not $backup.ownCertificate)) }}
  {{- if and $sharesKeys (not (hasKey .Values "insecure")) }}
    {{- fail (print
      "--reuse-values would keep the old chart's defaults, with which pods hold keys that are not their own. "
      "Upgrade with --reset-then-reuse-values instead") }}
  {{- end }}

  {{- /* No default is right: Argo CD renders the upgrade of a cluster whose clients have no ACLs as an installation. */}}
  {{- if and (not $access.policy) (not (kindIs "bool" $access.enabled)) }}
    {{- fail (print
      "without access control, every client with a certificate has full access. List the ACLs in access.policy, which "
      "replaces all others, or set access.enabled=true to manage them with `duramen acl`. Both deny clients that have "
      "no ACL. To do without access control, set access.enabled=false") }}
  {{- end }}
  {{- if and $access.policy (eq (toString $access.enabled) "false") }}
    {{- fail "access.policy would have no effect with access.enabled=false: set access.enabled=true, or remove the policy" }}
  {{- end }}

  {{- /* Secrets that the user creates. Argo CD and `helm template` cannot look them up, and skip these checks. */}}
  {{- if and (not .Values.tls.issuerRef) (lookup "v1" "Secret" .Release.Namespace (printf "%s-admin-tls" $name)) }}
    {{- $secret := printf "%s-backup-tls" $name }}
    {{- if and $backup.schedule (include "duramen.hasBackupClient" .) (not (lookup "v1" "Secret" .Release.Namespace $secret)) }}
      {{- fail (print
        "backups need the Secret " $secret ". Create it from the files of `duramen tls client backup`, "
        "or set backup.ownCertificate=false to give the job the administrator's key") }}
    {{- end }}
    {{- $domain := include "duramen.advertisedDomain" . }}
    {{- range until (ternary 0 (int .Values.replicas) (not .Values.podServices)) }}
      {{- $pod := printf "%s-%d" $name . }}
      {{- $pem := lookup "v1" "Secret" $.Release.Namespace (printf "%s-tls" $pod) | dig "data" "tls.crt" "" | b64dec }}
      {{- /* Helm cannot parse a certificate, but its DER encoding has the host names as plain text. */}}
      {{- $der := regexFind "(?s)BEGIN CERTIFICATE-----[^-]+" $pem | trimPrefix "BEGIN CERTIFICATE-----" | nospace | b64dec }}
      {{- if and $der (not (contains (print $pod "." $domain) $der)) (not (contains (print "*." $domain) $der)) }}
        {{- fail (print
          "nobody could connect to " $pod ", because the certificate in the Secret " $pod "-tls lacks the name "
          $pod "." $domain ". Add that name with `duramen tls node --host`, or set podServices=false") }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
