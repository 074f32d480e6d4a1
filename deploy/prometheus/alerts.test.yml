# promtool test rules alerts.test.yml
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      # Only one of two orchestrators reports the issue.
      - series: 'nuthatch_client_concern{instance="two", client="3fa9", name="ada", kind="late", severity="critical"}'
        values: "_x9 1x20"
      - series: 'nuthatch_orchestrator_leads{instance="one"}'
        values: "1x15 0x15"
    alert_rule_test:
      - { eval_time: 8m, alertname: NuthatchClientNotProtected }
      - eval_time: 20m
        alertname: NuthatchClientNotProtected
        exp_alerts:
          - exp_labels: { client: "3fa9", name: ada, kind: late, severity: critical }
            exp_annotations:
              summary: "ada is not protected: late"
              description: "For the cause and next steps, run `nuthatch client show 3fa9`."
      - { eval_time: 15m, alertname: NuthatchNoLeader }
      - eval_time: 25m
        alertname: NuthatchNoLeader
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The cluster has no leader, so backups are blocked
              description: "For details and next steps, run `nuthatch cluster status`."
  - interval: 1m
    input_series:
      # A silence holds back that the client is late, but not that its data is damaged.
      - series: 'nuthatch_client_concern{client="3fa9", name="ada", kind="silenced", severity="info"}'
        values: "1x20"
      - series: 'nuthatch_client_concern{client="3fa9", name="ada", kind="late", severity="critical"}'
        values: "1x20"
      - series: 'nuthatch_client_concern{client="3fa9", name="ada", kind="damaged", severity="critical"}'
        values: "1x20"
    alert_rule_test:
      - eval_time: 20m
        alertname: NuthatchClientNotProtected
        exp_alerts:
          - exp_labels: { client: "3fa9", name: ada, kind: damaged, severity: critical }
            exp_annotations:
              summary: "ada is not protected: damaged"
              description: "For the cause and next steps, run `nuthatch client show 3fa9`."
  - interval: 1m
    input_series:
      # First one orchestrator is cut off. Then the leader loses the quorum too.
      - series: 'nuthatch_orchestrator_has_quorum{instance="one"}'
        values: "1x10 0x10"
      - series: 'nuthatch_orchestrator_leads{instance="one"}'
        values: "1x10 0x10"
      - series: 'nuthatch_orchestrator_has_quorum{instance="two"}'
        values: "0x21"
    alert_rule_test:
      - { eval_time: 9m, alertname: NuthatchNoQuorum }
      - eval_time: 13m
        alertname: NuthatchNoQuorum
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The cluster has no quorum, so backups have stopped
              description: "For details and next steps, run `nuthatch cluster status`."
      - { eval_time: 20m, alertname: NuthatchNoLeader }
  - interval: 1m
    input_series:
      # An orchestrator is cut off, and takes every machine for late. Then the others lose the quorum too.
      - series: 'nuthatch_orchestrator_has_quorum{instance="one"}'
        values: "1x10 0x10"
      - series: 'nuthatch_orchestrator_has_quorum{instance="two"}'
        values: "0x21"
      - series: 'nuthatch_client_concern{instance="two", client="3fa9", name="ada", kind="late", severity="critical"}'
        values: "1x21"
      - series: 'nuthatch_cluster_concern{instance="two", about="home", kind="no_quorum", severity="critical"}'
        values: "1x21"
    alert_rule_test:
      - { eval_time: 10m, alertname: NuthatchClientNotProtected }
      - { eval_time: 10m, alertname: NuthatchClusterFailing }
      - eval_time: 20m
        alertname: NuthatchClientNotProtected
        exp_alerts:
          - exp_labels: { client: "3fa9", name: ada, kind: late, severity: critical }
            exp_annotations:
              summary: "ada is not protected: late"
              description: "For the cause and next steps, run `nuthatch client show 3fa9`."
