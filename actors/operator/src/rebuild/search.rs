//! Finds the newest backup of a ledger that a storage has.

use std::collections::BTreeSet;

use actors_net::TrustAnchors;
use env::{Env, ObjectStore};
use protocol::{
    crypto::sign::Signer,
    failure::{Code, Failure},
    format::ledger::HEADS_PREFIX,
};

use super::{
    RebuildExclusions, RecoveredCluster, backup,
    objects::{object_name_of, storage_failure},
};

/// The most skipped backups to report.
const SKIPPED_MAX: usize = 16;

/// The result of searching one storage.
pub struct BackupSearch {
    /// All backups of ledgers that it has.
    pub heads: Vec<(String, u64)>,
    /// The newest that can be used.
    pub newest: Option<RecoveredCluster>,
    /// The reasons why newer backups were unusable.
    pub skip_reasons: Vec<String>,
}

impl BackupSearch {
    /// Looks for the newest backup in a storage.
    #[env::boxed]
    pub async fn run(
        env: &Env,
        store: &dyn ObjectStore,
        root: &Signer,
        exclusions: &RebuildExclusions,
        trust: &TrustAnchors,
    ) -> Result<Self, Failure> {
        let cluster = trust.cluster();
        let keyset_floor = trust.keyset_floor;
        let heads = store.list(HEADS_PREFIX).await.map_err(storage_failure)?;
        let is_left_out = |path: &str| object_name_of(path).is_some_and(|name| exclusions.backups.contains(&name));
        let mut skipped = Vec::new();
        let mut newest = None;
        let mut outdated_authors = BTreeSet::new();
        let mut unreadable = BTreeSet::new();
        // Prefer the newest keyset, since a removed orchestrator may have left backups with later names. Fall back to
        // any keyset, since the newest may not have been backed up.
        for floor in [keyset_floor, 0] {
            let mut found_lease = None;
            for (path, _) in heads.iter().rev().filter(|(path, _)| !is_left_out(path)) {
                let own_lease = object_name_of(path).map(|name| name.lease);
                let is_older_than_found = found_lease.is_some() && found_lease != own_lease;
                if is_older_than_found {
                    break;
                }
                match backup::read(
                    store,
                    path,
                    &*env.clock,
                    (&cluster, root),
                    floor,
                    &outdated_authors,
                    &mut unreadable,
                )
                .await
                {
                    Ok(Some((author, recovered))) => {
                        if recovered.keyset.0 < keyset_floor {
                            outdated_authors.insert(author);
                        } else {
                            // An idle log can have several backups at the same position.
                            found_lease = own_lease;
                        }
                        newest = newest.into_iter().chain([recovered]).max_by_key(RecoveredCluster::recency);
                    }
                    Ok(None) => {}
                    // Do not fall back to an older backup if the storage does not answer now, or if this
                    // program or this root key cannot use the newest one.
                    Err(failure) if matches!(failure.code, Code::Retry | Code::Denied) => return Err(failure),
                    Err(failure) => {
                        let why = format!("{path}: {failure}");
                        if skipped.len() < SKIPPED_MAX && !skipped.contains(&why) {
                            skipped.push(why);
                        }
                    }
                }
            }
            if newest.is_some() {
                break;
            }
        }
        Ok(Self { heads, newest, skip_reasons: skipped })
    }
}
