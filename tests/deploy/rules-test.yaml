# Tests of the Prometheus rules that need days of samples. Run by .ci/deploy: promtool test rules FILE
rule_files: [../../deploy/prometheus/rules.yaml]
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
