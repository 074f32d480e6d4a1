//! Measured usage, and the estimate between two measurements that quotas use.

use protocol::{
    failure::Failure,
    ids::{ClientId, DomainId, RepositoryId},
    replicated::{ClientUsage, Measurement, Usage},
};
use serde::{Deserialize, Serialize};

use crate::ledger::{Ledger, index::publish::DedupState, prune::state::truncated_text};

/// The usage of one domain in one repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct UsageState {
    /// The bytes that commits have added, as their clients count them.
    pub committed_bytes: u64,
    /// The last measurement.
    pub last_measurement: Option<Usage>,
    /// The reason why a later one failed.
    pub error: Option<String>,
}

impl DedupState {
    /// The last measurement.
    pub fn usage(&self) -> Option<&Usage> {
        self.usage_state.last_measurement.as_ref()
    }

    /// The bytes that commits have added since the last measurement.
    pub(in crate::ledger) fn committed_since_measurement(&self) -> u64 {
        let at_measurement = self.usage().map_or(0, |usage| usage.committed);
        self.usage_state.committed_bytes.saturating_sub(at_measurement)
    }
}

impl Ledger {
    /// Records a part of a measurement.
    pub(in crate::ledger) fn record_usage(
        &mut self,
        repository: &RepositoryId,
        domain: &DomainId,
        measurement: &Measurement,
    ) -> Result<(), Failure> {
        match measurement {
            Measurement::Clients(clients) => {
                for (client, usage) in clients {
                    if let Some(chain) = self.enrolled_client_mut(client)?.chains.get_mut(repository) {
                        chain.usage = Some(*usage);
                    }
                }
            }
            Measurement::Domain { request, result } => {
                let dedup = self.dedup_state_mut(repository, domain)?;
                dedup.pruning.core.requested_measurement.take_if(|(number, _)| number == request);
                dedup.usage_state.error = result.as_ref().err().map(|error| truncated_text(error));
                if let Ok(usage) = result {
                    let blocked = usage.blocked.as_deref().map(truncated_text);
                    dedup.usage_state.last_measurement = Some(Usage { blocked, ..**usage });
                    self.sample_usage(*repository, *domain);
                }
            }
        }
        Ok(())
    }

    /// A client's measured usage in one repository.
    pub fn client_usage(&self, client: &ClientId, repository: &RepositoryId) -> Option<ClientUsage> {
        self.chain(client, repository)?.usage
    }

    /// The bytes that count against a client's quota: the measured ones, and all that it has committed since.
    pub fn bytes_of_client(&self, client: &ClientId) -> u64 {
        let bytes = self.chains(client).flat_map(|chain| {
            let ClientUsage { own, shared, through } = chain.usage.unwrap_or_default();
            let later = chain.snapshots.range(through.saturating_add(1)..);
            later.map(|(_, snapshot)| snapshot.commit.bytes_stored).chain([own, shared])
        });
        bytes.fold(0, u64::saturating_add)
    }

    /// The bytes that count against a domain's quota, in all repositories.
    pub fn bytes_of_domain(&self, domain: &DomainId) -> u64 {
        let bytes = self.dedup_states.iter().filter(|((_, member), _)| member == domain).map(|(_, dedup)| {
            let live = dedup.usage().map_or(0, |usage| usage.live);
            live.saturating_add(dedup.committed_since_measurement())
        });
        bytes.fold(0, u64::saturating_add)
    }
}
