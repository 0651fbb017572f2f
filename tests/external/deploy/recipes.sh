# shellcheck shell=bash
# Checks the recipes in deploy/ without a cluster, a cloud or a build: the Helm chart, the rules for Prometheus,
# the compose files and Terraform.
source tests/external/lib.sh
recipe_tools
make_work_directory
chart=deploy/helm/duramen
# Renders the chart with the choices that it demands: with TLS access control, and otherwise insecure.
template() { # [FLAGS…]
  local choice=insecure=true
  [[ $* != *tls.enabled=true* ]] || choice=access.enabled=true
  helm template log $chart --set $choice "$@"
}

for version in 1.30 1.32 1.34 1.36; do
  for values in $chart/values.yaml tests/external/deploy/{everything,buckets}.yaml; do
    helm lint --quiet --strict $chart --kube-version $version -f "$values" --set insecure=true
    template --kube-version $version -f "$values" >>"$work/$version.yaml"
  done
  template --kube-version $version --set backup.schedule=@daily,backup.existingClaim=c >>"$work/$version.yaml"
  template --kube-version $version --set tls.enabled=true,tls.ownKeyOnly=false,tls.caConfigMap=cas,podServices=false >>"$work/$version.yaml"
  kubernetes-validate --strict --quiet --no-warn -k $version "$work/$version.yaml" deploy/helm/restore.yaml
done
template -s templates/disruptionbudget.yaml | sed s/maxUnavailable/maxAbsent/ >"$work/wrong.yaml"
! kubernetes-validate --strict -k 1.34 "$work/wrong.yaml" >/dev/null || fail "a wrong manifest passes"
for wrong in replicas=0 replica=3 external.enabled=true,external.domain=a external.enabled=true,tls.enabled=true \
  'access.policy[0]=x' access.enabled=true tls.issuerRef.name=ca tls.caConfigMap=cas backup.schedule=@daily backup.existingClaim=c store.region=r \
  store.url=s3://b,store.caConfigMap=c store.url=s3://b,store.existingSecret=s backup.ownCertificate=true; do
  ! template --set "$wrong" >/dev/null 2>&1 || fail "the chart accepts $wrong"
done
renders() { grep -q -- "$1" <<<"$(template --kube-version 1.30 "${@:2}")"; } # TEXT [FLAGS…]
# FLAGS must fail with an error that contains TEXT.
demands() { grep -q -- "^Error: .*$1" <<<"$(helm template log $chart "${@:2}" 2>&1)"; } # TEXT [FLAGS…]
demands '--set insecure=true' || fail "the chart is open by default"
demands access.enabled=true --set tls.enabled=true,insecure=true || fail "every certificate has full access by default"
demands access.enabled=false --set 'tls.enabled=true,access.enabled=false,access.policy={x}' || fail "a policy is ignored"
renders 'INSECURE_LISTEN, value: "false"' --set tls.enabled=true,insecure=true || fail "with TLS, a node is insecure"
# What --reuse-values gives a release of 0.5.0.
reused=(--is-upgrade --set 'insecure=null,podServices=false,tls.ownKeyOnly=false,backup.ownCertificate=false')
demands '--set insecure=true' "${reused[@]}" || fail "an upgrade leaves a release open"
for values in '' ',tls.ownKeyOnly=true,backup.schedule=@daily,backup.existingClaim=c'; do
  demands --reset-then-reuse-values "${reused[@]}" --set "tls.enabled=true,access.policy={x}$values" ||
    fail "an upgrade keeps the old defaults for keys"
done
for text in 'ACCESS_ENABLED, value: "true"' 'ADMINS, value: "admin,ops"' '"acl","add","metrics","\*","observe"' '"acl","on"'; do
  renders "$text" --set 'tls.enabled=true,serviceMonitor.enabled=true,settings.access.admins={ops}' ||
    fail "with access.enabled, the chart lacks $text"
done
! renders '"acl","load"' --is-upgrade --set tls.enabled=true || fail "an upgrade deletes the ACLs that commands have added"
[ -z "$(template -f tests/external/deploy/buckets.yaml | grep 'name: acl-' | sort | uniq -d)" ] ||
  fail "two containers of a job have the same name"
! renders 'ACCESS_ENABLED\|"acl"' --set tls.enabled=true,access.enabled=false || fail "access control cannot be declined"
renders '{name: own-tls, mountPath: /tls, readOnly' --set tls.enabled=true || fail "a node can read the keys of all nodes"
renders wait-for-certificate --set tls.enabled=true,tls.issuerRef.name=ca || fail "a node starts without its certificate"
! renders 'p, backup' --set 'tls.enabled=true,access.policy={x}' || fail "a client named backup may read without backups"
renders '"acl","add","backup"' -f tests/external/deploy/buckets.yaml || fail "the backup job lacks its ACLs"
isolated python3 tests/external/deploy/own_secrets.py
renders 'requiredDuringScheduling.*kubernetes.io/hostname' || fail "all replicas can be on one machine"
! renders requiredDuringScheduling --set sharedMachines=true || fail "the chart cannot run on one machine"
renders 'FIRST_DELETION_GRACE, value: 24h' || fail "a new cluster erases deleted topics at once"
! renders FIRST_DELETION_GRACE --set settings.cluster.first_deletion_grace=none || fail "the chart overrides a grace period"
renders startupProbe || fail "the kubelet would kill a node that starts slowly"
renders 'successThreshold: 6$' || fail "a rolling restart does not pause"
renders '/readyz?caught_up' || fail "a pod is ready before it has caught up"
renders DURAMEN_HEALTH_CAUGHT_UP --set tls.enabled=true || fail "with TLS, a pod is ready before it has caught up"
! renders --cert= --set tls.enabled=true || fail "the probes of all pods share a certificate"
! renders FOUNDERS --set bootstrap=false || fail "the pods can bootstrap a cluster after a restore"
renders GOSSIP_JOIN --set bootstrap=false,replicas=1 || fail "a single pod can bootstrap a cluster after a restore"
renders FOUNDERS --set bootstrap=null || fail "a release of an older chart loses its founders"
renders 'POD).default.svc.cluster.local:9092$' || fail "a node does not advertise its service"
renders 'pod-name: log-duramen-2$' --set podServices=false ||
  fail "turning podServices off deletes services that nodes still advertise"
renders '- log-duramen-2.default.svc' --set tls.enabled=true,tls.issuerRef.name=ca,podServices=false ||
  fail "turning podServices off takes an advertised name out of a certificate"
renders --nodes=5 --set replicas=5 || fail "helm test passes although pods have not joined"
renders INSTALLATION_MARKER || fail "Argo CD's first sync would wait for a cluster"
! renders INSTALLATION_MARKER --is-upgrade || fail "an upgrade could skip its hooks"
renders 'name: log-duramen-health' --is-upgrade --set leaveBeforeScaleIn=false,healthyBeforeUpgrade=null ||
  fail "an upgrade does not wait for a healthy cluster"
! renders 'name: log-duramen-health' --is-upgrade --set healthyBeforeUpgrade=false || fail "the wait cannot be skipped"
renders 'hook-weight: "1"' --is-upgrade || fail "a dead node could not leave before the wait for a healthy cluster"
renders 'config, check' --is-upgrade --set leaveBeforeScaleIn=false || fail "invalid settings would reach the pods"
renders 'hook-weight: "-1"' --is-upgrade || fail "nodes would leave before the settings are checked"
with_policy=(--set 'tls.enabled=true,access.policy={x}')
renders "checksum.:.$(printf 'p, admin, *, *\nx' | sha256sum | cut -c-64)" "${with_policy[@]}" ||
  fail "kubectl apply would silently keep an old policy"
renders 'name: log-duramen-policy' --is-upgrade "${with_policy[@]}" || fail "pods would enforce a policy before it is loaded"
! renders 'annotations:.*p, admin' --is-upgrade "${with_policy[@]}" ||
  fail "an annotation would limit the policy's size"
! renders pre-upgrade --set leaveBeforeScaleIn=false "${with_policy[@]}" || fail "Argo CD would load a policy too early"
! renders pre-upgrade --set leaveBeforeScaleIn=false || fail "Argo CD would run a job before the first node exists"
! renders CronJob --set backup=null,store=null || fail "backups are scheduled by default"
for text in 'concurrencyPolicy: Forbid' '--keep=14$' 'absent(duramen_backup_age_seconds' 'DURAMEN_ALERTS_BACKUP_AGE_MAX.*26h' 'DURAMEN_STORE_URL'; do
  renders "$text" -f tests/external/deploy/buckets.yaml || fail "with buckets, the chart lacks $text"
done
# Helm folds long expressions, so join the lines.
grep -q 'service="log-duramen-nodes", kind="no_majority"' \
  <<<"$(template -f tests/external/deploy/buckets.yaml | tr -s '\n ' ' ')" ||
  fail "the chart's alert rules are not narrowed to its own nodes"
renders ACCESS_KEY_FILE -f tests/external/deploy/buckets.yaml || fail "new keys for the store would need a restart"
! renders KEY_ID_FILE -f tests/external/deploy/buckets.yaml --set settings.store.access_key_id=a ||
  fail "the store's key files conflict with a key in the settings"
renders 'name: log-duramen-backup-tls$' -f tests/external/deploy/buckets.yaml || fail "the backup job has admin's certificate"
for text in 'OIDC_ISSUER, value: "https://a"' 'OIDC_NAME_CLAIM, value: "b,c"' 'name: oidc, configMap: {name: "ca"}'; do
  renders "$text" --set 'oidc.issuer=https://a,oidc.caConfigMap=ca,oidc.nameClaim={b,c}' || fail "the chart lacks $text"
done
renders StatefulSet --set oidc=null || fail "a release of an older chart needs the value oidc"
for wrong in oidc.issuer=https://a oidc.caConfigMap=ca oidc.issuer=http://a,oidc.caConfigMap=ca; do
  ! template --set "$wrong" >/dev/null 2>&1 || fail "the chart accepts $wrong"
done
outside=(--set 'external.enabled=true,external.domain=log.example,tls.enabled=true')
for wrong in external.kafkaPort={443,8400,65536} 'external.kafkaPort=9094,settings.kafka.listeners[0]=a=0.0.0.0:9095'; do
  ! template "${outside[@]}" --set "$wrong" >/dev/null 2>&1 || fail "the chart accepts $wrong"
done
# null is what --reuse-values gives a release that has never had the value.
for port in 9092 null; do
  renders 'POD).log.example:9092$' "${outside[@]}" --set external.kafkaPort=$port || fail "9092 lacks the names outside"
  ! renders KAFKA_LISTENERS "${outside[@]}" --set external.kafkaPort=$port || fail "two listeners share the port 9092"
done
! renders 9094 --set external.kafkaPort=9094 || fail "a listener for outside is open without external.enabled"
renders '- log-duramen-2.log.example$' --set tls.enabled=true,tls.issuerRef.name=ca,external.domain=log.example ||
  fail "turning external off takes an advertised name out of a certificate"
for text in 'POD).default.svc.cluster.local:9092$' 'outside=0.0.0.0:9094@.(POD).log.example:9094$' \
  'containerPort: 9094}'; do
  renders "$text" "${outside[@]}" --set external.kafkaPort=9094 || fail "with two listeners, the chart lacks $text"
done
ports=$(template "${outside[@]}" --set external.kafkaPort=9094 -s templates/services.yaml |
  sed -n 's/.*name: kafka, port: \(.*\)}/\1/p' | xargs)
[ "$ports" = "9092 9092 9092 9092 9092 9094 9094 9094" ] ||
  fail "five services inside and three outside have Kafka's ports $ports"

prometheus_tools
promtool check rules --lint-fatal deploy/prometheus/rules.yaml >/dev/null
promtool test rules tests/external/deploy/rules-test.yaml
# Helm reads only files in the chart, and reports a symbolic link at every command.
cmp deploy/prometheus/rules.yaml $chart/rules.yaml || fail "copy deploy/prometheus/rules.yaml into $chart"
template --set serviceMonitor.enabled=true -s templates/servicemonitor.yaml |
  sed -n '/^  groups:/,/^---/s/^  //p' >"$work/rules.yaml"
promtool check rules "$work/rules.yaml" >"$work/checked"
grep -q "$(grep -cE -- '- (alert|record):' deploy/prometheus/rules.yaml) rules found" "$work/checked" ||
  fail "the chart lacks rules"

compose_tool
for file in deploy/container/compose*.yaml; do docker-compose -f "$file" config --quiet; done
sed s/ports:/port:/ deploy/container/compose-cluster.yaml >"$work/wrong.yaml"
! docker-compose -f "$work/wrong.yaml" config --quiet 2>/dev/null || fail "a wrong compose file passes"
! grep -v '^#' deploy/container/Containerfile | grep -i insecure || fail "the image is open by default"
! grep -r 'podman build' deploy docs | grep -v -- '--format docker' || fail "this image would lack its health check"

cp -r deploy "$work"
terraform() { isolated terraform -chdir="$work/deploy/terraform/aws" "$@" -no-color; }
terraform fmt -check -diff -recursive
terraform init -plugin-dir="$TERRAFORM_PLUGINS" >/dev/null
terraform validate
echo "deploy: ok"
