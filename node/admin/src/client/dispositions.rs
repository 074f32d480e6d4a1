//! Pins, unpins and undeletes snapshots, for the commands and for the fleet page.

use control::snapshots::{NoMatch, find_reviewed};
use node_host::human;
use node_session::{command, error::CliError, selection::purged, session::OperatorSession};
use protocol::{
    ids::SnapshotId,
    replicated::{Disposition, DispositionAction, Enrollment},
    wire::{ReviewedSnapshot, SnapshotReview},
};

/// Applies `Pin`, `Unpin` or `Undelete` to the snapshots with these id prefixes, or to none if one of them is refused.
#[env::boxed]
pub async fn change(
    session: &OperatorSession,
    client: &Enrollment,
    id_prefixes: &[String],
    action: DispositionAction,
) -> Result<Vec<SnapshotId>, CliError> {
    let review = session.operator.review_snapshots(client.client, None).await?;
    let mut ids: Vec<SnapshotId> = Vec::new();
    for prefix in id_prefixes {
        let ReviewedSnapshot { record, disposition, .. } = find_snapshot(&review, client, prefix)?;
        if action == DispositionAction::Undelete && disposition.is_none() {
            return Err(CliError::invalid(format!("snapshot {} is not forgotten", record.id.short()))
                .hint(format!("{} keeps it from expiring.", command!("nuthatch snapshot pin"))));
        }
        if action == DispositionAction::Unpin && *disposition != Some(Disposition::Pinned) {
            return Err(CliError::invalid(format!("snapshot {} is not pinned", record.id.short())));
        }
        if let Some(forgotten) = disposition.and_then(|disposition| disposition.forgotten().copied())
            && forgotten.purged.is_some()
        {
            return Err(purged::undelete_refusal(session, record, forgotten.at).await);
        }
        if !ids.contains(&record.id) {
            ids.push(record.id);
        }
    }
    session.operator.change_dispositions((client.client, &review), action, &ids).await?;
    Ok(ids)
}

/// The sentences that report a [`change`].
pub fn result_text(client: &Enrollment, ids: &[SnapshotId], action: DispositionAction) -> String {
    let snapshots = format!("{} of {:?}", human::counted(ids.len() as u64, "snapshot"), client.name);
    match action {
        DispositionAction::Undelete => {
            format!(
                "Undeleted and pinned {snapshots}. {} hands a snapshot back to retention.",
                command!("nuthatch snapshot unpin").as_written()
            )
        }
        DispositionAction::Unpin => format!("Unpinned {snapshots}. The retention policy applies again."),
        _ => format!("Pinned {snapshots}. A pinned snapshot never expires, and cannot be forgotten."),
    }
}

/// The snapshot whose id starts with these digits.
pub fn find_snapshot<'a>(
    review: &'a SnapshotReview,
    client: &Enrollment,
    id_prefix: &str,
) -> Result<&'a ReviewedSnapshot, CliError> {
    let hint = format!("{} lists its snapshots.", command!("nuthatch snapshot retention {}", client.client.short()));
    find_reviewed(&review.snapshots.items, id_prefix).map_err(|reason| match reason {
        NoMatch::UnknownId(_) => {
            CliError::not_found(format!("the client {:?} has no snapshot {id_prefix:?}", client.name))
                .hint(format!("{hint} The id of a snapshot that was purged over 15 days ago may no longer be known."))
        }
        NoMatch::InvalidId(_) => CliError::from(reason).hint(hint),
        _ => reason.into(),
    })
}
