//! `snapshot retention`: every snapshot of a client, with the reason why it stays or goes.

use std::collections::BTreeMap;

use protocol::{
    decided::{Forgotten, Mark},
    wire::{ReviewedSnapshot, SnapshotReview},
};
use serde_json::{Value, json};

use super::{client, forgotten_text};
use crate::{
    cli::{args::SnapshotRetention, session::OperatorSession},
    error::CliError,
    terminal::{human, output::Output},
};

/// `snapshot retention`.
pub async fn preview(args: SnapshotRetention, output: Output) -> Result<(), CliError> {
    let mut names = args.words.iter().filter(|word| !word.contains('=')).chain(&args.whose.client);
    let (name, None) = (names.next(), names.next()) else {
        return Err(CliError::usage("name one client, and write each field as FIELD=VALUE"));
    };
    let fields = args.words.iter().filter_map(|word| word.split_once('='));
    let overrides: Vec<_> = fields.map(|(field, value)| (field.replace('-', "_"), value.to_owned())).collect();
    let is_trial = !overrides.is_empty();
    let (client, mut review) = OperatorSession::with(&args.whose.home, async |session| {
        let client = client(session, name.map(String::as_str), &args.whose.data).await?;
        let review = session.operator.review_snapshots(client.client, Some(overrides)).await?;
        Ok((client, review))
    })
    .await?;
    review.snapshots.items.retain(|it| !it.mark.is_some_and(|mark| mark.is_purged()));
    let all = &review.snapshots.items;
    let count = |states: &[&str]| all.iter().filter(|it| states.contains(&state(it))).count() as u64;
    let (kept, expiring) = (count(&["keep"]), count(&["expire", "expired"]));
    let object = json!({
        "client": client.client.to_string(),
        "name": client.name,
        "rules": review.rules,
        "hold": review.hold,
        "kept": kept,
        "expiring": expiring,
        "snapshots": all.iter().map(object).collect::<Value>(),
    });
    output.result(object, || {
        let rules = match (&review.rules[..], is_trial) {
            ([], _) => format!("No retention is set for {:?}, so nothing expires.", client.name),
            (rules, false) => format!("Retention of {:?}: {}", client.name, rules.join(" ")),
            (rules, true) => format!("If the retention of {:?} were: {}", client.name, rules.join(" ")),
        };
        let hold =
            review.hold.as_ref().map(|hold| format!("\nNothing expires at present: {hold}.")).unwrap_or_default();
        let (kept, expiring) = (human::counted(kept, "snapshot"), human::count(expiring));
        format!(
            "{rules}{hold}\n{}\nRetention keeps {kept}, and lets {expiring} expire. This command changed nothing.",
            tables(&review)
        )
    });
    Ok(())
}

fn forgotten(snapshot: &ReviewedSnapshot) -> Option<&Forgotten> {
    snapshot.mark.as_ref().and_then(Mark::forgotten)
}

fn state(snapshot: &ReviewedSnapshot) -> &'static str {
    match (snapshot.keep.as_deref(), forgotten(snapshot)) {
        (Some([]), None) => "expire",
        (Some([]), Some(_)) => "expired",
        (None, Some(_)) => "forgotten",
        (Some(_), _) | (None, None) => "keep",
    }
}

fn object(snapshot: &ReviewedSnapshot) -> Value {
    let record = &snapshot.record;
    json!({
        "id": record.id.to_string(),
        "at_ms": record.at.0,
        "complete": record.commit.complete,
        "bytes_stored": record.commit.bytes_stored,
        "lineage": record.commit.lineage.to_string(),
        "repository": record.repository.to_string(),
        "state": state(snapshot),
        "reasons": snapshot.keep.as_deref().unwrap_or_default(),
        "grace_ends_ms": forgotten(snapshot).map(|it| it.grace_ends().0),
    })
}

/// One table for each set of source paths in each storage, because the rules apply to each by itself.
fn tables(review: &SnapshotReview) -> String {
    let mut lineages: BTreeMap<_, Vec<&ReviewedSnapshot>> = BTreeMap::new();
    for snapshot in &review.snapshots.items {
        lineages.entry((snapshot.record.repository, snapshot.record.commit.lineage)).or_default().push(snapshot);
    }
    let mut lineages: Vec<Vec<&ReviewedSnapshot>> = lineages.into_values().collect();
    lineages.sort_by_key(|snapshots| snapshots.last().map(|last| last.record.at));
    let mut text = String::new();
    for (number, snapshots) in (1..).zip(&lineages) {
        let mut rows = vec![["ID", "TIME", "ADDED", "STATE", "REASON"].map(String::from).to_vec()];
        rows.extend(snapshots.iter().map(|it| row(it)));
        let head =
            if lineages.len() > 1 { format!("Set of paths {number} of {}:\n", lineages.len()) } else { String::new() };
        text += &format!("\n{head}{}", human::columns(&rows, &[2]));
    }
    if lineages.len() > 1 {
        text += "\nThe rules apply to each set of source paths by itself. Snapshots of paths that are no longer backed up do \
                 not age: forget them by hand.\n";
    }
    text
}

fn row(snapshot: &ReviewedSnapshot) -> Vec<String> {
    let record = &snapshot.record;
    let reason = match (snapshot.keep.as_deref().unwrap_or_default(), forgotten(snapshot)) {
        ([], Some(forgotten)) => forgotten_text(forgotten),
        ([], None) if !record.commit.complete => "partial, and a complete snapshot follows it".into(),
        ([], None) => "no rule keeps it".into(),
        (reasons, _) => reasons.join(", "),
    };
    vec![
        record.id.short(),
        human::time(record.at),
        human::bytes(record.commit.bytes_stored),
        state(snapshot).into(),
        reason,
    ]
}
