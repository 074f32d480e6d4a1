# Rules for the metrics of orchestrators (metrics_listen). Scrape all of them: each judges every client by itself, so these
# fire also if the one that leads, and sends Nuthatch's own alerts, keeps silent.
groups:
  - name: nuthatch
    rules:
      - alert: NuthatchClientNotProtected
        expr: max by (client, name, kind) (nuthatch_client_concern{severity="critical"})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.name }} is not protected: {{ $labels.kind }}"
          description: "`nuthatch client show {{ $labels.client }}` says why, and what to do."
      - alert: NuthatchClientNeedsALook
        expr: max by (client, name, kind) (nuthatch_client_concern{severity="warning"})
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.name }} needs a look: {{ $labels.kind }}"
          description: "`nuthatch client show {{ $labels.client }}` says why, and what to do."
      - alert: NuthatchNoLeader
        expr: absent(nuthatch_orchestrator_leads == 1)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: No orchestrator leads, so nothing is backed up
          description: "`nuthatch cluster status` says what to do."
      - alert: NuthatchOrchestratorDown
        expr: max(nuthatch_orchestrator_voters - nuthatch_orchestrator_voters_alive) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: An orchestrator does not answer
          description: "`nuthatch cluster status` says which."
      - alert: NuthatchLedgerForged
        expr: nuthatch_orchestrator_ledger_forged > 0
        labels: { severity: critical }
        annotations:
          summary: An orchestrator was handed a ledger that its leader has made up
          description: "`nuthatch cluster status` says by which, and what to do."
      - alert: NuthatchLedgerNotBackedUp
        expr: time() - max(nuthatch_ledger_backup_timestamp_seconds) > 26 * 3600
        labels: { severity: warning }
        annotations:
          summary: The ledger was not backed up for more than a day
          description: "`nuthatch cluster status` says why."
      - alert: NuthatchAlertsDoNotArrive
        expr: min by (target) (nuthatch_alerts_untold) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Alerts do not reach {{ $labels.target }}"
          description: "`nuthatch alert test {{ $labels.target }}` says why."
