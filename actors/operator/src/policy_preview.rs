//! Gathers the facts for the preview of a policy change. A fact that cannot be read is unknown, and is no error.

use std::{collections::BTreeMap, time::Duration};

use control::{
    RecordSet,
    policy::{
        Policies,
        preview::{ChangePreview, FleetFacts, UnusableStorages},
    },
};
use protocol::{
    failure::Failure,
    ids::DomainId,
    record::Subject,
    wire::{self, ClientStatus},
};
use tokio::time::timeout;

use super::Operator;

/// The timeout for each fact. It outlasts an orchestrator's check of a storage that does not answer.
const FACT_TIMEOUT: Duration = Duration::from_secs(10);

impl Operator {
    /// The verified records of all storages and domains.
    #[env::boxed]
    pub async fn storages_and_domains(&self) -> Result<RecordSet, Failure> {
        let mut records = self.records(Vec::new()).await?;
        records.retain(|record| matches!(record.subject(), Subject::Storage(_) | Subject::Domain(_)));
        self.authorized_records(records).await
    }

    /// Describes the fleet. The facts that are slow to read are read only if this change depends on them.
    pub async fn fleet_for<'a>(
        &self,
        (before, after): (&Policies, &Policies),
        clients: &'a [ClientStatus],
        records: &'a RecordSet,
    ) -> FleetFacts<'a> {
        let mut fleet =
            FleetFacts { clients, records, now: self.env.clock.now(), domain_bytes: None, unusable_storages: None };
        if after.values().any(|layer| layer.settings.contains_key("domain_quota")) {
            fleet.domain_bytes = timeout(FACT_TIMEOUT, self.domain_bytes(clients)).await.ok().flatten();
        }
        if ChangePreview::new(before, after, Some(&fleet)).has_moves() {
            fleet.unusable_storages = timeout(FACT_TIMEOUT, self.unusable_storages()).await.ok().flatten();
        }
        fleet
    }

    /// The size of each domain at its last measurement, plus all that its clients have committed since.
    async fn domain_bytes(&self, clients: &[ClientStatus]) -> Option<BTreeMap<DomainId, u64>> {
        let mut domains = BTreeMap::<DomainId, u64>::new();
        for client in clients {
            let total = domains.entry(client.enrollment.domain).or_default();
            *total = total.saturating_add(client.activity?.bytes);
        }

        // Each client's measurement counts the chunks that it shares, so the domain's measurement replaces them all.
        for storage in self.pruning_status().await.ok()?.storages {
            for client in self.usage(storage.repository).await.ok()? {
                let total = domains.entry(client.domain).or_default();
                *total = total.saturating_sub(client.usage.own).saturating_sub(client.usage.shared);
            }
            for domain in storage.domains {
                let total = domains.entry(domain.domain).or_default();
                *total = total.saturating_add(domain.usage.map_or(0, |usage| usage.live));
            }
        }
        Some(domains)
    }

    async fn unusable_storages(&self) -> Option<UnusableStorages> {
        // The diagnostics come first, because they refresh the free space that the status reports.
        let diagnostics = self.call(wire::GetDiagnostics {}).await.ok()?;
        let storages = self.call(wire::Status {}).await.ok()?.storages.unwrap_or_default();
        Some(UnusableStorages {
            full: storages.into_iter().filter(|storage| storage.is_full).map(|storage| storage.name).collect(),
            unreachable: diagnostics.unreachable.into_iter().map(|unreachable| unreachable.storage).collect(),
        })
    }
}
