//! `snapshot forget`.

use std::collections::BTreeSet;

use protocol::{
    decided::{Enrollment, ForgottenBy, Mark, MarkAction, SnapshotRecord},
    ids::SnapshotId,
    wire::{ReviewedSnapshot, SnapshotReview},
};
use serde_json::{Value, json};

use super::{client, find};
use crate::{
    cli::{args::SnapshotForget, session::OperatorSession},
    error::CliError,
    terminal::{human, output::Output},
};

/// Snapshots that the preview lists. The rest are counted.
const LISTED_MAX: usize = 50;

/// The snapshots of one client that are to be forgotten.
struct Choice {
    client: Enrollment,
    review: SnapshotReview,
    chosen: Vec<SnapshotRecord>,
}

/// `snapshot forget`.
pub async fn forget(args: SnapshotForget, output: Output) -> Result<(), CliError> {
    let choices = OperatorSession::with(&args.whose.home, async |session| {
        let clients = match args.all_clients {
            true => session.operator.clients().await?.into_iter().map(|client| client.enrollment).collect(),
            false => vec![client(session, args.whose.client.as_deref(), &args.whose.data).await?],
        };
        let mut choices = Vec::new();
        for client in clients {
            let review = session.operator.review_snapshots(client.client, args.expired.then(Vec::new)).await?;
            let chosen = choose(&args, &client, &review)?;
            choices.push(Choice { client, review, chosen });
        }
        if args.expired && choices.iter().all(|choice| choice.review.rules.is_empty()) {
            return Err(CliError::invalid("no retention is set, so no snapshot has expired").hint(
                "Set one with `nuthatch policy set cluster --preset retention`, or name the snapshots to forget.",
            ));
        }
        let action = if args.now { MarkAction::ForgetNow } else { MarkAction::Forget };
        for Choice { client, review, chosen } in choices.iter().filter(|_| args.yes) {
            let ids: Vec<SnapshotId> = chosen.iter().map(|snapshot| snapshot.id).collect();
            session.operator.mark_snapshots((client.client, review), action, &ids).await?;
        }
        Ok(choices)
    })
    .await?;
    show(&args, &choices, output);
    Ok(())
}

/// The snapshots that the arguments select and whose mark would change, oldest first.
fn choose(
    args: &SnapshotForget,
    client: &Enrollment,
    review: &SnapshotReview,
) -> Result<Vec<SnapshotRecord>, CliError> {
    let all = &review.snapshots.items;
    let mut named = BTreeSet::new();
    for wanted in &args.snapshots {
        let ReviewedSnapshot { record, mark, .. } = find(review, client, wanted)?;
        if *mark == Some(Mark::Pinned) {
            let (id, client) = (record.id.short(), client.client.short());
            return Err(CliError::invalid(format!("snapshot {id} is pinned"))
                .hint(format!("Remove the pin first: nuthatch snapshot unpin --client {client} {id}")));
        }
        named.insert(record.id);
        let same =
            |it: &&SnapshotRecord| (it.repository, it.commit.lineage) == (record.repository, record.commit.lineage);
        let earlier =
            all.iter().rev().map(|it| &it.record).filter(same).filter(|it| it.commit.sequence < record.commit.sequence);
        named.extend(earlier.take_while(|it| record.commit.complete && !it.commit.complete).map(|it| it.id));
    }
    let is_chosen = |it: &&ReviewedSnapshot| {
        let is_named = args.all || named.contains(&it.record.id);
        let is_expired = args.expired && it.keep.as_ref().is_some_and(Vec::is_empty);
        match it.mark {
            None => is_named || is_expired,
            Some(Mark::Forgotten(known)) if known.purged.is_none() && known.by != ForgottenBy::AdminNow => {
                match args.now {
                    true => is_named || is_expired || args.forgotten,
                    // A change of the policy would bring an expired snapshot back.
                    false => is_named && matches!(known.by, ForgottenBy::Policy(_)),
                }
            }
            Some(_) => false,
        }
    };
    Ok(all.iter().filter(is_chosen).map(|it| it.record.clone()).collect())
}

/// The consequences that a person may not expect.
fn warnings(args: &SnapshotForget, Choice { client, review, chosen }: &Choice) -> Vec<String> {
    let (name, all, mut warnings) = (&client.name, &review.snapshots.items, Vec::new());
    warnings.extend(review.hold.iter().map(|hold| format!("Nothing of {name:?} expires at present: {hold}.")));
    let pinned = all.iter().filter(|it| it.mark == Some(Mark::Pinned)).count() as u64;
    if args.all && pinned > 0 {
        warnings.push(format!("{name:?} keeps {}.", human::counted(pinned, "pinned snapshot")));
    }
    let ids: BTreeSet<SnapshotId> = chosen.iter().map(|snapshot| snapshot.id).collect();
    if ids.is_empty() {
        return warnings;
    }
    let mut visible = all.iter().filter(|it| it.mark.is_none_or(|mark| mark == Mark::Pinned));
    if !visible.any(|it| it.record.commit.complete && !ids.contains(&it.record.id)) {
        warnings.push(format!("No complete snapshot of {name:?} is left after this."));
    }
    if review.shares > 0 && !args.expired {
        let shares = human::counted(review.shares, "open share");
        warnings.push(format!("{name:?} has {shares}. A share of a forgotten snapshot stops working after the prune."));
    }
    if review.shares > 0 && args.expired {
        warnings.push(format!(
            "{name:?} has open shares. One that version 0.1.0 made does not keep its snapshot from this command."
        ));
    }
    if !review.separated.is_empty() {
        warnings.push(format!(
            "These machines separated from {name:?} and still read its earlier snapshots: {:?}.",
            review.separated
        ));
    }
    warnings
}

fn show(args: &SnapshotForget, choices: &[Choice], output: Output) {
    let all = || choices.iter().flat_map(|choice| choice.chosen.iter().map(move |snapshot| (&choice.client, snapshot)));
    let (count, warnings): (_, Vec<String>) =
        (all().count(), choices.iter().flat_map(|it| warnings(args, it)).collect());
    let object = |(client, snapshot): (&Enrollment, &SnapshotRecord)| {
        json!({
            "id": snapshot.id.to_string(),
            "client": client.client.to_string(),
            "client_name": client.name,
            "at_ms": snapshot.at.0,
            "complete": snapshot.commit.complete,
            "bytes_stored": snapshot.commit.bytes_stored,
        })
    };
    let snapshots: Value = all().map(object).collect();
    output.result(json!({ "acted": args.yes, "now": args.now, "warnings": warnings, "snapshots": snapshots }), || {
        let warnings: String = warnings.iter().map(|warning| format!("Warning: {warning}\n")).collect();
        if count == 0 {
            return format!("{warnings}There is nothing left to forget.");
        }
        let mut rows = vec![["ID", "TIME", "ADDED", "CLIENT"].map(String::from).to_vec()];
        rows.extend(all().take(LISTED_MAX).map(|(client, it)| {
            let name = if it.commit.complete { client.name.clone() } else { format!("{} (partial)", client.name) };
            vec![it.id.short(), human::time(it.at), human::bytes(it.commit.bytes_stored), name]
        }));
        let more = if count > LISTED_MAX { format!("and {} more\n", count - LISTED_MAX) } else { String::new() };
        let counted = human::counted(count as u64, "snapshot");
        let end = match (args.yes, args.now) {
            (false, false) => format!("This would forget {counted}. Nothing was changed. Add --yes to do it."),
            (false, true) => format!("This would forget {counted}, without the seven days to undelete. Nothing was changed. Add --yes to do it."),
            (true, false) => format!("Forgot {counted}. `nuthatch snapshot undelete` works for seven days; after that, `nuthatch storage prune` frees the space."),
            (true, true) => format!("Forgot {counted}. `nuthatch storage prune --now` frees the space."),
        };
        let secret = "\nForgetting alone does not erase a secret: see \"Erasing a secret\" in docs/retention.md.";
        format!("{}{more}\n{warnings}{end}{}", human::columns(&rows, &[2]), if args.snapshots.is_empty() { "" } else { secret })
    });
}
