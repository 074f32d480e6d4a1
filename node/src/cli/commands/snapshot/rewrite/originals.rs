//! The admin's part of a rewrite: forgets the originals, and lets the replacements take their place.
//!
//! Invariant: a replacement is pinned before its original is unpinned, and is accepted for retention only after the
//! original is forgotten. An interruption therefore only ever keeps more.

use std::collections::BTreeSet;

use actors_client::RewritePlan;
use control::retention::{Reason, is_expired};
use node_admin::client::holds::is_held;
use node_session::{command, error::CliError, session::OperatorSession};
use protocol::{
    failure::Code,
    ids::{ClientId, LeaseId, SnapshotId},
    replicated::{DispositionAction, Forgotten, SnapshotRecord},
    wire::SnapshotReview,
};

/// The result of the admin's part.
pub struct ForgottenOriginals {
    /// The number of snapshots that were forgotten.
    pub count: u64,
    /// The number of expired snapshots that were forgotten with them.
    pub expired: u64,
    /// Whether an admin must still accept the replacements for retention.
    pub needs_acceptance: bool,
}

/// The changes of marks, in their order.
struct Steps {
    client: ClientId,
    pin: Vec<SnapshotId>,
    unpin: Vec<SnapshotId>,
    /// The expired snapshots of the originals' series. Retention would bring them back once the originals are gone.
    expired: Vec<SnapshotId>,
    forget: Vec<SnapshotId>,
}

impl Steps {
    /// Plans the steps for the client of the last original that can be forgotten. Returns `None` if there is none.
    fn of(plan: &RewritePlan, expired: &[SnapshotRecord]) -> Option<Self> {
        let mut originals = plan.forgettable();
        let client = originals.last()?.client;
        originals.retain(|original| original.client == client);

        let lacks_pin = |(original, replacement): &(&SnapshotRecord, &SnapshotRecord)| {
            original.client == client && original.is_pinned() && !replacement.is_pinned()
        };
        let series = |record: &SnapshotRecord| (record.client, record.repository, record.commit.series);
        let affected_series: BTreeSet<_> = originals.iter().map(|original| series(original)).collect();
        Some(Self {
            client,
            expired: expired.iter().filter(|it| affected_series.contains(&series(it))).map(|it| it.id).collect(),
            pin: plan.pairs().into_iter().filter(lacks_pin).map(|(_, replacement)| replacement.id).collect(),
            unpin: originals.iter().filter(|original| original.is_pinned()).map(|original| original.id).collect(),
            forget: originals.iter().map(|original| original.id).collect(),
        })
    }
}

/// The snapshots that the policy has forgotten, and can still bring back.
pub fn expired_among<'a>(marks: impl Iterator<Item = (&'a SnapshotRecord, Option<Forgotten>)>) -> Vec<SnapshotRecord> {
    marks.filter(|(_, mark)| mark.as_ref().is_some_and(is_expired)).map(|(record, _)| record.clone()).collect()
}

/// The command with which an admin lets retention apply to the replacements. Without --yes it is a preview.
pub fn acceptance_command(client: ClientId) -> String {
    command!("nuthatch snapshot retention {} --accept-imports", client.short()).as_written().line()
}

/// The commands with which an admin does the same as [`forget`].
pub fn commands(plan: &RewritePlan, expired: &[SnapshotRecord]) -> Vec<String> {
    let Some(Steps { client, pin, unpin, expired, forget }) = Steps::of(plan, expired) else { return Vec::new() };
    let forget = [expired, forget].concat();
    let mut commands = Vec::new();
    let short = |ids: &[SnapshotId]| ids.iter().map(|id| id.short()).collect::<Vec<_>>();
    if !pin.is_empty() {
        commands.push(command!("nuthatch snapshot pin --client {}", client.short()).args(short(&pin)));
    }
    if !unpin.is_empty() {
        commands.push(command!("nuthatch snapshot unpin --client {}", client.short()).args(short(&unpin)));
    }
    let forget = command!("nuthatch snapshot forget --client {}", client.short()).args(short(&forget));
    commands.push(forget.words("--yes"));

    let mut commands: Vec<String> = commands.into_iter().map(|command| command.as_written().line()).collect();
    if !plan.pairs().is_empty() {
        commands.push(acceptance_command(client));
    }
    commands
}

/// Forgets the snapshots that have a checked replacement or need none.
pub async fn forget(admin: &OperatorSession, plan: &RewritePlan) -> Result<ForgottenOriginals, CliError> {
    let nothing = ForgottenOriginals { count: 0, expired: 0, needs_acceptance: false };
    let Some(client) = plan.forgettable().last().map(|original| original.client) else { return Ok(nothing) };
    let operator = &admin.operator;
    let before = operator.review_snapshots(client, Some(Vec::new())).await?;
    let marks =
        before.snapshots.items.iter().map(|it| (&it.record, it.disposition.and_then(|it| it.forgotten().copied())));
    let Some(Steps { client, pin, unpin, expired, forget }) = Steps::of(plan, &expired_among(marks)) else {
        return Ok(nothing);
    };
    require_unused(&before, &forget)?;

    let replacements: BTreeSet<SnapshotId> = plan.pairs().iter().map(|(_, replacement)| replacement.id).collect();
    let acceptance = acceptance(&before, &forget, &replacements);

    let count = forget.len() as u64;
    let expired_count = expired.len() as u64;
    let forget = [expired, forget].concat();
    let steps = [(DispositionAction::Pin, pin), (DispositionAction::Unpin, unpin), (DispositionAction::Forget, forget)];
    for (action, ids) in steps.iter().filter(|(_, ids)| !ids.is_empty()) {
        let seen = operator.review_snapshots(client, None).await?;
        operator.change_dispositions((client, &seen), *action, ids).await?;
    }

    let needs_acceptance = match acceptance {
        Acceptance::Unneeded => false,
        Acceptance::NeedsPreview => true,
        Acceptance::Through(lease) => match operator.accept_imports(client, lease).await {
            Ok(()) => false,
            // A machine's owner may forget its snapshots, and may not change its retention.
            Err(failure) if failure.code == Code::Denied => true,
            Err(failure) => return Err(failure.into()),
        },
    };
    Ok(ForgottenOriginals { count, expired: expired_count, needs_acceptance })
}

/// Refuses to forget a snapshot that is held or being read. The plan knows neither the shares if it was made with a kit,
/// nor the holds that the review has only just measured.
fn require_unused(review: &SnapshotReview, originals: &[SnapshotId]) -> Result<(), CliError> {
    for original in review.snapshots.items.iter().filter(|it| originals.contains(&it.record.id)) {
        let id = original.record.id.short();
        if is_held(original) {
            let release =
                command!("nuthatch snapshot release-holds {} --snapshot {} --yes", original.record.client.short(), id);
            return Err(CliError::invalid(format!("snapshot {id} is held, so no snapshot was forgotten"))
                .hint(format!("If the later backups are right, run {release}, and then this command again.")));
        }
        if Reason::Shared.keeps(original) {
            let end = command!("nuthatch share end");
            return Err(CliError::invalid(format!("snapshot {id} is shared, so no snapshot was forgotten"))
                .hint(format!("End the share on its machine with {end}, and run this command again.")));
        }
        if Reason::Recovering.keeps(original) {
            return Err(CliError::invalid(format!(
                "an unfinished recovery reads snapshot {id}, so no snapshot was forgotten"
            ))
            .hint("Finish the recovery, and run this command again."));
        }
    }
    Ok(())
}

enum Acceptance {
    Unneeded,
    Through(LeaseId),
    /// It would cover earlier imports that nobody has checked, or let a replacement expire whose original would stay.
    NeedsPreview,
}

/// Decides whether retention can apply to the replacements without an admin's preview. They count as imports, and an
/// acceptance covers all imports up to a lease, so no unrelated import may lie before the last replacement.
fn acceptance(review: &SnapshotReview, originals: &[SnapshotId], replacements: &BTreeSet<SnapshotId>) -> Acceptance {
    // These reasons come from measurements, which imports do not get.
    let measured = [Reason::AtRisk, Reason::BeforeExclusion, Reason::HasMissingSource];
    let mut originals = review.snapshots.items.iter().filter(|it| originals.contains(&it.record.id));
    let loses_protection = originals.any(|original| measured.iter().any(|reason| reason.keeps(original)));

    let waiting = review.snapshots.items.iter().filter(|it| Reason::Imported.keeps(it)).map(|it| &it.record);
    let (waiting_replacements, other_imports): (Vec<&SnapshotRecord>, Vec<&SnapshotRecord>) =
        waiting.partition(|record| replacements.contains(&record.id));
    match waiting_replacements.iter().map(|record| record.commit.lease).max() {
        None => Acceptance::Unneeded,
        Some(_) if loses_protection => Acceptance::NeedsPreview,
        Some(through) if other_imports.iter().any(|other| other.commit.lease < through) => Acceptance::NeedsPreview,
        Some(through) => Acceptance::Through(through),
    }
}
