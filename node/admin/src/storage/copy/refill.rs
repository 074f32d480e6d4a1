//! Guards a refill against counting on a copy that was lost together with the primary.
//!
//! A refill lists older snapshots again only in place of those that no copy has. After the first round of an older
//! copy, the ledger no longer knows what that copy alone had, so the choice cannot be corrected later.

use std::{collections::BTreeSet, path::Path};

use actors_operator::ClientRelisting;
use node_session::{command, error::CliError, session::OperatorSession};
use protocol::{
    ids::SnapshotId,
    record::{Location, Storage},
    wire,
};

use super::local_disk::LocalCopyDisk;

/// Fails if the newest copies are absent, and more snapshots would be listed again without them.
pub(in crate::storage) async fn require_newest_copy(
    session: &OperatorSession,
    home: &Path,
    storage: &Storage,
) -> Result<(), CliError> {
    let mut dated = Vec::new();
    for copy in storage.copies() {
        let state = session.operator.location_state(storage.repository, copy.slot).await?;
        dated.push((state.round.map(|round| round.began), copy));
    }
    dated.sort_by_key(|(began, _)| *began);
    let copies: Vec<Location> = dated.into_iter().map(|(_, copy)| copy).collect();
    let [_, .., newest] = copies.as_slice() else { return Ok(()) };

    // Any number of the newest copies may be lost, but none that is older than a connected one matters.
    let with_all = relisted(session, storage, &copies).await?;
    let mut depends_on_absent = false;
    for (older_count, copy) in copies.iter().enumerate().skip(1).rev() {
        if depends_on_absent || is_present(session, home, copy).await? {
            break;
        }
        depends_on_absent = !relisted(session, storage, &copies[..older_count]).await?.is_subset(&with_all);
    }
    if !depends_on_absent {
        return Ok(());
    }
    let name = &newest.storage.name;
    let message =
        format!("nothing was refilled, because the copy {name:?} has the newest snapshots and is not connected");
    Err(CliError::invalid(message).hint(format!(
        "Connect it, and repeat this command. If it is lost too, first run {}, so that the snapshots of an older copy \
         are listed in their place.",
        command!("nuthatch storage copy remove {} --yes", name)
    )))
}

async fn relisted(
    session: &OperatorSession,
    storage: &Storage,
    copies: &[Location],
) -> Result<BTreeSet<SnapshotId>, CliError> {
    let plans = session.operator.plan_relisting(storage.repository, copies).await?;
    Ok(plans.iter().flat_map(ClientRelisting::relisted).collect())
}

/// A mounted disk counts too, because one without a service is served only during a command.
async fn is_present(session: &OperatorSession, home: &Path, copy: &Location) -> Result<bool, CliError> {
    match LocalCopyDisk::find(session, home, copy).await {
        Ok(disk) if disk.config().is_some() => return Ok(true),
        Ok(_) => {}
        Err(_) => return Ok(false),
    }
    let storages = session.operator.call(wire::Status {}).await?.storages.unwrap_or_default();
    let health = storages.iter().find(|health| health.repository == copy.storage.repository);
    Ok(health
        .and_then(|health| health.answering_copies.as_ref())
        .is_none_or(|names| names.contains(&copy.storage.name)))
}
