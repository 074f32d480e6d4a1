# Alert rules for the orchestrators' metrics (metrics_listen). Scrape every orchestrator. Each evaluates all clients
# independently, so these rules fire even if the leader, which sends Nuthatch's own alerts, fails to report a problem.
# An orchestrator that is cut off from a working quorum sees no new backups, so its health issues do not count,
# except for the finding of its integrity check.
# NuthatchOrchestratorDown reports it instead. Give each cluster a scrape job of its own.
groups:
  - name: nuthatch
    rules:
      - alert: NuthatchClientNotProtected
        # `nuthatch alert silence` holds back every kind but those about the stored snapshots.
        expr: >-
          max by (client, name, kind) (
            (nuthatch_client_concern{severity="critical"} unless on (client) nuthatch_client_concern{kind="silenced"}
            or nuthatch_client_concern{severity="critical", kind=~"damaged|unfounded|forgotten|held|copied"})
            unless on (instance) (nuthatch_orchestrator_has_quorum == 0 and on (job) max by (job) (nuthatch_orchestrator_has_quorum) == 1))
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.name }} is not protected: {{ $labels.kind }}"
          description: "For the cause and next steps, run `nuthatch client show {{ $labels.client }}`."
      - alert: NuthatchClientNeedsALook
        expr: >-
          max by (client, name, kind) (
            (nuthatch_client_concern{severity="warning"} unless on (client) nuthatch_client_concern{kind="silenced"}
            or nuthatch_client_concern{severity="warning", kind=~"damaged|unfounded|forgotten|held|copied"})
            unless on (instance) (nuthatch_orchestrator_has_quorum == 0 and on (job) max by (job) (nuthatch_orchestrator_has_quorum) == 1))
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.name }} needs attention: {{ $labels.kind }}"
          description: "For the cause and next steps, run `nuthatch client show {{ $labels.client }}`."
      - alert: NuthatchClusterFailing
        expr: >-
          max by (about, kind) (
            nuthatch_cluster_concern{severity="critical"}
            unless on (instance) (nuthatch_orchestrator_has_quorum == 0 and on (job) max by (job) (nuthatch_orchestrator_has_quorum) == 1)
            or nuthatch_cluster_concern{severity="critical", kind="audit"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Backups are at risk: {{ $labels.kind }} ({{ $labels.about }})"
          description: "For the cause and next steps, run `nuthatch status`."
      - alert: NuthatchClusterNeedsAttention
        expr: >-
          max by (about, kind) (
            nuthatch_cluster_concern{severity="warning"}
            unless on (instance) (nuthatch_orchestrator_has_quorum == 0 and on (job) max by (job) (nuthatch_orchestrator_has_quorum) == 1)
            or nuthatch_cluster_concern{severity="warning", kind="audit"})
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.about }} needs attention: {{ $labels.kind }}"
          description: "For the cause and next steps, run `nuthatch status`."
      - alert: NuthatchNoQuorum
        # One orchestrator with a quorum is enough, and so is a leader of a release that does not report its quorum.
        expr: max(nuthatch_orchestrator_has_quorum) == 0 and absent(nuthatch_orchestrator_leads == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The cluster has no quorum, so backups have stopped
          description: "For details and next steps, run `nuthatch cluster status`."
      - alert: NuthatchNoLeader
        # This covers a cluster whose orchestrators are all down.
        expr: absent(nuthatch_orchestrator_leads == 1) and absent(nuthatch_orchestrator_has_quorum)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The cluster has no leader, so backups are blocked
          description: "For details and next steps, run `nuthatch cluster status`."
      - alert: NuthatchOrchestratorDown
        expr: max(nuthatch_orchestrator_voters - nuthatch_orchestrator_voters_alive) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: An orchestrator is not responding
          description: "To see which one, run `nuthatch cluster status`."
      - alert: NuthatchLedgerForged
        expr: nuthatch_orchestrator_ledger_forged > 0
        labels: { severity: critical }
        annotations:
          summary: An orchestrator received a forged ledger from its leader
          description: "For the sender and next steps, run `nuthatch cluster status`."
      - alert: NuthatchLedgerNotBackedUp
        expr: time() - max(nuthatch_ledger_backup_timestamp_seconds) > 26 * 3600
        labels: { severity: warning }
        annotations:
          summary: The ledger has not been backed up for more than a day
          description: "For the cause, run `nuthatch cluster status`."
      - alert: NuthatchAlertsDoNotArrive
        expr: min by (target) (nuthatch_alerts_untold) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Alerts cannot be delivered to {{ $labels.target }}"
          description: "For the cause, run `nuthatch alert test {{ $labels.target }}`."
