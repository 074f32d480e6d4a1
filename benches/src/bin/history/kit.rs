//! The requests of a restore with the recovery kit, after many backups of which few are unpurged.
//!
//! A client makes one real backup. The others are written directly, as the signed commits of unchanged backups.

use std::{fs, io::Write as _, path::Path};

use actors_client::ClientProfile;
use benches::{
    cluster::{create_object, object},
    error::BenchError,
    node,
    operator::words,
    site::Site,
};
use protocol::{
    codec::blob::Blob,
    format::{
        commit::{CommitBody, CommitObject},
        manifest, pruned,
    },
    ids::{LeaseId, Sha256, SnapshotId},
    limits,
    names::{ObjectName, ObjectPrefix},
    record::Trust,
    time::UnixMillis,
};

use crate::{
    Trial,
    clients::first_secret,
    stage::Stage,
    table::{Column, Row},
};

pub async fn measure(trial: &Trial<'_>, column: &mut Column) -> Result<(), BenchError> {
    let arguments = trial.arguments;
    let mut stage = Stage::found(trial, &trial.work, Trust::Trusting, 1).await?;
    let backup = stage.clients.back_up_each(1).await?.remove(0);
    stage.site.lose_orchestrators()?;
    let Stage { site, relay, clients } = &stage;
    let machine = &clients.0[0];
    let profile = machine.profile()?;

    let path = object(&site.work, &ObjectPrefix::Snapshot(backup.client).object(backup.commit.object));
    let bytes = fs::read(&path).map_err(|error| BenchError::about("read", &path, &error))?;
    let first = CommitObject::verify(&bytes, &[profile.public_keys().commit]);
    let first = first.map_err(|error| BenchError::about("open", &path, &error))?;
    let ids = extend_chain(&site.work, &profile, &first, SnapshotId(Sha256::of(&bytes).0), arguments.commits)?;
    write_prune_records(site, &first, &purged(&ids, arguments.unpurged)).await?;

    let kit =
        profile.current_keys().kit_words().ok_or_else(|| BenchError("the client no longer has its kit".into()))?;
    let kit = node::write(&site.work, "kit", &kit.words().join(" "))?;
    let target = site.work.join("restored");
    let mut restore = words(&["restore", &format!("latest:{}", machine.source.display())]);
    restore.extend([target.display().to_string(), "--kit-file".into(), kit.display().to_string()]);
    restore.extend(site.nodes.storage_arguments("--from-storage"));
    relay.take_requests();
    let done = site.operator.run_client("reader", &restore, site.timeout).await?;
    let requests = relay.take_requests();

    let read = |file: &Path| fs::read(file).map_err(|error| BenchError::about("read", file, &error));
    if read(&target.join("0"))? != read(&machine.source.join("0"))? {
        return Err(BenchError("the restored file differs from its source".into()));
    }
    column.set(Row::KitRequests, format!("{} after {} backups", requests.total(), arguments.commits));
    column.note(format!(
        "Requests of the kit, with {} unpurged snapshots, in {:.1} s without delay: {}.",
        arguments.unpurged,
        done.took.as_secs_f64(),
        requests.breakdown(1)
    ));
    Ok(())
}

/// Writes successors of the first commit until there are `count`. Returns the ids of all.
fn extend_chain(
    work: &Path,
    profile: &ClientProfile,
    first: &CommitBody,
    first_id: SnapshotId,
    count: u64,
) -> Result<Vec<SnapshotId>, BenchError> {
    let secret = first_secret(profile)?;
    let signer = profile.commit_signer();
    let opened = manifest::decrypt(&secret, &first.lease, &first.manifest.0);
    let (codec, payload) = opened.map_err(|error| BenchError(format!("cannot decrypt the manifest: {error}")))?;

    let mut ids = vec![first_id];
    for later in 1..count {
        let lease = LeaseId { index: first.lease.index + (later << 16), ..first.lease };
        let body = CommitBody {
            lease,
            sequence: first.sequence + later,
            previous: ids.last().copied(),
            at: UnixMillis(first.at.0 + later / 1000),
            segments: Vec::new(),
            bytes_stored: 0,
            manifest: Blob(manifest::encrypt(&secret, &lease, (codec, &payload))),
            ..first.clone()
        };
        let bytes = CommitObject::sign(&body, &signer);
        let name = ObjectName { lease, hash: Sha256::of(&bytes) };
        let written = create_object(work, &ObjectPrefix::Snapshot(first.client).object(name))?.write_all(&bytes);
        written.map_err(|error| BenchError::about("write a commit in", work, &error))?;
        ids.push(SnapshotId(name.hash.0));
    }
    Ok(ids)
}

/// All ids but `unpurged`, which are the newest and others at even distances.
fn purged(ids: &[SnapshotId], unpurged: u64) -> Vec<SnapshotId> {
    let distance = ids.len() as u64 / unpurged;
    let is_kept = |age: u64| age.is_multiple_of(distance) && age / distance < unpurged;
    (0..).zip(ids.iter().rev()).filter(|(age, _)| !is_kept(*age)).map(|(_, id)| *id).collect()
}

async fn write_prune_records(site: &Site, first: &CommitBody, purged: &[SnapshotId]) -> Result<(), BenchError> {
    let store = site.store()?;
    for batch in purged.chunks(limits::PRUNE_BATCH_MAX) {
        let record = pruned::encode(batch);
        let name = ObjectName { lease: first.lease, hash: Sha256::of(&record) };
        let stored = store.put_new(&format!("{}/{name}", pruned::directory(&first.domain)), record.into()).await;
        stored.map_err(|error| BenchError(format!("cannot store a prune record: {error}")))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_and_exactly_so_many_snapshots_stay_unpurged() {
        let ids: Vec<SnapshotId> = (0..250).map(|number| SnapshotId([number; 32])).collect();
        let purged = purged(&ids, 85);
        assert_eq!(purged.len(), 250 - 85);
        assert!(!purged.contains(&ids[249]));
    }
}
