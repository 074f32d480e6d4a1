//! The errors for purged snapshots, which name the copies that still keep their data.

use actors_client::SnapshotReader;
use control::{copies::RetainingCopy, snapshots::NoMatch};
use env::Clock as _;
use node_host::{SystemClock, human};
use protocol::{failure::Failure, ids::SnapshotId, replicated::SnapshotRecord, time::UnixMillis};

use crate::{
    command,
    error::{CliError, ErrorCode},
    session::OperatorSession,
};

/// `the copy "far" keeps its data until at least 2026-01-15 10:00, unless an admin has deleted it there early`.
///
/// The date follows from the copy's present delay. A client cannot see whether a sweep has run with a shorter one, as
/// in an erasure, or under the waiver of `storage copy free`.
pub fn retention_text(copy: &RetainingCopy, now: UnixMillis) -> String {
    let until = human::time(copy.until);
    let bound = if now < copy.until { "at least" } else { "its first sweep after" };
    format!("the copy {:?} keeps its data until {bound} {until}, unless an admin has deleted it there early", copy.name)
}

/// The error for reading a snapshot that was purged `purged_at`.
pub(super) async fn read_error(reader: &mut dyn SnapshotReader, id: SnapshotId, purged_at: UnixMillis) -> CliError {
    let now = SystemClock::new().now();
    let copies: Vec<_> =
        reader.copies().await.iter().filter_map(|copy| RetainingCopy::of(copy, purged_at, now)).collect();
    with_advice(NoMatch::Purged { id, at: purged_at }.into(), id, &copies, now)
}

/// Replaces the advice for damaged data, because the data of a purged snapshot is missing on purpose.
pub(crate) fn explain_missing_data(error: CliError, id: SnapshotId) -> CliError {
    if error.code != ErrorCode::Corrupt {
        return error;
    }
    error.hint(format!(
        "Snapshot {} was purged, and a prune deletes the data that no other snapshot needs. A copy of the storage \
         keeps that data for its delay, unless an admin has deleted it there early. Otherwise choose a snapshot from \
         {snapshot_list}.",
        id.short(),
        snapshot_list = command!("nuthatch snapshot list")
    ))
}

/// The error for undeleting or pinning a snapshot that was purged `purged_at`.
#[env::boxed]
pub async fn undelete_refusal(session: &OperatorSession, snapshot: &SnapshotRecord, purged_at: UnixMillis) -> CliError {
    let now = session.env().clock.now();
    let copies = retaining_copies(session, snapshot, purged_at, now).await.unwrap_or_default();
    let id = snapshot.id;
    let error = CliError::invalid(format!("snapshot {} was purged, and cannot be undeleted", id.short()));
    with_advice(error, id, &copies, now)
}

/// The copies that may still have the data of a snapshot that was purged `purged_at`.
async fn retaining_copies(
    session: &OperatorSession,
    snapshot: &SnapshotRecord,
    purged_at: UnixMillis,
    now: UnixMillis,
) -> Result<Vec<RetainingCopy>, Failure> {
    let mut copies = Vec::new();
    for copy in session.operator.storage(snapshot.repository).await?.copies() {
        let state = session.operator.location_state(snapshot.repository, copy.slot).await?;
        copies.extend(RetainingCopy::of(&copy, purged_at, now).filter(|copy| !copy.is_refuted_by(&state, snapshot.at)));
    }
    Ok(copies)
}

fn with_advice(error: CliError, id: SnapshotId, copies: &[RetainingCopy], now: UnixMillis) -> CliError {
    if copies.is_empty() {
        return error;
    }
    let advice = |copy: &RetainingCopy| {
        format!(
            "If a round copied the snapshot, {}. While the data is there, {restore} restores it on the snapshot's \
             machine.",
            retention_text(copy, now),
            restore = command!("nuthatch restore {} TARGET --from-copy {}", id.short(), copy.name)
        )
    };
    error.hint(copies.iter().map(advice).collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use repo::RepoError;

    use super::*;

    #[test]
    fn missing_data_of_a_purged_snapshot_is_not_blamed_on_the_disk() {
        let id = SnapshotId([1; 32]);
        let missing = crate::selection::unreadable_snapshot(RepoError::corrupt("a chunk is in no index segment"));
        let text = explain_missing_data(missing, id).to_string();
        assert!(text.contains("was purged") && !text.contains("mounted"), "{text}");
        assert_eq!(explain_missing_data(CliError::usage("two paths were given"), id).hint, None);
    }
}
