//! Reads a backup of a ledger.
//!
//! Invariant: it was written by an orchestrator of the newest keyset in it, under the name that it has.

use std::collections::{BTreeMap, BTreeSet};

use control::{Ledger, RecordSet, ledger::PartKey};
use env::{Clock, ObjectStore};
use protocol::{
    codec,
    crypto::sign::Signer,
    failure::{Code, Failure},
    format::ledger::{LedgerBackupHead, VOLUMES_PREFIX, VolumeItem, decrypt_volume, name},
    ids::{ClusterId, PublicKey, RepositoryId},
    names::ObjectName,
    record::{Committed, Record, SecretId, Storage},
    replicated::cluster_version::ClusterVersions,
};

use super::{INCARNATIONS_LATER_MAX, RecoveredCluster, objects};

/// Reads a backup, unless its keyset is older than `keyset_floor` or its author is in `outdated_authors`, the
/// orchestrators known to have only outdated backups. Unreadable volumes are remembered, and backups that need them are
/// skipped.
///
/// Fails with `Denied` if this program is too old or the root key was replaced. No older backup may be used then.
#[env::boxed]
pub async fn read(
    store: &dyn ObjectStore,
    path: &str,
    clock: &dyn Clock,
    (cluster, root): (&ClusterId, &Signer),
    keyset_floor: u64,
    outdated_authors: &BTreeSet<PublicKey>,
    unreadable: &mut BTreeSet<ObjectName>,
) -> Result<Option<(PublicKey, RecoveredCluster)>, Failure> {
    let cluster = *cluster;
    let bytes = objects::read_verified(store, path, clock).await?;
    let (author, head) = LedgerBackupHead::verify(&bytes, &cluster)?;
    // Otherwise an old backup could be replayed under a newer name.
    let is_own_name = |given: ObjectName| given == name(head.incarnation, head.applied, given.hash);
    let backup = objects::object_name_of(path).filter(|given| is_own_name(*given));
    let backup = backup.ok_or_else(|| Failure::corrupt("its object name does not match its signed header"))?;
    let head_keyset = Record::verify(head.keyset.clone(), &cluster)?;
    let number = head_keyset.version().keyset;
    if outdated_authors.contains(&author) || number < keyset_floor {
        return Ok(None);
    }
    check_head(&head, &head_keyset, &root.public(), path, backup)?;

    let mut records = RecordSet::new(cluster, root.public());
    let VolumeContents { records: kept, secrets, parts } =
        read_volumes(store, clock, &head.volumes, root, &records, unreadable).await?;
    let mut ledger = Ledger::new(cluster, root.public(), head.incarnation);
    for (key, part) in &parts {
        ledger.load_part(key, part)?;
    }
    records.insert_all(kept);

    let matches_commitment =
        |(id, secret): (&SecretId, &Committed)| records.secret_commitment(id) == Some(secret.hash(id));
    if !secrets.iter().all(matches_commitment) {
        return Err(Failure::corrupt("a secret in it does not match the hash that an admin signed"));
    }
    let keyset = records.keyset().map(|(number, keyset)| (number, keyset.clone()));
    let keyset = keyset.ok_or_else(|| Failure::corrupt("it holds no keyset signed by the root key"))?;
    // A removed orchestrator can write backups under its old keyset until the credential is replaced.
    if records.keyset_record().is_none_or(|newest| *newest.hash() != head.keyset.hash()) {
        return Err(Failure::corrupt(
            "its volumes and its header have different keysets: a removed orchestrator may have written it",
        ));
    }

    let writer = keyset.1.orchestrators.iter().find(|node| node.key == author);
    let locations = records.storages().flat_map(|storage| storage.locations());
    let slots = locations.map(|location| (location.storage.repository, location.slot));
    let location_states =
        slots.map(|(repository, slot)| ((repository, slot), ledger.location_state(&repository, slot))).collect();
    let schedule_of = |storage: &Storage| Some((storage.repository, ledger.prune_schedule(&storage.repository).1?));
    let recovered = RecoveredCluster {
        backed_up_at: head.at,
        backup_name: backup,
        author: writer.map(|node| node.name.clone()).unwrap_or_default(),
        keyset,
        incarnation: head.incarnation,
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
        prune_schedules: records.storages().filter_map(schedule_of).collect(),
        removed_admins: Vec::new(),
        may_lack_backups: false,
        repository: RepositoryId([0; RepositoryId::LEN]),
        relocated_storage: None,
        location_states,
        records,
        secrets,
        items: ledger.export_items().collect(),
    };
    Ok(Some((author, recovered)))
}

/// Fails if this program or this root key cannot use a backup. `keyset` is the record in its head.
fn check_head(
    head: &LedgerBackupHead,
    keyset: &Record,
    root: &PublicKey,
    path: &str,
    backup: ObjectName,
) -> Result<(), Failure> {
    if head.incarnation > u32::MAX - 2 * INCARNATIONS_LATER_MAX {
        return Err(Failure::invalid("it claims an impossible number of rebuilds and must be forged"));
    }
    if !ClusterVersions::OWN.supports(head.level) {
        return Err(Failure::denied(format!(
            "the newest ledger backup, {path}, was written by a newer nuthatch: update nuthatch and run the command \
             again. If you suspect that the backup is forged, skip it with --skip-backup"
        )));
    }
    if keyset.author() == root {
        return Ok(());
    }
    Err(match keyset.keyset_trusted_by(root) {
        Some(_) => Failure::denied(format!(
            "this root key was replaced by {}, for which the newest ledger backup is encrypted: get root.json \
             from the person who rotated the key. If an attacker rotated it, skip {backup} with --skip-backup",
            keyset.author().short()
        )),
        None => Failure::invalid(format!(
            "it is encrypted for a different root key, {}. If the root key was rotated after this location was \
             last written to, use the previous one",
            keyset.author().short()
        )),
    })
}

/// The decrypted contents of a backup's volumes.
#[derive(Default)]
struct VolumeContents {
    records: Vec<Record>,
    secrets: BTreeMap<SecretId, Committed>,
    parts: BTreeMap<PartKey, Vec<u8>>,
}

/// Reads the volumes in order, so that later ones replace or remove the parts of earlier ones.
async fn read_volumes(
    store: &dyn ObjectStore,
    clock: &dyn Clock,
    volumes: &[ObjectName],
    root: &Signer,
    records: &RecordSet,
    unreadable: &mut BTreeSet<ObjectName>,
) -> Result<VolumeContents, Failure> {
    if let Some(volume) = volumes.iter().find(|volume| unreadable.contains(volume)) {
        return Err(Failure::corrupt(format!("it needs {VOLUMES_PREFIX}/{volume}, which cannot be read")));
    }

    let sealing = root.decryption_key();
    let mut contents = VolumeContents::default();
    for volume in volumes {
        let bytes = objects::read_verified(store, &format!("{VOLUMES_PREFIX}/{volume}"), clock).await;
        let entries = bytes.and_then(|bytes| Ok(decrypt_volume(&sealing, &bytes)?));
        if entries.as_ref().is_err_and(|failure| failure.code != Code::Retry) {
            unreadable.insert(*volume);
        }
        for entry in entries? {
            match entry {
                VolumeItem::Record(signed) => contents.records.push(records.open(signed)?),
                VolumeItem::Secret { id, secret } => _ = contents.secrets.insert(id, Committed::from_bytes(&secret)?),
                VolumeItem::Part { key, part } => match (codec::decode("key of a part of the ledger", &key.0)?, part) {
                    // The audit trail begins anew.
                    (PartKey::Audit(_), _) => {}
                    (key, Some(part)) => _ = contents.parts.insert(key, part.0),
                    (key, None) => _ = contents.parts.remove(&key),
                },
            }
        }
    }
    Ok(contents)
}
