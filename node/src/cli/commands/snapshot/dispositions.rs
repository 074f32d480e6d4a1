//! The `snapshot undelete`, `snapshot pin` and `snapshot unpin` commands.

use node_host::human;
use node_session::{
    error::{CliError, Exit},
    selection::purged,
    session::OperatorSession,
    terminal::{json_help, output::Output},
};
use protocol::{
    ids::SnapshotId,
    replicated::{Disposition, DispositionAction},
    wire::ReviewedSnapshot,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::review::{ClientArgs, client, find};

/// The arguments of all three commands. Their help text is on the variants of `snapshot::Command`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The snapshots, each by an id prefix.
    #[arg(value_name = "SNAPSHOT", required = true)]
    snapshots: Vec<String>,
    #[command(flatten)]
    whose: ClientArgs,
}

#[derive(Serialize, JsonSchema)]
struct Report {
    client: String,
    snapshots: Vec<String>,
}

/// The example and the JSON keys in the help of the subcommand with this name.
pub fn help(name: &str) -> String {
    json_help::with_keys::<Report>(&format!("Example:\n  nuthatch snapshot {name} --client laptop 3fa9"))
}

/// Runs `snapshot undelete`, `pin` or `unpin`.
pub async fn run(args: Args, action: DispositionAction, output: Output) -> Result<Exit, CliError> {
    let (client, ids) = OperatorSession::with(&args.whose.home, async |session| {
        let client = client(session, args.whose.client.as_deref(), &args.whose.data).await?;
        let review = session.operator.review_snapshots(client.client, None).await?;
        let mut ids: Vec<SnapshotId> = Vec::new();
        for wanted in &args.snapshots {
            let ReviewedSnapshot { record, disposition, .. } = find(&review, &client, wanted)?;
            if action == DispositionAction::Undelete && disposition.is_none() {
                return Err(CliError::invalid(format!("snapshot {} is not forgotten", record.id.short()))
                    .hint("`nuthatch snapshot pin` keeps it from expiring."));
            }
            if action == DispositionAction::Unpin && *disposition != Some(Disposition::Pinned) {
                return Err(CliError::invalid(format!("snapshot {} is not pinned", record.id.short())));
            }
            let purge = disposition.and_then(|it| it.forgotten().copied()).filter(|it| it.purged.is_some());
            if let Some(purge) = purge {
                return Err(purged::refusal(session, record, purge.at).await);
            }
            ids.extend((!ids.contains(&record.id)).then_some(record.id));
        }
        session.operator.change_dispositions((client.client, &review), action, &ids).await?;
        Ok((client, ids))
    })
    .await?;
    let snapshots: Vec<String> = ids.iter().map(ToString::to_string).collect();
    output.result_with_advice(Report { client: client.client.to_string(), snapshots }, || {
        let what = format!("{} of {:?}", human::counted(ids.len() as u64, "snapshot"), client.name);
        match action {
            DispositionAction::Undelete => {
                format!("Undeleted and pinned {what}. `nuthatch snapshot unpin` hands a snapshot back to retention.")
            }
            DispositionAction::Unpin => format!("Unpinned {what}. The retention policy applies again."),
            _ => format!("Pinned {what}. A pinned snapshot never expires, and cannot be forgotten."),
        }
    });
    Ok(Exit::Success)
}
