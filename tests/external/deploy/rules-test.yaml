# Tests of the Prometheus rules on made-up samples. Run by .ci/check deploy: promtool test rules FILE
rule_files: [../../../deploy/prometheus/rules.yaml]
evaluation_interval: 4m
tests:
  - name: a cluster that is down keeps paging after a day, and other jobs never do
    interval: 4m
    input_series:
      - {series: 'duramen_build_info{job="log", instance="a"}', values: 1x4 stale}
      - {series: 'up{job="log", instance="a"}', values: 1x4 0x1100}
      - {series: 'up{job="other", instance="b"}', values: 0x1105}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 3d
        exp_samples: [{labels: '{alertname="DuramenDown", job="log"}', value: 1}]
  - name: a node that cannot be scraped is named, and another program's target in its job is not
    interval: 4m
    input_series:
      - {series: 'duramen_build_info{job="log", instance="a"}', values: 1x1105}
      - {series: 'up{job="log", instance="a"}', values: 1x1105}
      - {series: 'duramen_build_info{job="log", instance="b"}', values: 1x4 stale}
      - {series: 'up{job="log", instance="b"}', values: 1x4 0x1100}
      - {series: 'up{job="log", instance="other"}', values: 0x1105}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 3d
        exp_samples: [{labels: '{alertname="DuramenNodeNotScraped", instance="b"}', value: 1}]
  - name: a lost node is one alert with its name, whichever nodes report it
    interval: 4m
    input_series:
      - {series: 'duramen_alert_culprit{job="log", instance="a", kind="node_lost", node="n3", name="cedar"}', values: 1x2}
      - {series: 'duramen_alert_culprit{job="log", instance="b", kind="node_lost", node="n3", name="cedar"}', values: 1x2}
    alert_rule_test:
      - alertname: DuramenNodeLost
        eval_time: 4m
        exp_alerts:
          - exp_labels: {job: log, kind: node_lost, node: n3, name: cedar, severity: warning}
            exp_annotations:
              summary: A member of the cluster is unreachable.
              description: "Node cedar; nodes that report it: 2."
              runbook: docs/runbooks.md#a-node-is-lost
  - name: a stuck group is named
    interval: 4m
    input_series:
      - {series: 'duramen_alert_culprit{job="log", instance="a", kind="stuck_group", name="alder", group="billing"}', values: 1x2}
    promql_expr_test:
      - expr: count by (alertname, instance, group) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="DuramenStuckGroup", instance="a", group="billing"}', value: 1}
  - name: partitions are counted once for the cluster, and not by a node that is cut off
    interval: 4m
    input_series:
      - {series: 'duramen_topic_leaderless_partitions{job="log", instance="a", topic="orders"}', values: 2x9}
      - {series: 'duramen_topic_leaderless_partitions{job="log", instance="b", topic="orders"}', values: 2x9}
      - {series: 'duramen_cluster_leaderless_partitions{job="log", instance="a"}', values: 2x9}
      - {series: 'duramen_cluster_leaderless_partitions{job="log", instance="b"}', values: 2x9}
      - {series: 'duramen_cluster_under_replicated_partitions{job="log", instance="a"}', values: 5x9}
      - {series: 'duramen_cluster_under_replicated_partitions{job="log", instance="b"}', values: 5x9}
      - {series: 'duramen_topic_leaderless_partitions{job="split", instance="alone", topic="orders"}', values: 9x9}
      - {series: 'duramen_cluster_leaderless_partitions{job="split", instance="alone"}', values: 9x9}
      - {series: 'duramen_cluster_leaderless_partitions{job="split", instance="c"}', values: 0x9}
    promql_expr_test:
      - expr: count by (alertname, job, topic) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DuramenLeaderlessPartitions", job="log", topic="orders"}', value: 1}
          - {labels: '{alertname="DuramenUnderReplicatedPartitions", job="log"}', value: 1}
