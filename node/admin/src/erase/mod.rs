//! The admin's part of an erasure: forgets the originals of a rewrite, and deletes their data from every location.
//!
//! Every step can be repeated, and the ledger shows which are left, so there is no state file.
//!
//! Invariant: no original is purged before its replacement is whole in the primary and in each copy that has the
//! original, unless the admin goes on without that copy (I27).

mod originals;
#[cfg(test)]
mod tests;
mod wording;

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use control::{copies::CopyContents, retention::is_expired, snapshots::MarkedSnapshot};
use node_host::human;
use node_session::{command, error::CliError, session::OperatorSession, terminal::output::CommandOutput};
use protocol::{
    ids::{RepositoryId, SnapshotId},
    limits,
    record::{Location, Storage, StorageFlag},
    replicated::{Attest, DispositionAction, Forgotten, ForgottenBy},
    time::UnixMillis,
    wire::{ClientStatus, ReviewedSnapshot, SnapshotReview},
};
use schemars::JsonSchema;
use serde::Serialize;

pub use self::originals::{ForgottenOriginals, RewriteOriginals};
pub(crate) use self::wording::{erased_files_warning, relisting_notes};
use self::{
    originals::{is_listed, is_pinned},
    wording::{describe_snapshots, quoted_names},
};
use crate::{
    client::{comparisons::await_review, leavers::legal_hold_warning},
    storage::erase::{PruneCoverage, StorageEraser},
};

/// The time for which the command waits until the leader has checked the replacements.
const ATTESTATION_TIMEOUT: Duration = Duration::from_secs(900);
/// The first and the longest interval between two requests for that result.
const POLL_FIRST: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(2);

/// The choices of the admin.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct ErasureOptions {
    /// Skip the seven days in which the originals can be undeleted.
    #[arg(long)]
    pub now: bool,
    /// Do not wait for this copy, which is absent or full. It keeps the data until you run the command again without
    /// this option. May be given several times.
    #[arg(long, value_name = "NAME")]
    pub without_copy: Vec<String>,
    /// The configuration file of a built-in storage on this machine that `nuthatch setup` or `nuthatch storage copy add`
    /// did not write. May be given several times.
    #[arg(long, value_name = "FILE")]
    pub config: Vec<PathBuf>,
    /// Go on although objects are missing that a trash or a copy's pruned data may hold.
    #[arg(long)]
    pub irreversible: bool,
}

/// A location that may still have the data.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct UnerasedLocation {
    /// The name of the location.
    pub location: String,
    /// The cause and the next step, in sentences.
    pub reason: String,
    /// The time before which the data cannot be deleted, if it is known.
    pub until_ms: Option<u64>,
}

impl UnerasedLocation {
    pub(crate) fn new(location: &Location, reason: impl Into<String>) -> Self {
        Self { location: location.storage.name.clone(), reason: reason.into(), until_ms: None }
    }

    /// The remainder in a copy whose run has failed.
    pub(crate) fn after_failure(copy: &Location, error: &CliError) -> Self {
        let next = error.hint.as_deref().unwrap_or("Fix that, and run this command again.");
        Self::new(copy, format!("It could not be updated: {}. {next}", error.message.trim_end_matches('.')))
    }
}

/// An erasure that has passed its checks.
pub struct ErasurePlan<'a> {
    session: &'a OperatorSession,
    client: &'a ClientStatus,
    originals: &'a RewriteOriginals,
    options: &'a ErasureOptions,
    storage: Storage,
    review: SnapshotReview,
    output: CommandOutput,
}

impl<'a> ErasurePlan<'a> {
    /// Checks the request. Nothing is changed.
    pub async fn plan(
        session: &'a OperatorSession,
        client: &'a ClientStatus,
        originals: &'a RewriteOriginals,
        options: &'a ErasureOptions,
        output: CommandOutput,
    ) -> Result<Self, CliError> {
        let review = await_review(session, originals.client).await?;
        let repository = repository_to_erase(&review, originals)?;
        let storage = session.operator.storage(repository).await?;
        check_storage(&storage, options)?;
        if let Some(warning) = legal_hold_warning(session, &client.enrollment, &review, &originals.ids()).await {
            output.note(&format!("Warning: {warning}"));
        }
        Ok(Self { session, client, originals, options, storage, review, output })
    }

    /// The names of the storage's locations.
    pub fn location_names(&self) -> Vec<String> {
        self.storage.locations().into_iter().map(|location| location.storage.name).collect()
    }

    /// The steps that are left, as the lines of a preview.
    pub fn describe_steps(&self) -> Result<Vec<String>, CliError> {
        let name = &self.client.enrollment.name;
        let steps = self.originals.remaining_steps(&self.review)?;
        let mut would = Vec::new();
        if !steps.pairs.is_empty() {
            let count = human::counted(steps.pairs.len() as u64, "snapshot");
            would.push(format!("replace {count} of {name:?} by the rewritten versions, with the same dates and pins"));
        }
        // The marks lag behind a longer rule until the leader has applied it.
        let is_kept_again = |original: &ReviewedSnapshot| original.keep.as_ref().is_some_and(|why| !why.is_empty());
        let (listed, expired): (Vec<&ReviewedSnapshot>, Vec<&ReviewedSnapshot>) =
            steps.unreplaced.iter().partition(|original| is_listed(original) || is_kept_again(original));
        if !listed.is_empty() {
            would.push(format!("forget {} without a replacement", describe_snapshots(&listed)));
        }
        if !expired.is_empty() {
            would.push(format!(
                "forget {}, which retention could bring back",
                human::counted(expired.len() as u64, "expired snapshot")
            ));
        }
        if let Some(unnamed) = self.describe_unnamed(&self.review) {
            would.push(format!("leave {unnamed}, which a rewrite has replaced too, so the erasure stays unfinished"));
        }
        let copies = self.storage.copies();
        let (skipped, included): (Vec<&Location>, Vec<&Location>) =
            copies.iter().partition(|copy| self.skips_copy(copy));
        if !included.is_empty() {
            would.push(format!("bring {} up to date", quoted_names(&included)));
        }

        let grace_ends = self.grace_ends(&self.review);
        if let Some(until) = grace_ends
            && !self.options.now
        {
            would.push(format!(
                "keep the originals until {}, so that they can be undeleted; this command deletes their data after \
                 that, or at once with --now",
                human::time(until)
            ));
            return Ok(would);
        }
        let forgotten = self.originals.forgotten_unreplaced(&self.review);
        if !forgotten.is_empty() {
            would.push(format!(
                "purge {}, already forgotten and without a replacement, with all the other files",
                describe_snapshots(&forgotten)
            ));
        }
        let primary = self.storage.primary();
        let locations: Vec<&Location> = std::iter::once(&primary).chain(included).collect();
        would.push(format!(
            "delete the originals' data from {} for good, which cannot be undone",
            quoted_names(&locations)
        ));
        would.push(
            "make all earlier prunes final there, for every machine, and give up the uploads of interrupted backups"
                .into(),
        );
        if !skipped.is_empty() {
            would.push(format!("leave the data in {}, even if it lacks the replacements", quoted_names(&skipped)));
        }
        Ok(would)
    }

    /// Takes the steps, as far as they can be taken now. Returns the locations that may still have the data.
    /// `home` is the operator's directory.
    #[env::boxed]
    pub async fn run(&self, home: PathBuf) -> Result<Vec<UnerasedLocation>, CliError> {
        let mut remainders = self.erase_named(home).await?;
        let Some(unnamed) = self.describe_unnamed(&self.review_again().await?) else { return Ok(remainders) };
        let reason = format!(
            "This command does not name {unnamed}, which a rewrite has replaced too. Run the whole erase command of that \
             rewrite. Repeating the rewrite on the machine prints it again."
        );
        let mut erased = self.storage.locations();
        erased.retain(|location| remainders.iter().all(|remainder| remainder.location != location.storage.name));
        remainders.extend(erased.iter().map(|location| UnerasedLocation::new(location, &reason)));
        Ok(remainders)
    }

    fn describe_unnamed(&self, review: &SnapshotReview) -> Option<String> {
        let unnamed = self.originals.unnamed_originals(review, self.storage.repository);
        let snapshots: Vec<&ReviewedSnapshot> =
            review.snapshots.items.iter().filter(|snapshot| unnamed.contains(&snapshot.record.id)).collect();
        (!snapshots.is_empty()).then(|| describe_snapshots(&snapshots))
    }

    #[env::boxed]
    async fn erase_named(&self, home: PathBuf) -> Result<Vec<UnerasedLocation>, CliError> {
        let session = self.session;
        let eraser = StorageEraser::new(session, &self.storage, self.options, home, self.output).await?;
        self.await_attestation().await?;
        if let Some(acceptance) = self.originals.forget(session).await?.accept_command {
            self.output.note(&format!("Note: The replacements do not expire before you have run {acceptance}."));
        }

        let mut review = self.review_again().await?;
        let lagging_copies = self.update_copies(&eraser, &review).await?;
        if let Some(until) = self.grace_ends(&review)
            && !self.options.now
        {
            let reason = format!(
                "The originals can be undeleted until {}. Run this command again after that, or add --now.",
                human::time(until)
            );
            return Ok(self.unerased_everywhere(lagging_copies, &reason, Some(until)));
        }
        // No original may be purged while a copy that has it lacks its replacement.
        if !lagging_copies.is_empty() {
            return Ok(self.unerased_everywhere(
                lagging_copies,
                "The originals stay until every copy has the replacements.",
                None,
            ));
        }

        let (measured, trash_unneeded) = eraser.measure().await?;
        if self.options.now {
            self.originals
                .change_dispositions(
                    session,
                    DispositionAction::ForgetNow,
                    &unpurged_originals(&review, self.originals),
                )
                .await?;
        }
        let skipped_copies: Vec<Location> =
            self.storage.copies().into_iter().filter(|copy| self.skips_copy(copy)).collect();
        let pruned = eraser.prune(measured, trash_unneeded, &self.client.enrollment, &skipped_copies).await?;
        review = self.review_again().await?;
        if let Some(id) = unpurged_originals(&review, self.originals).first() {
            let reason =
                format!("The prune has not purged snapshot {} yet. Run this command again with --now.", id.short());
            return Ok(self.unerased_everywhere(Vec::new(), &reason, None));
        }
        if let PruneCoverage::Partly(reason) = pruned {
            return Ok(self.unerased_everywhere(Vec::new(), reason, None));
        }

        let marks = originals_in(&review, self.originals).into_iter().filter_map(forgotten_mark);
        let purged_at = marks.map(|mark| mark.at).max();
        eraser.erase_pruned(pruned, trash_unneeded, purged_at.unwrap_or_default(), &skipped_copies).await
    }

    fn skips_copy(&self, copy: &Location) -> bool {
        self.options.without_copy.contains(&copy.storage.name)
    }

    async fn review_again(&self) -> Result<SnapshotReview, CliError> {
        Ok(self.session.operator.review_snapshots(self.originals.client, None).await?)
    }

    fn grace_ends(&self, review: &SnapshotReview) -> Option<UnixMillis> {
        end_of_grace(review, self.originals, self.session.env().clock.now())
    }

    /// Waits until the leader has found all data of the listed replacements whose originals are not purged.
    async fn await_attestation(&self) -> Result<(), CliError> {
        let Some(awaited) = AwaitedReplacements::find(&self.review, self.originals) else { return Ok(()) };
        let clock = &self.session.env().clock;
        let deadline = clock.monotonic() + ATTESTATION_TIMEOUT;
        let mut poll_interval = POLL_FIRST;
        loop {
            let attest = self.session.operator.attest(self.originals.client, self.storage.repository).await?;
            if awaited.are_whole(&attest)? {
                return Ok(());
            }
            if clock.monotonic() >= deadline {
                return Err(CliError::retry("the leader has not yet checked that the replacements are whole")
                    .hint("Nothing was changed. Run this command again later."));
            }
            if poll_interval == POLL_FIRST {
                self.output.status("waiting until the leader has checked the replacements");
            }
            clock.sleep(poll_interval).await;
            poll_interval = POLL_MAX.min(poll_interval * 5 / 4);
        }
    }

    /// Runs a round of each copy that may have an original and lack its replacement. Returns those whose round has failed.
    async fn update_copies(
        &self,
        eraser: &StorageEraser<'_>,
        review: &SnapshotReview,
    ) -> Result<Vec<UnerasedLocation>, CliError> {
        let repository = self.storage.repository;
        let original_ids = self.originals.ids();
        let history: Vec<MarkedSnapshot<'_>> = review.snapshots.items.iter().map(MarkedSnapshot::from).collect();
        let mut lagging = Vec::new();
        for copy in self.storage.copies().iter().filter(|copy| !self.skips_copy(copy)) {
            let state = self.session.operator.location_state(repository, copy.slot).await?;
            let uncopied = CopyContents::of(&state).awaited_rewrites(&history, &|snapshot| snapshot.at);
            let lacks_replacement = uncopied.iter().any(|pair| original_ids.contains(&pair.original.record.id));
            if lacks_replacement && let Err(error) = eraser.update_copy(copy).await {
                let mut remainder = UnerasedLocation::after_failure(copy, &error);
                let quoted_name = node_host::text::shell_word(&copy.storage.name);
                remainder.reason += &format!(
                    " Only if the erasure cannot wait, add --without-copy {quoted_name}. That copy then keeps the data, \
                     and cannot restore the rewritten snapshots until its next round."
                );
                lagging.push(remainder);
            }
        }
        Ok(lagging)
    }

    /// One remainder for each location: its own if it has one, and otherwise one with this reason.
    fn unerased_everywhere(
        &self,
        own_remainders: Vec<UnerasedLocation>,
        reason: &str,
        until: Option<UnixMillis>,
    ) -> Vec<UnerasedLocation> {
        let until_ms = until.map(|until| until.0);
        let mut locations = self.storage.locations();
        locations.retain(|location| own_remainders.iter().all(|remainder| remainder.location != location.storage.name));
        let other_remainders = locations.iter().map(|location| UnerasedLocation::new(location, reason));
        other_remainders.chain(own_remainders).map(|remainder| UnerasedLocation { until_ms, ..remainder }).collect()
    }
}

/// The replacements that the leader must have checked before their originals are forgotten.
struct AwaitedReplacements {
    ids: BTreeSet<SnapshotId>,
    last_sequence: u64,
}

impl AwaitedReplacements {
    /// Returns `None` unless an original that is not purged has a listed replacement.
    fn find(review: &SnapshotReview, originals: &RewriteOriginals) -> Option<Self> {
        let unpurged: BTreeSet<SnapshotId> = unpurged_originals(review, originals).into_iter().collect();
        let open_pairs = originals.pairs.iter().filter(|(original, _)| unpurged.contains(original));
        let ids: BTreeSet<SnapshotId> = open_pairs.map(|(_, replacement)| *replacement).collect();
        let snapshots = review.snapshots.items.iter();
        let listed = snapshots.filter(|snapshot| is_listed(snapshot) && ids.contains(&snapshot.record.id));
        let last_sequence = listed.map(|snapshot| snapshot.record.commit.sequence).max()?;
        Some(Self { ids, last_sequence })
    }

    /// Whether the leader has checked all of them. Fails if one lacks data.
    fn are_whole(&self, attest: &Attest) -> Result<bool, CliError> {
        if let Some(damaged) = attest.lacking.iter().find(|incomplete| self.ids.contains(&incomplete.snapshot)) {
            return Err(CliError::corrupt(format!(
                "the replacement {} lacks data, so its original stays",
                damaged.snapshot.short()
            ))
            .hint(format!("{} on its machine shows what is missing.", command!("nuthatch verify").as_written())));
        }
        Ok(attest.through >= self.last_sequence)
    }
}

/// The one repository of the originals. Fails if one of them must not be erased now.
fn repository_to_erase(review: &SnapshotReview, originals: &RewriteOriginals) -> Result<RepositoryId, CliError> {
    let steps = originals.remaining_steps(review)?;
    if let Some(pinned) = steps.unreplaced.iter().find(|original| is_pinned(original)) {
        let id = pinned.record.id.short();
        let unpin = command!("nuthatch snapshot unpin --client {} {}", originals.client.short(), id);
        return Err(CliError::invalid(format!("snapshot {id} is pinned, and has no replacement"))
            .hint(format!("To give it up, remove the pin first: {}", unpin.line())));
    }

    let reviewed_originals = originals_in(review, originals);
    let Some(repository) = reviewed_originals.first().map(|original| original.record.repository) else {
        return Err(CliError::usage("no snapshot is named"));
    };
    if reviewed_originals.iter().any(|original| original.record.repository != repository) {
        return Err(CliError::invalid("these snapshots are in different storages")
            .hint("Run this command once for the snapshots of each storage."));
    }
    Ok(repository)
}

/// Refuses a storage that cannot be pruned, and the name of a copy that it does not have.
fn check_storage(storage: &Storage, options: &ErasureOptions) -> Result<(), CliError> {
    if storage.has_flag(StorageFlag::Archive) {
        return Err(CliError::invalid("a storage with --allow-archive cannot be pruned, so nothing can be erased"));
    }
    let copies = storage.copies();
    let is_unknown = |name: &&String| copies.iter().all(|copy| copy.storage.name != **name);
    if let Some(name) = options.without_copy.iter().find(is_unknown) {
        return Err(CliError::not_found(format!("the storage {:?} has no copy {name:?}", storage.name))
            .hint(format!("{} shows the copies.", command!("nuthatch storage copy list"))));
    }
    Ok(())
}

fn unpurged_originals(review: &SnapshotReview, originals: &RewriteOriginals) -> Vec<SnapshotId> {
    let mut originals = originals_in(review, originals);
    originals.retain(|original| forgotten_mark(original).is_none_or(|forgotten| forgotten.purged.is_none()));
    originals.into_iter().map(|original| original.record.id).collect()
}

/// The time until which an original can be undeleted, if that is still to come. It counts from now for one that no
/// person has forgotten yet.
fn end_of_grace(review: &SnapshotReview, originals: &RewriteOriginals, now: UnixMillis) -> Option<UnixMillis> {
    let end_of = |original: &ReviewedSnapshot| match forgotten_mark(original) {
        Some(forgotten) if forgotten.purged.is_some() || forgotten.by == ForgottenBy::AdminNow => None,
        Some(forgotten) if !is_expired(&forgotten) => Some(forgotten.grace_ends()),
        _ => Some(now.plus_secs(limits::GRACE_SECS)),
    };
    originals_in(review, originals).into_iter().filter_map(end_of).max().filter(|end| *end > now)
}

fn originals_in<'r>(review: &'r SnapshotReview, originals: &RewriteOriginals) -> Vec<&'r ReviewedSnapshot> {
    let ids = originals.ids();
    review.snapshots.items.iter().filter(|snapshot| ids.contains(&snapshot.record.id)).collect()
}

fn forgotten_mark(snapshot: &ReviewedSnapshot) -> Option<Forgotten> {
    snapshot.disposition?.forgotten().copied()
}
