//! The commands that forget, undelete and pin snapshots, and the preview of retention.

mod forget;
#[path = "retention.rs"]
mod preview;

use actors::client::Profile;
use protocol::{
    decided::{Enrollment, Forgotten, ForgottenBy, Mark, MarkAction, SnapshotRecord},
    ids::{ClientId, SnapshotId},
    wire::{ReviewedSnapshot, SnapshotReview},
};
use serde_json::{Value, json};

pub use self::{forget::forget, preview::preview};
use super::{
    args::{DataArgs, ReadArgs, SnapshotMark},
    clients,
    session::{OperatorSession, reader_env},
};
use crate::{
    error::CliError,
    terminal::{human, output::Output},
};

/// Digits of an id that are needed to change a snapshot: fewer could be a slip.
const DIGITS_MIN: usize = 4;

/// The client that was named, or else the one on this machine, or else the only one.
async fn client(session: &OperatorSession, named: Option<&str>, data: &DataArgs) -> Result<Enrollment, CliError> {
    let all = session.operator.clients().await?;
    if let Some(name) = named {
        return Ok(clients::among(&all, name)?.enrollment.clone());
    }
    let local = local_client(data).await;
    let only = all.first().filter(|_| all.len() == 1 && local.is_none());
    let found = all.iter().find(|client| Some(client.enrollment.client) == local).or(only);
    found.map(|client| client.enrollment.clone()).ok_or_else(|| {
        CliError::usage("this machine is not a client of the cluster, so it is not clear whose snapshots are meant")
            .hint("Add --client NAME. `nuthatch client list` shows the names.")
    })
}

async fn local_client(data: &DataArgs) -> Option<ClientId> {
    let real = reader_env(&data.path().ok()?).await.ok()?;
    let profile = Profile::load(&*real.env().disk);
    real.close().await;
    Some(profile.ok()??.client())
}

/// The snapshot whose id starts with these digits.
fn find<'a>(review: &'a SnapshotReview, client: &Enrollment, wanted: &str) -> Result<&'a ReviewedSnapshot, CliError> {
    let (digits, name) = (wanted.to_ascii_lowercase(), &client.name);
    let hint = format!("`nuthatch snapshot retention {}` lists its snapshots.", client.client.short());
    if digits.len() < DIGITS_MIN || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(CliError::usage(format!(
            "{wanted:?} is not a snapshot id: give its first {DIGITS_MIN} digits or more"
        ))
        .hint(hint));
    }
    let mut matching = review.snapshots.items.iter().filter(|it| it.record.id.to_string().starts_with(&digits));
    match (matching.next(), matching.next()) {
        (Some(one), None) => Ok(one),
        (Some(_), Some(_)) => {
            Err(CliError::invalid(format!("more than one snapshot starts with {digits}: give more digits")))
        }
        (None, _) => Err(CliError::not_found(format!("the client {name:?} has no snapshot {wanted:?}")).hint(hint)),
    }
}

/// The state of a forgotten snapshot, for a person.
fn forgotten_text(forgotten: &Forgotten) -> String {
    let how = match forgotten.by {
        ForgottenBy::Policy(_) => "expired",
        ForgottenBy::Admin | ForgottenBy::AdminNow => "forgotten by an admin",
        ForgottenBy::Owner => "forgotten by its owner",
        ForgottenBy::Rebuild => "purged before the rebuild",
    };
    match (forgotten.purged, forgotten.by) {
        (Some(_), _) => format!("{how}; purged at {}", human::time(forgotten.at)),
        (None, ForgottenBy::AdminNow) => format!("{how}; can be undeleted until the next prune"),
        (None, _) => format!("{how}; can be undeleted until {} at least", human::time(forgotten.grace_ends())),
    }
}

/// `snapshot undelete`, `pin` and `unpin`.
pub async fn mark(args: SnapshotMark, action: MarkAction, output: Output) -> Result<(), CliError> {
    let (client, ids) = OperatorSession::with(&args.whose.home, async |session| {
        let client = client(session, args.whose.client.as_deref(), &args.whose.data).await?;
        let review = session.operator.review_snapshots(client.client, None).await?;
        let mut ids: Vec<SnapshotId> = Vec::new();
        for wanted in &args.snapshots {
            let ReviewedSnapshot { record, mark, .. } = find(&review, &client, wanted)?;
            if action == MarkAction::Undelete && mark.is_none() {
                return Err(CliError::invalid(format!("snapshot {} is not forgotten", record.id.short()))
                    .hint("`nuthatch snapshot pin` keeps it from expiring."));
            }
            if action == MarkAction::Unpin && *mark != Some(Mark::Pinned) {
                return Err(CliError::invalid(format!("snapshot {} is not pinned", record.id.short())));
            }
            ids.extend((!ids.contains(&record.id)).then_some(record.id));
        }
        session.operator.mark_snapshots((client.client, &review), action, &ids).await?;
        Ok((client, ids))
    })
    .await?;
    let snapshots: Vec<String> = ids.iter().map(ToString::to_string).collect();
    output.result(json!({ "client": client.client.to_string(), "snapshots": snapshots }), || {
        let what = format!("{} of {:?}", human::counted(ids.len() as u64, "snapshot"), client.name);
        match action {
            MarkAction::Undelete => {
                format!("Undeleted and pinned {what}. `nuthatch snapshot unpin` hands a snapshot back to retention.")
            }
            MarkAction::Unpin => format!("Unpinned {what}. The retention policy applies again."),
            _ => format!("Pinned {what}. A pinned snapshot never expires, and cannot be forgotten."),
        }
    });
    Ok(())
}

/// `snapshot list --forgotten`.
pub async fn list_forgotten(args: ReadArgs, output: Output) -> Result<(), CliError> {
    let session = args.open(output).await?;
    let forgotten = session.reader.forgotten().await.map_err(CliError::from);
    let mut forgotten = session.close(forgotten).await?;
    // The ledger remembers every purged snapshot for ever, and nothing can be done about those.
    forgotten.retain(|(_, details)| details.is_none_or(|it| it.purged.is_none()));
    let object = |(record, details): &(SnapshotRecord, Option<Forgotten>)| {
        json!({
            "id": record.id.to_string(),
            "at_ms": record.at.0,
            "complete": record.commit.complete,
            "bytes_stored": record.commit.bytes_stored,
            "purged": details.is_none(),
            "grace_ends_ms": details.map(|it| it.grace_ends().0),
        })
    };
    output.result(json!({ "snapshots": forgotten.iter().map(object).collect::<Value>() }), || {
        if forgotten.is_empty() {
            return "No snapshot is forgotten.".into();
        }
        let mut rows = vec![["ID", "TIME", "STORED", "STATE"].map(String::from).to_vec()];
        rows.extend(forgotten.iter().map(|(record, details)| {
            let state = details.as_ref().map_or_else(|| "purged; its data may be gone".into(), forgotten_text);
            vec![record.id.short(), human::time(record.at), human::bytes(record.commit.bytes_stored), state]
        }));
        human::columns(&rows, &[2])
    });
    Ok(())
}
