//! Forgets the originals of a rewrite, and lets their replacements take their places.
//!
//! An admin signs a link for each pair. An owner cannot. The replacements then stay imports, which
//! get the pins and are accepted for retention.
//!
//! Invariant: an interruption only ever keeps more.

use std::collections::{BTreeMap, BTreeSet};

use control::{
    retention::{KeepReason, is_expired, is_judged},
    snapshots::{MarkedSnapshot, RewrittenSnapshot, rewritten_snapshots},
};
use node_session::{advice::AdvisedCommand, command, error::CliError, session::OperatorSession};
use protocol::{
    failure::Code,
    ids::{ClientId, LeaseId, RepositoryId, SnapshotId},
    replicated::{Disposition, DispositionAction, SnapshotRecord},
    wire::{ReviewedSnapshot, SnapshotReview},
};

use crate::client::{comparisons::await_review, holds::is_held};

/// The snapshots of one client that have the files which a rewrite removes.
#[derive(Debug, Clone)]
pub struct RewriteOriginals {
    /// The client.
    pub client: ClientId,
    /// The originals that have replacements, with those.
    pub pairs: Vec<(SnapshotId, SnapshotId)>,
    /// The originals that need no replacement.
    pub unreplaced: Vec<SnapshotId>,
}

/// The result of forgetting them.
#[derive(Default)]
pub struct ForgottenOriginals {
    /// The number of listed snapshots that were forgotten.
    pub listed: u64,
    /// The number of expired snapshots that were forgotten with them.
    pub expired: u64,
    /// The command with which an admin must still accept the replacements for retention.
    pub accept_command: Option<AdvisedCommand>,
}

/// The part of the work that a review shows to be left.
pub(super) struct RemainingErasure<'a> {
    /// The pairs without a link that is in force.
    pub pairs: Vec<(&'a ReviewedSnapshot, &'a ReviewedSnapshot)>,
    /// The originals without a replacement that no person has forgotten yet.
    pub unreplaced: Vec<&'a ReviewedSnapshot>,
}

/// Whether a snapshot is not forgotten.
pub(super) fn is_listed(snapshot: &ReviewedSnapshot) -> bool {
    snapshot.disposition.is_none_or(|disposition| disposition.forgotten().is_none())
}

pub(super) fn is_pinned(snapshot: &ReviewedSnapshot) -> bool {
    snapshot.disposition == Some(Disposition::Pinned)
}

fn snapshot_ids<'a>(snapshots: impl Iterator<Item = &'a ReviewedSnapshot>) -> Vec<SnapshotId> {
    snapshots.map(|snapshot| snapshot.record.id).collect()
}

impl RewriteOriginals {
    /// The ids of all originals.
    pub fn ids(&self) -> BTreeSet<SnapshotId> {
        self.pairs.iter().map(|(original, _)| *original).chain(self.unreplaced.iter().copied()).collect()
    }

    /// The command that previews their erasure. The pairs come last, because the ledger notices if one is cut off.
    pub fn erase_command(&self) -> AdvisedCommand {
        let pairs =
            self.pairs.iter().map(|(original, replacement)| format!("{}={}", original.short(), replacement.short()));
        let unreplaced = self.unreplaced.iter().map(|original| original.short());
        command!("nuthatch snapshot erase --client {}", self.client.short()).args(unreplaced).args(pairs)
    }

    /// Forgets them. Each can be undeleted for seven days.
    #[env::boxed]
    pub async fn forget(&self, session: &OperatorSession) -> Result<ForgottenOriginals, CliError> {
        // The originals are measured first, because their trees still show what each backup has lost.
        let review = await_review(session, self.client).await?;
        let steps = self.remaining_steps(&review)?;
        let originals = || steps.pairs.iter().map(|(original, _)| *original).chain(steps.unreplaced.iter().copied());
        let listed = originals().filter(|original| is_listed(original));
        let expired = originals().filter(|original| !is_listed(original) && is_judged(original.disposition));
        let mut result =
            ForgottenOriginals { listed: listed.count() as u64, expired: expired.count() as u64, accept_command: None };

        if !steps.pairs.is_empty() && !self.link_replacements(session, &review, &steps).await? {
            self.forget_as_imports(session, &review, &steps, &mut result).await?;
        }
        let pinned = snapshot_ids(steps.unreplaced.iter().copied().filter(|original| is_pinned(original)));
        self.change_dispositions(session, DispositionAction::Unpin, &pinned).await?;
        self.change_dispositions(session, DispositionAction::Forget, &snapshot_ids(steps.unreplaced.iter().copied()))
            .await?;
        Ok(result)
    }

    /// Finds what is left to do. Fails if an original must not be forgotten now.
    pub(super) fn remaining_steps<'a>(&self, review: &'a SnapshotReview) -> Result<RemainingErasure<'a>, CliError> {
        let by_id: BTreeMap<SnapshotId, &ReviewedSnapshot> =
            review.snapshots.items.iter().map(|snapshot| (snapshot.record.id, snapshot)).collect();
        let find = |id: &SnapshotId| {
            let reviewed = by_id.get(id).copied();
            reviewed.ok_or_else(|| CliError::not_found(format!("this client has no snapshot {}", id.short())))
        };

        let mut steps = RemainingErasure { pairs: Vec::new(), unreplaced: Vec::new() };
        for (original, replacement) in &self.pairs {
            let original = find(original)?;
            let replacement = find(replacement)?;
            let is_linked = replacement.record.replaces() == Some(original.record.commit.sequence);
            let is_forgotten_or_purged = !is_judged(original.disposition);
            if is_forgotten_or_purged && (is_linked || !is_listed(replacement)) {
                continue;
            }
            require_unused(original)?;
            // The original has only expired, so retention could bring it back, and no replacement is left to link.
            if !is_listed(original) && !is_listed(replacement) {
                steps.unreplaced.push(original);
                continue;
            }
            require_replacement(original, replacement)?;
            steps.pairs.push((original, replacement));
        }
        for original in &self.unreplaced {
            let original = find(original)?;
            if is_judged(original.disposition) {
                require_unused(original)?;
                steps.unreplaced.push(original);
            }
        }
        steps.unreplaced.iter().try_for_each(|original| require_unheld(original))?;
        Ok(steps)
    }

    /// The originals without a replacement that a person has already forgotten, and that still restore.
    pub(super) fn forgotten_unreplaced<'a>(&self, review: &'a SnapshotReview) -> Vec<&'a ReviewedSnapshot> {
        let is_awaiting_purge = |snapshot: &ReviewedSnapshot| {
            let forgotten = snapshot.disposition.and_then(|disposition| disposition.forgotten().copied());
            forgotten.is_some_and(|forgotten| forgotten.purged.is_none() && !is_expired(&forgotten))
        };
        let unreplaced: BTreeSet<&SnapshotId> = self.unreplaced.iter().collect();
        let snapshots = review.snapshots.items.iter();
        snapshots.filter(|snapshot| unreplaced.contains(&snapshot.record.id) && is_awaiting_purge(snapshot)).collect()
    }

    /// The unpurged originals of the client's rewrites in this storage that are not among these, as after a command was
    /// cut off. A listed one whose replacement is forgotten does not count, because that rewrite was rejected.
    pub(super) fn unnamed_originals(&self, review: &SnapshotReview, repository: RepositoryId) -> BTreeSet<SnapshotId> {
        let in_storage = review.snapshots.items.iter().filter(|snapshot| snapshot.record.repository == repository);
        let history: Vec<MarkedSnapshot<'_>> = in_storage.map(MarkedSnapshot::from).collect();
        let stays = |RewrittenSnapshot { original, replacement }: &RewrittenSnapshot<'_>| {
            original.purged_at().is_none() && (replacement.is_listed() || !original.is_listed())
        };
        let staying = rewritten_snapshots(&history).into_iter().filter(stays);
        &staying.map(|pair| pair.original.record.id).collect::<BTreeSet<_>>() - &self.ids()
    }

    /// Signs the links. Returns false if this person cannot.
    async fn link_replacements(
        &self,
        session: &OperatorSession,
        review: &SnapshotReview,
        steps: &RemainingErasure<'_>,
    ) -> Result<bool, CliError> {
        let pairs: Vec<_> =
            steps.pairs.iter().map(|(original, replacement)| (original.record.id, replacement.record.id)).collect();
        match session.operator.link_replacements((self.client, review), &pairs).await {
            Ok(()) => Ok(true),
            Err(failure) if failure.code == Code::Denied => Ok(false),
            Err(failure) => Err(failure.into()),
        }
    }

    /// Moves the pins, forgets the originals of the pairs, and accepts the replacements for retention if that is safe.
    async fn forget_as_imports(
        &self,
        session: &OperatorSession,
        review: &SnapshotReview,
        steps: &RemainingErasure<'_>,
        result: &mut ForgottenOriginals,
    ) -> Result<(), CliError> {
        let pinned_pairs = || steps.pairs.iter().filter(|(original, _)| is_pinned(original));
        self.change_dispositions(
            session,
            DispositionAction::Pin,
            &snapshot_ids(pinned_pairs().map(|(_, replacement)| *replacement)),
        )
        .await?;
        self.change_dispositions(
            session,
            DispositionAction::Unpin,
            &snapshot_ids(pinned_pairs().map(|(original, _)| *original)),
        )
        .await?;

        let mut to_forget = self.expired_that_would_return(review, steps);
        result.expired += to_forget.len() as u64;
        to_forget.extend(steps.pairs.iter().map(|(original, _)| original.record.id));
        self.change_dispositions(session, DispositionAction::Forget, &to_forget).await?;

        let needs_preview = match decide_acceptance(review, steps) {
            ImportAcceptance::Unneeded => false,
            ImportAcceptance::NeedsPreview => true,
            ImportAcceptance::Through(lease) => match session.operator.accept_imports(self.client, lease).await {
                Ok(()) => false,
                // A machine's owner may forget its snapshots, and may not change its retention.
                Err(failure) if failure.code == Code::Denied => true,
                Err(failure) => return Err(failure.into()),
            },
        };
        if needs_preview {
            result.accept_command =
                Some(command!("nuthatch snapshot retention {} --accept-imports", self.client.short()));
        }
        Ok(())
    }

    /// The other expired snapshots of the pairs' series, which retention would bring back once the originals are gone.
    pub(super) fn expired_that_would_return(
        &self,
        review: &SnapshotReview,
        steps: &RemainingErasure<'_>,
    ) -> Vec<SnapshotId> {
        let series = |record: &SnapshotRecord| (record.repository, record.commit.series);
        let originals = steps.pairs.iter().map(|(original, _)| original);
        let judged = originals.filter(|original| is_judged(original.disposition));
        let rewritten_series: BTreeSet<_> = judged.map(|original| series(&original.record)).collect();
        let original_ids = self.ids();
        let would_return = |snapshot: &&ReviewedSnapshot| {
            let has_expired =
                snapshot.disposition.is_some_and(|disposition| disposition.forgotten().is_some_and(is_expired));
            has_expired
                && rewritten_series.contains(&series(&snapshot.record))
                && !original_ids.contains(&snapshot.record.id)
        };
        snapshot_ids(review.snapshots.items.iter().filter(would_return))
    }

    /// Signs a statement about these snapshots, unless there are none.
    pub(super) async fn change_dispositions(
        &self,
        session: &OperatorSession,
        action: DispositionAction,
        snapshots: &[SnapshotId],
    ) -> Result<(), CliError> {
        if !snapshots.is_empty() {
            let review = session.operator.review_snapshots(self.client, None).await?;
            session.operator.change_dispositions((self.client, &review), action, snapshots).await?;
        }
        Ok(())
    }
}

/// Refuses a pair that cannot come from a rewrite, or whose replacement is gone.
fn require_replacement(original: &ReviewedSnapshot, replacement: &ReviewedSnapshot) -> Result<(), CliError> {
    let problem = if !replacement.record.may_replace(&original.record) {
        "it is not a rewrite of that snapshot"
    } else if !is_listed(replacement) {
        "it is forgotten"
    } else {
        return Ok(());
    };
    let original = original.record.id.short();
    let replacement = replacement.record.id.short();
    let rewrite = command!("nuthatch snapshot rewrite").as_written();
    Err(CliError::invalid(format!("snapshot {replacement} cannot replace {original}, because {problem}"))
        .hint(format!("Run {rewrite} on its machine again, and use the command that it prints.")))
}

/// Refuses to forget a held backup that no replacement stands in for. A rewrite does not know of a later hold.
fn require_unheld(original: &ReviewedSnapshot) -> Result<(), CliError> {
    if !is_held(original) || !original.record.commit.complete {
        return Ok(());
    }
    let rewrite = command!("nuthatch snapshot rewrite").as_written();
    let release = command!("nuthatch snapshot release-holds {}", original.record.client.short());
    let id = original.record.id.short();
    Err(CliError::invalid(format!("snapshot {id} is held and has no replacement, so no snapshot was forgotten")).hint(
        format!("Run {rewrite} on its machine again, and use the command that it prints. To give up the snapshot, run {release} first."),
    ))
}

/// Refuses to forget a snapshot that is being read. A rewrite does not know the shares if it was checked with a kit.
fn require_unused(original: &ReviewedSnapshot) -> Result<(), CliError> {
    let id = original.record.id.short();
    if KeepReason::Shared.keeps(original) {
        let end = command!("nuthatch share end");
        return Err(CliError::invalid(format!("snapshot {id} is shared, so no snapshot was forgotten"))
            .hint(format!("End the share on its machine with {end}, and run this command again.")));
    }
    if KeepReason::Recovering.keeps(original) {
        return Err(CliError::invalid(format!(
            "an unfinished recovery reads snapshot {id}, so no snapshot was forgotten"
        ))
        .hint("Finish the recovery, and run this command again."));
    }
    Ok(())
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ImportAcceptance {
    Unneeded,
    Through(LeaseId),
    /// It would cover earlier imports that nobody has checked, or let a replacement expire whose original would stay.
    NeedsPreview,
}

/// Decides whether retention can apply to replacements without links, and without an admin's preview. An acceptance covers
/// all imports up to a lease, so no unrelated import may lie before the last replacement.
pub(super) fn decide_acceptance(review: &SnapshotReview, steps: &RemainingErasure<'_>) -> ImportAcceptance {
    // These reasons come from measurements, which imports do not get.
    let measured_reasons = [KeepReason::AtRisk, KeepReason::BeforeExclusion, KeepReason::HasMissingSource];
    let is_measured = |original| is_held(original) || measured_reasons.iter().any(|reason| reason.keeps(original));
    let loses_protection = steps.pairs.iter().any(|(original, _)| is_measured(original));

    let replacements: BTreeSet<SnapshotId> = steps.pairs.iter().map(|(_, replacement)| replacement.record.id).collect();
    let unaccepted_imports = review
        .snapshots
        .items
        .iter()
        .filter(|snapshot| KeepReason::Imported.keeps(snapshot))
        .map(|snapshot| &snapshot.record);
    let (waiting_replacements, other_imports): (Vec<&SnapshotRecord>, Vec<&SnapshotRecord>) =
        unaccepted_imports.partition(|record| replacements.contains(&record.id));
    match waiting_replacements.iter().map(|record| record.commit.lease).max() {
        None => ImportAcceptance::Unneeded,
        Some(_) if loses_protection => ImportAcceptance::NeedsPreview,
        Some(through) if other_imports.iter().any(|other| other.commit.lease < through) => {
            ImportAcceptance::NeedsPreview
        }
        Some(through) => ImportAcceptance::Through(through),
    }
}
