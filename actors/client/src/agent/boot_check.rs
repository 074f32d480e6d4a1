//! The part of a check that starts the machine's guests from their newest backups, in turn.
//!
//! Invariant: a guest that has failed goes first in every later check, so that no check passes by missing it. A
//! guest that has never booted fails no check, because it may need a passphrase or a network. It is shown as not proven.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use env::guests::BootOutcome;
use protocol::replicated::{Cause, GuestBoot, SnapshotRecord};
use repo::{CancellationToken, RepoError, RepoErrorKind, SnapshotView};

use crate::{
    Client, SnapshotReader as _,
    runs::FinishedRun,
    snapshots::{guest_names, open_guest},
    state,
};

/// A check starts no further guest after this time, because it delays the machine's backups.
const BOOTS_TIME_MAX: Duration = Duration::from_secs(15 * 60);

/// A series whose last snapshot is this much older than the machine's newest has ended. It allows for monthly backups.
const RECENT_SECS: u64 = 35 * 24 * 3600;

impl Client {
    /// Boots the guests of these snapshots whose turn it is. Adds failures to `finished`.
    pub(super) async fn boot_guests(
        &mut self,
        snapshots: &[SnapshotRecord],
        finished: &mut FinishedRun,
        cancel: &CancellationToken,
    ) -> Result<(), RepoError> {
        let mut newest_by_guest = BTreeMap::new();
        let newest = snapshots.iter().map(SnapshotRecord::taken_at).max().unwrap_or_default();
        let recent = snapshots.iter().filter(|record| record.taken_at().plus_secs(RECENT_SECS) > newest);
        for record in control::snapshots::in_time_order(recent) {
            let names = guest_names(&self.show(record).await?);
            newest_by_guest.extend(names.into_iter().map(|name| (name, record)));
        }
        let earlier = state::BOOTS.load(&*self.env.disk).unwrap_or_default();
        let history_of = |name: &String| {
            let known = earlier.iter().find(|boot| boot.guest == *name).cloned();
            known.unwrap_or_else(|| GuestBoot { guest: name.clone(), ..GuestBoot::default() })
        };
        let mut boots: Vec<GuestBoot> = newest_by_guest.keys().map(history_of).collect();
        boots.sort_by_key(|boot| (!boot.has_failed, boot.tried_at));

        let clock = self.env.clock.clone();
        let deadline = clock.monotonic() + BOOTS_TIME_MAX;
        let mut has_tried_next = false;
        for boot in &mut boots {
            // Guests that keep failing must not use up the turns of the others.
            if clock.monotonic() > deadline && has_tried_next {
                break;
            }
            has_tried_next |= !boot.has_failed;
            let attempt = Box::pin(self.boot_guest(newest_by_guest[&boot.guest], &boot.guest));
            let outcome = cancel.run_until_cancelled(attempt).await.ok_or_else(RepoError::cancelled)??;
            boot.tried_at = Some(clock.now());
            boot.has_failed |= boot.booted_at.is_some() && matches!(outcome, BootOutcome::Failed(_));
            match outcome {
                BootOutcome::Booted(_) => {
                    boot.booted_at = boot.tried_at;
                    boot.has_failed = false;
                }
                BootOutcome::Failed(reason) | BootOutcome::NotStarted(reason) if boot.has_failed => {
                    finished.run.problems += 1;
                    finished.fail(Cause::GUEST_NOT_BOOTED, &format!("vm:{}: {reason}", boot.guest));
                }
                BootOutcome::Failed(reason) | BootOutcome::NotStarted(reason) => {
                    finished.add_detail(&format!("vm:{} was not seen to boot: {reason}", boot.guest));
                }
            }
        }

        boots.sort_by(|one, other| one.guest.cmp(&other.guest));
        if boots != earlier
            && let Err(failure) = state::BOOTS.save(&self.env, boots).await
        {
            tracing::warn!(%failure, "cannot save the results of the guests' boots");
        }
        Ok(())
    }

    async fn boot_guest(&mut self, record: &SnapshotRecord, name: &str) -> Result<BootOutcome, RepoError> {
        let context = self.context_to_verify(record).await?;
        let view = Arc::new(SnapshotView::new(context, self.segments_to_verify(record).await?));
        let snapshot = view.open_snapshot(record.commit.object).await?;
        match open_guest(&view, &snapshot, name).await {
            Ok(guest) => Ok(self.env.host.try_boot(guest).await),
            // The backup has reported a guest that it could not read.
            Err(error) if matches!(error.kind, RepoErrorKind::Invalid | RepoErrorKind::NotFound) => {
                Ok(BootOutcome::NotStarted(error.message))
            }
            Err(error) => Err(error),
        }
    }
}
