//! The snapshots that a machine made as another client, before it separated.

use protocol::{format::kit::FormerIdentity, ids::ClientId, replicated::SnapshotRecord};

/// Drops the snapshots of former identities whose keys are missing, so that they cannot fail a listing or a search.
pub(super) fn keep_decryptable(snapshots: &mut Vec<SnapshotRecord>, client: &ClientId, former: &[FormerIdentity]) {
    let has_keys = |whose: &ClientId| whose == client || former.iter().any(|former| former.client == *whose);
    let count = snapshots.len();
    snapshots.retain(|snapshot| has_keys(&snapshot.client));
    if snapshots.len() < count {
        tracing::warn!(
            "{} of this client's {count} snapshots are left out, because they were made before `nuthatch separate` \
             and their keys are missing. To read them, give the recovery kit of that time with --kit-file",
            count - snapshots.len()
        );
    }
}
