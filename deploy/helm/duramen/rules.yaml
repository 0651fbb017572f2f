# Alerting rules for Prometheus: name this file under `rule_files`. The Helm chart installs it too.
# A node raises an alert only after its cause has persisted, so these rules add no delay. `duramen alerts` shows
# details. `severity: page` means that clients are affected, or soon will be.
# The labels `name`, `topic`, `group` and `queue` name the culprit.
# With several clusters, give each its own job. The chart narrows every `job!=""` to its own nodes.
groups:
  - name: duramen
    rules:
      # `up` for the targets that are duramen nodes. The rule reads its own output, so a target is remembered for as
      # long as it is configured.
      - record: duramen:up
        expr: >-
          up{job!=""} and on (namespace, job, instance)
          (duramen_build_info{job!=""} or last_over_time(duramen:up{job!=""}[1d]))
      # A node that is down raises nothing itself. While others run, they report it. The second line covers targets that
      # service discovery has dropped, for a day.
      - alert: DuramenDown
        expr: >-
          (count by (namespace, job) (duramen:up{job!=""})
          or count by (namespace, job) (last_over_time(duramen_build_info{job!=""}[1d])))
          unless count by (namespace, job) (duramen_build_info{job!=""})
        for: 1m
        labels: {severity: page}
        annotations:
          summary: No node of the cluster responds.
          runbook: docs/runbooks.md#a-majority-is-lost
      # Other nodes do not notice a node that runs but cannot be scraped, and that node's own alerts are lost.
      - alert: DuramenNodeNotScraped
        expr: duramen:up{job!=""} == 0 and on (namespace, job) duramen_build_info{job!=""}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus gets no metrics from a node, and so none of its alerts.
          description: The target is {{ $labels.instance }}.
          runbook: docs/runbooks.md#a-node-cannot-be-scraped
      # The next two rules cover the whole cluster. They use the lowest count that any node reports, because an
      # isolated node sees no leaders at all.
      - alert: DuramenLeaderlessPartitions
        expr: >-
          min without (instance, pod) (duramen_topic_leaderless_partitions{job!=""})
          and on (namespace, job) min by (namespace, job) (duramen_cluster_leaderless_partitions{job!=""}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Partitions of a topic accept no records.
          description: "Partitions of {{ $labels.topic }} without a leader: {{ $value }}."
          runbook: docs/runbooks.md#a-partition-has-no-leader
      - alert: DuramenUnderReplicatedPartitions
        expr: min without (instance, pod) (duramen_cluster_under_replicated_partitions{job!=""}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Partitions have fewer working replicas than they should.
          description: "Under-replicated partitions: {{ $value }}. duramen_topic_under_replicated_partitions has their topics."
          runbook: docs/runbooks.md#a-node-is-lost
      # A node in a crash loop does not run for long enough to raise an alert itself.
      - alert: DuramenKeepsRestarting
        expr: changes(process_start_time_seconds{job!=""}[10m]) > 4 and on (job, instance) duramen_build_info{job!=""}
        labels: {severity: page}
        annotations:
          summary: A node has started five times in ten minutes.
          runbook: docs/runbooks.md#a-node-is-lost
      - alert: DuramenSlowDisk
        expr: duramen_alert_culprit{job!="", kind="slow_disk"}
        labels: {severity: page}
        annotations:
          summary: A flush takes far longer than usual.
          description: At {{ or $labels.name $labels.instance }}.
          runbook: docs/runbooks.md#a-disk-is-slow
      - alert: DuramenErrors
        expr: duramen_alert_culprit{job!="", kind="errors"}
        labels: {severity: page}
        annotations:
          summary: A partition rejects or fails far more requests than usual.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.topic }}, for the topic {{ . }}{{ end }}.
          runbook: docs/runbooks.md#a-part-is-out-of-service
      - alert: DuramenStuckGroup
        expr: duramen_alert_culprit{job!="", kind="stuck_group"}
        labels: {severity: page}
        annotations:
          summary: A member of a consumer group is not making progress.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.group }}, for the group {{ . }}{{ end }}.
          runbook: docs/runbooks.md#a-group-is-stuck
      - alert: DuramenDamage
        expr: duramen_alert_culprit{job!="", kind="damage"}
        labels: {severity: page}
        annotations:
          summary: A replica is damaged.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.topic }}, for the topic {{ . }}{{ end }}.
          runbook: docs/runbooks.md#a-replica-is-damaged
      - alert: DuramenNoMajority
        expr: duramen_alert_culprit{job!="", kind="no_majority"}
        labels: {severity: page}
        annotations:
          summary: Too few replicas of a partition can be reached.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.topic }}, for the topic {{ . }}{{ end }}.
          runbook: docs/runbooks.md#a-majority-is-lost
      - alert: DuramenNoLeader
        expr: duramen_alert_culprit{job!="", kind="no_leader"}
        labels: {severity: page}
        annotations:
          summary: A partition has no leader.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.topic }}, for the topic {{ . }}{{ end }}.
          runbook: docs/runbooks.md#a-partition-has-no-leader
      - alert: DuramenStalled
        expr: duramen_alert_culprit{job!="", kind="stalled"}
        labels: {severity: page}
        annotations:
          summary: Requests are waiting for an unresponsive disk, replica or thread.
          description: At {{ or $labels.name $labels.instance }}.
          runbook: docs/runbooks.md#a-disk-is-slow
      - alert: DuramenOutOfService
        expr: duramen_alert_culprit{job!="", kind="out_of_service"}
        labels: {severity: page}
        annotations:
          summary: A component of a node is quarantined, has stopped or keeps failing.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.topic }}, for the topic {{ . }}{{ end }}.
          runbook: docs/runbooks.md#a-part-is-out-of-service
      - alert: DuramenDiskFull
        expr: duramen_alert_culprit{job!="", kind="disk_full"}
        labels: {severity: page}
        annotations:
          summary: A disk is full.
          description: At {{ or $labels.name $labels.instance }}.
          runbook: docs/runbooks.md#a-disk-is-full
      - alert: DuramenDiskFilling
        expr: duramen_alert_culprit{job!="", kind="disk_filling"}
        labels: {severity: page}
        annotations:
          summary: A disk will be full within a day.
          description: At {{ or $labels.name $labels.instance }}.
          runbook: docs/runbooks.md#a-disk-is-full
      - alert: DuramenTieringFailing
        expr: duramen_alert_culprit{job!="", kind="store_away"}
        labels: {severity: page}
        annotations:
          summary: The object store of tiered topics is failing, or an object is missing.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.topic }}, for the topic {{ . }}{{ end }}.
          runbook: docs/runbooks.md#the-store-is-away
      - alert: DuramenCertificateExpiring
        expr: duramen_alert_culprit{job!="", kind="certificate_expiring"}
        labels: {severity: page}
        annotations:
          summary: A certificate expires within a day, or has expired.
          description: At {{ or $labels.name $labels.instance }}.
          runbook: docs/runbooks.md#a-certificate-ends
      - alert: DuramenConnectionsFull
        expr: duramen_alert_culprit{job!="", kind="connections_full"}
        labels: {severity: page}
        annotations:
          summary: A port has reached its connection limit.
          description: At {{ or $labels.name $labels.instance }}.
          runbook: docs/runbooks.md#a-client-is-noisy
      - alert: DuramenDuplicateNode
        expr: duramen_alert_culprit{job!="", kind="duplicate_node"}
        labels: {severity: page}
        annotations:
          summary: Two processes are running as the same node.
          description: At {{ or $labels.name $labels.instance }}.
          runbook: docs/runbooks.md#a-node-runs-twice
      - alert: DuramenLaggingFollower
        expr: count without (instance, pod) (duramen_alert_culprit{job!="", kind="lagging_follower"})
        labels: {severity: warning}
        annotations:
          summary: Replicas on another node are behind.
          description: "Node {{ or $labels.name \"unknown\" }}; nodes that report it: {{ $value }}."
          runbook: docs/runbooks.md#a-node-is-lost
      - alert: DuramenFlood
        expr: duramen_alert_culprit{job!="", kind="flood"}
        labels: {severity: warning}
        annotations:
          summary: A partition receives far more traffic than usual.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.topic }}, for the topic {{ . }}{{ end }}.
          runbook: docs/runbooks.md#a-client-is-noisy
      - alert: DuramenRestarts
        expr: duramen_alert_culprit{job!="", kind="restarts"}
        labels: {severity: warning}
        annotations:
          summary: A partition has restarted.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.topic }}, for the topic {{ . }}{{ end }}.
          runbook: docs/runbooks.md#a-part-is-out-of-service
      - alert: DuramenDeadLetters
        expr: duramen_alert_culprit{job!="", kind="dead_letters"}
        labels: {severity: warning}
        annotations:
          summary: A queue has new dead letters.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.queue }}, for the queue {{ . }}{{ end }}.
          runbook: docs/runbooks.md#dead-letters-arrive
      - alert: DuramenNodeLost
        expr: count without (instance, pod) (duramen_alert_culprit{job!="", kind="node_lost"})
        labels: {severity: warning}
        annotations:
          summary: A member of the cluster is unreachable.
          description: "Node {{ or $labels.name \"unknown\" }}; nodes that report it: {{ $value }}."
          runbook: docs/runbooks.md#a-node-is-lost
      - alert: DuramenTooFewReplicas
        expr: duramen_alert_culprit{job!="", kind="too_few_replicas"}
        labels: {severity: warning}
        annotations:
          summary: A partition has fewer working replicas than it should.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.topic }}, for the topic {{ . }}{{ end }}.
          runbook: docs/runbooks.md#a-node-is-lost
      - alert: DuramenCertificateDue
        expr: duramen_alert_culprit{job!="", kind="certificate_due"}
        labels: {severity: warning}
        annotations:
          summary: A certificate expires within two weeks.
          description: At {{ or $labels.name $labels.instance }}.
          runbook: docs/runbooks.md#a-certificate-ends
      - alert: DuramenCertificateRejected
        expr: duramen_alert_culprit{job!="", kind="certificate_rejected"}
        labels: {severity: warning}
        annotations:
          summary: A node has not applied its changed certificate, CAs or revocation lists.
          description: At {{ or $labels.name $labels.instance }}.
          runbook: docs/runbooks.md#a-certificate-is-rejected
      - alert: DuramenProviderKeysStale
        expr: duramen_alert_culprit{job!="", kind="provider_keys_stale"}
        labels: {severity: warning}
        annotations:
          summary: A node cannot fetch the keys of the identity provider.
          description: At {{ or $labels.name $labels.instance }}.
          runbook: docs/runbooks.md#provider-keys-are-stale
      - alert: DuramenOpenTransaction
        expr: duramen_alert_culprit{job!="", kind="open_transaction"}
        labels: {severity: warning}
        annotations:
          summary: A transaction has held readers back for more than a minute.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.topic }}, for the topic {{ . }}{{ end }}.
          runbook: docs/runbooks.md#a-transaction-holds-readers-back
      # A node that was down during the last backup only knows an older one, so the rule fires only if all nodes that
      # know of a backup agree.
      - alert: DuramenBackupOld
        expr: >-
          count by (namespace, job) (duramen_warnings{job!="", kind="backups_stopped"} > 0)
          unless count by (namespace, job) (duramen_backup_age_seconds{job!=""}
          unless on (namespace, job, instance) duramen_warnings{job!="", kind="backups_stopped"} > 0)
        labels: {severity: warning}
        annotations:
          summary: The last backup is older than alerts.backup_age_max.
          runbook: docs/runbooks.md#backups-have-stopped
      - alert: DuramenNotReady
        expr: duramen_alert_culprit{job!="", kind="not_ready"}
        labels: {severity: warning}
        annotations:
          summary: A node is still starting, joining or leaving, or was removed.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.topic }}, for the topic {{ . }}{{ end }}.
          runbook: docs/runbooks.md#a-node-is-lost
      - alert: DuramenDegraded
        expr: duramen_alert_culprit{job!="", kind="degraded"}
        labels: {severity: warning}
        annotations:
          summary: Background work is failing, such as compaction or key indexing.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.topic }}, for the topic {{ . }}{{ end }}.
          runbook: docs/runbooks.md#a-part-is-out-of-service
      - alert: DuramenWrongClock
        expr: duramen_alert_culprit{job!="", kind="wrong_clock"}
        labels: {severity: warning}
        annotations:
          summary: A node's clock is far from the cluster's time.
          description: At {{ or $labels.name $labels.instance }}.
          runbook: docs/runbooks.md#a-clock-is-wrong
      - alert: DuramenLongMaintenance
        expr: count without (instance, pod) (duramen_alert_culprit{job!="", kind="long_maintenance"})
        labels: {severity: warning}
        annotations:
          summary: A node has been in maintenance for more than four hours.
          description: Node {{ $labels.name }}.
          runbook: docs/runbooks.md#a-maintenance-was-forgotten
      - alert: DuramenUnfinishedUpgrade
        expr: count without (instance, pod) (duramen_alert_culprit{job!="", kind="unfinished_upgrade"})
        labels: {severity: warning}
        annotations:
          summary: The cluster still runs under the rules of its previous version.
          description: Run duramen cluster finish-upgrade.
          runbook: docs/runbooks.md#an-upgrade-is-unfinished
      - alert: DuramenSlowQueueShard
        expr: duramen_alert_culprit{job!="", kind="slow_queue_shard"}
        labels: {severity: warning}
        annotations:
          summary: A queue shard responds so slowly that dequeues skip it.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.topic }}, for the topic {{ . }}{{ end }}.
          runbook: docs/runbooks.md#a-queue-shard-is-slow
      - alert: DuramenSlowRequests
        expr: duramen_alert_culprit{job!="", kind="slow_requests"}
        labels: {severity: warning}
        annotations:
          summary: Flushes or replicas keep taking longer than 100 ms.
          description: At {{ or $labels.name $labels.instance }}.
          runbook: docs/runbooks.md#a-disk-is-slow
      - alert: DuramenOverloaded
        expr: duramen_alert_culprit{job!="", kind="overloaded"}
        labels: {severity: warning}
        annotations:
          summary: Requests are rejected or delayed because of load.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.topic }}, for the topic {{ . }}{{ end }}.
          runbook: docs/runbooks.md#a-client-is-noisy
      - alert: DuramenHeavyClient
        expr: duramen_alert_culprit{job!="", kind="heavy_client"}
        labels: {severity: warning}
        annotations:
          summary: Clients read far more than usual, or send far more requests.
          description: At {{ or $labels.name $labels.instance }}; duramen clients names them.
          runbook: docs/runbooks.md#a-client-is-noisy
      - alert: DuramenBadClient
        expr: duramen_alert_culprit{job!="", kind="bad_client"}
        labels: {severity: warning}
        annotations:
          summary: A client sends invalid requests or timestamps, or does not read.
          description: At {{ or $labels.name $labels.instance }}{{ with $labels.topic }}, for the topic {{ . }}{{ end }}.
          runbook: docs/runbooks.md#a-client-is-noisy
