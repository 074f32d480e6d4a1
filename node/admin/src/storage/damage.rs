//! Finds out whether a run that the leader made for a command has left damage that no copy could repair.

use std::time::Duration;

use control::{advice::Cure, damage::Rescue};
use node_host::human;
use node_session::{command, error::CliError, session::OperatorSession, storage::storages};
use protocol::{ids::RepositoryId, record::Location, wire::StorageCopies};

/// The time that the leader gets to repair the objects from a copy, in polls.
const REPAIR_POLLS: u32 = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The number of suspect objects before a run.
pub struct DamageWatch {
    repository: RepositoryId,
    suspects_before: u64,
}

impl DamageWatch {
    /// Counts the objects that are suspect already.
    pub async fn begin(session: &OperatorSession, repository: RepositoryId) -> Result<Self, CliError> {
        Ok(Self { repository, suspects_before: count_suspects(session).await? })
    }

    /// Returns an error that describes the damage which the run has added, or `None` if none remains unrepaired.
    pub async fn new_damage(&self, session: &OperatorSession) -> Result<Option<CliError>, CliError> {
        self.await_repair(session, None).await
    }

    /// Like `new_damage`, for a run that has read every object of `read_location`. Damage that was known before counts
    /// too, if snapshots are affected.
    pub async fn remaining_damage(
        &self,
        session: &OperatorSession,
        read_location: &Location,
    ) -> Result<Option<CliError>, CliError> {
        self.await_repair(session, Some(read_location)).await
    }

    /// Gives the leader time to repair suspect objects from a copy, and returns an error for those that remain.
    /// `read_location` is the location whose objects the run has all read, if any.
    async fn await_repair(
        &self,
        session: &OperatorSession,
        read_location: Option<&Location>,
    ) -> Result<Option<CliError>, CliError> {
        let counts_earlier = read_location.is_some();
        let mut count = self.count_unrepaired(session, counts_earlier).await?;
        if count == 0 {
            return Ok(None);
        }
        let storage = storages(session).await?.into_iter().find(|storage| storage.repository == self.repository);
        let has_copies = storage.as_ref().is_some_and(|storage| !storage.copies().is_empty());
        // Without a copy, there is no repair to wait for.
        let polls = if has_copies { REPAIR_POLLS } else { 0 };
        for _ in 0..polls {
            session.env().clock.sleep(POLL_INTERVAL).await;
            count = self.count_unrepaired(session, counts_earlier).await?;
            if count == 0 {
                return Ok(None);
            }
        }

        let objects = human::counted(count, "missing or damaged object");
        let error = CliError::corrupt(format!("the storage has {objects} that could not be repaired"));
        if let Some((storage, read_location)) = storage.as_ref().zip(read_location)
            && read_location.slot != storage.primary().slot
        {
            return Ok(Some(error.hint(advice_after_round(session, read_location).await?)));
        }
        let rescue =
            storage_copies(session, self.repository).await?.as_ref().map(Rescue::of_status).unwrap_or_default();
        Ok(Some(error.hint(format!("{rescue} {} names the affected machines.", command!("nuthatch status")))))
    }

    /// The number of suspect objects that the run has added. With `counts_earlier`, the earlier ones count too if a
    /// client of this repository is missing data.
    async fn count_unrepaired(&self, session: &OperatorSession, counts_earlier: bool) -> Result<u64, CliError> {
        let suspects = count_suspects(session).await?;
        if counts_earlier && suspects > 0 {
            let affected = session.operator.clients_missing_data().await?;
            if affected.iter().any(|client| client.repository == self.repository) {
                return Ok(suspects);
            }
        }
        Ok(suspects.saturating_sub(self.suspects_before))
    }
}

/// The steps that remain after a round of this copy has left damage in the primary.
pub async fn advice_after_round(session: &OperatorSession, copy: &Location) -> Result<String, CliError> {
    let mut rescue = Rescue::Copies(Vec::new());
    if let Some(mut storage) = storage_copies(session, copy.storage.repository).await? {
        storage.copies.retain(|other| other.slot != copy.slot);
        rescue = Rescue::of_status(&storage);
    }
    Ok(format!(
        "{:?} does not have that data intact either, so another round with it will not help. {rescue} Otherwise back \
         up the machines that {status} names, which stores again the data that they still have. That command also \
         says how to give up the snapshots that stay damaged.",
        copy.storage.name,
        status = Cure::ClusterStatus
    ))
}

async fn storage_copies(
    session: &OperatorSession,
    repository: RepositoryId,
) -> Result<Option<StorageCopies>, CliError> {
    Ok(session.operator.copies().await?.into_iter().find(|storage| storage.repository == repository))
}

/// The number of suspect objects, according to the orchestrator that has applied the most of the log.
async fn count_suspects(session: &OperatorSession) -> Result<u64, CliError> {
    let roster = session.operator.roster().await?;
    let newest = roster.statuses().map(|(_, status)| status).max_by_key(|status| status.applied);
    Ok(newest.map_or(0, |status| status.suspect_objects))
}
