//! Stops a run that would delete a job's only restorable snapshots after a rebuild, a promotion or a refill (I28).

use control::{RecordSet, copies::commit_key, policy::SelectedPolicies, prune::InheritedSnapshots};
use protocol::{
    failure::Failure,
    job::{JobId, JobName},
    replicated::{Enrollment, ForgottenBy, SnapshotRecord},
};

use super::records;
use crate::{
    context::Context,
    index::store::{DomainStore, ObjectRead, with_retries},
};

/// Proof that a purge leaves each job a restorable snapshot after a takeover. Only [`check_kept`] makes one.
pub struct LastSnapshotsKept(());

/// Fails if the storage has none of a job's listed snapshots, and still has one that was given up before the takeover.
pub async fn check_kept(context: &Context, store: &DomainStore) -> Result<LastSnapshotsKept, Failure> {
    let now = context.now();
    let mut at_risk = Vec::new();
    {
        let records = context.records.set().read();
        let ledger = context.log.ledger().read();
        for member in ledger.enrollments().filter(|enrollment| enrollment.domain == store.domain) {
            for snapshots in InheritedSnapshots::of((&records, &ledger), &member.client, &store.repository, now) {
                let job = job_name(&records, member, snapshots.job);
                at_risk.push((records.client_name(member).to_owned(), job, snapshots));
            }
        }
    }
    if at_risk.is_empty() {
        return Ok(LastSnapshotsKept(()));
    }

    let given_up = at_risk.iter().flat_map(|(_, _, snapshots)| &snapshots.given_up);
    let unrecorded = records::without_prune_record(store, given_up.map(|(snapshot, _)| snapshot.id).collect()).await?;
    for (name, job, InheritedSnapshots { listed, mut given_up, .. }) in at_risk {
        // A prune record says that the data is gone. One that only a rebuild has seen may be false.
        given_up.retain(|(snapshot, by)| unrecorded.contains(&snapshot.id) || *by == ForgottenBy::Rebuild);
        if given_up.is_empty() || first_stored(store, listed).await?.is_some() {
            continue;
        }
        let given_up = given_up.into_iter().map(|(snapshot, _)| snapshot).collect();
        if let Some(snapshot) = first_stored(store, given_up).await? {
            return Err(last_snapshots_error(&name, job.as_ref(), &snapshot));
        }
    }
    Ok(LastSnapshotsKept(()))
}

/// The refusal for a job whose only stored snapshots are forgotten ones, such as `snapshot`.
fn last_snapshots_error(machine: &str, job: Option<&JobName>, snapshot: &SnapshotRecord) -> Failure {
    let id = snapshot.id.short();
    let client = snapshot.client.short();
    let subject = job.map_or_else(|| "a removed job".into(), |job| format!("the job {job}"));
    let advice = match job {
        Some(job) => format!(
            "Pruning continues when that job has backed up again, or after `nuthatch snapshot forget --client {client} \
             --job {job} --all --yes` has given them up"
        ),
        // The cluster knows only a hash of the name. Without --all, the command is refused if --job is left out.
        None => format!(
            "`nuthatch snapshot list --from-storage` with the machine's keys shows the job's name beside that snapshot. \
             Pruning continues when you have added that job again and it has backed up, or after you have given up only \
             that job, with its name for NAME in `nuthatch snapshot forget --client {client} --job NAME --yes`"
        ),
    };
    Failure::invalid(format!(
        "since the rebuild, promotion or refill, {subject} of {machine:?} has only forgotten snapshots in this storage, \
         such as {id}. --from-storage restores them. {advice}"
    ))
}

/// The name of a machine's job, unless its policy no longer has that job.
fn job_name(records: &RecordSet, member: &Enrollment, job: Option<JobId>) -> Option<JobName> {
    if job.is_none() {
        return Some(JobName::main());
    }
    let jobs = SelectedPolicies::of(records, member).ok()?.layers().jobs();
    jobs.into_iter().map(|known| known.name).find(|name| name.id() == job)
}

/// The first of these snapshots whose commit is in the storage.
async fn first_stored(store: &DomainStore, snapshots: Vec<SnapshotRecord>) -> Result<Option<SnapshotRecord>, Failure> {
    for snapshot in snapshots {
        let key = commit_key(&snapshot);
        if let ObjectRead::Sound(_) = with_retries(&store.env, || store.read_verified(key)).await? {
            return Ok(Some(snapshot));
        }
    }
    Ok(None)
}
