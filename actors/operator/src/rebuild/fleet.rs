//! The machines and policies of a lost cluster, and whether its pruning may resume.

use control::policy::Policies;
use protocol::{
    failure::Failure,
    ids::RepositoryId,
    replicated::{Custody, Enrollment, PruneOptions, ledger::Item},
};

use super::RecoveredCluster;
use crate::policies::policies_in_index;

impl RecoveredCluster {
    /// The clients that are not revoked for good, each with its current name and its custody.
    pub fn clients(&self) -> Vec<(Enrollment, Option<Custody>)> {
        let mut clients: Vec<(Enrollment, Option<Custody>)> = Vec::new();
        for item in &self.items {
            match item {
                Item::Client { enrollment, .. } if !self.records.is_client_revoked(&enrollment.client) => {
                    let name = self.records.client_name(enrollment).to_owned();
                    clients.push((Enrollment { name, ..enrollment.clone() }, None));
                }
                Item::Custody(client, custody) => {
                    if let Some(entry) = clients.iter_mut().rfind(|(enrollment, _)| enrollment.client == *client) {
                        entry.1 = Some(*custody);
                    }
                }
                _ => {}
            }
        }
        clients
    }

    /// The policies in the ledger backup.
    pub fn policies(&self) -> Result<Policies, Failure> {
        policies_in_index(&self.records.policy_index()?.cloned().unwrap_or_default(), &self.records)
    }

    /// The weekly pruning that was on. The consent to delete at once does not pass to another primary.
    pub fn pruning_to_resume(&self) -> Vec<(RepositoryId, PruneOptions)> {
        let has_moved = self.promoted_storage.is_some() || self.moved_storage.is_some();
        let resumed = |(repository, options): (&RepositoryId, &PruneOptions)| {
            let irreversible = options.irreversible && !(has_moved && *repository == self.repository);
            (*repository, PruneOptions { irreversible, ..*options })
        };
        self.prune_schedules.iter().map(resumed).collect()
    }

    /// Whether weekly pruning may resume without a person's check: the rebuilt ledger knows every snapshot that any
    /// location is known to have.
    pub fn is_safe_to_prune(&self) -> bool {
        let knows_all_commits = self.damaged_commits.is_empty()
            && self.unknown_clients.is_empty()
            && self.rekeyed_clients.is_empty()
            && !self.was_rolled_back
            && !self.may_lack_backups;
        let has_newer_copy = self.other_locations.iter().any(|other| !other.was_primary && other.newer_snapshots > 0);
        knows_all_commits && !has_newer_copy
    }
}

#[cfg(test)]
mod tests {
    use control::RecordSet;
    use protocol::{
        ids::{ClusterId, PublicKey},
        record::{Keyset, Storage},
    };

    use super::*;
    use crate::{
        OtherLocation,
        fixtures::{self, REPOSITORY},
    };

    /// A cluster whose ledger backup knows everything.
    fn recovered() -> RecoveredCluster {
        let root = PublicKey([1; 32]);
        let keyset = Keyset {
            name: "test".into(),
            admins: Vec::new(),
            orchestrators: Vec::new(),
            founds: true,
            release_key: None,
            more: Default::default(),
        };
        RecoveredCluster {
            backed_up_at: fixtures::day(100),
            backup_name: fixtures::snapshot(1).commit.object,
            author: "nas".into(),
            keyset: (1, keyset),
            incarnation: 1,
            skipped_backups: Vec::new(),
            later_snapshots: 0,
            unknown_clients: Vec::new(),
            rekeyed_clients: Vec::new(),
            damaged_commits: Vec::new(),
            has_same_credential: false,
            moved_storage: None,
            storage_with_new_ca: None,
            promoted_storage: None,
            absent_snapshots: Vec::new(),
            is_unmarked: false,
            was_rolled_back: false,
            other_locations: Vec::new(),
            excluded_locations: Vec::new(),
            public_address: None,
            prune_schedules: Default::default(),
            removed_admins: Vec::new(),
            may_lack_backups: false,
            repository: REPOSITORY,
            relocated_storage: None,
            location_states: Default::default(),
            records: RecordSet::new(ClusterId::of_root(&root), root),
            secrets: Default::default(),
            items: Vec::new(),
        }
    }

    fn other_location(was_primary: bool, newer_snapshots: usize) -> OtherLocation {
        let storage = Storage {
            repository: REPOSITORY,
            name: "other".into(),
            endpoint: "https://other.test".into(),
            region: "here".into(),
            bucket: "nuthatch".into(),
            prefix: "repository".into(),
            virtual_host: false,
            ca_certificates: Vec::new(),
            credential: Default::default(),
            flags: 0,
            capacity: None,
            public: None,
            more: Default::default(),
        };
        OtherLocation { location: storage.primary(), was_primary, newer_snapshots, unreachable: None }
    }

    #[test]
    fn each_doubt_alone_keeps_pruning_off_after_a_rebuild() {
        let harmless = vec![other_location(true, 1), other_location(false, 0)];
        assert!(RecoveredCluster { other_locations: harmless, ..recovered() }.is_safe_to_prune());

        let with_newer_copy = vec![other_location(false, 0), other_location(false, 1)];
        for (doubt, cluster) in [
            ("damaged commit", RecoveredCluster { damaged_commits: vec!["a".into()], ..recovered() }),
            ("unknown client", RecoveredCluster { unknown_clients: vec!["a".into()], ..recovered() }),
            ("rekeyed client", RecoveredCluster { rekeyed_clients: vec!["a".into()], ..recovered() }),
            ("rollback", RecoveredCluster { was_rolled_back: true, ..recovered() }),
            ("newer copy", RecoveredCluster { other_locations: with_newer_copy, ..recovered() }),
        ] {
            assert!(!cluster.is_safe_to_prune(), "{doubt}");
        }
    }
}
