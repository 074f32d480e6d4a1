//! The `snapshot erase` command.

use node_admin::{
    client::dispositions::find_snapshot,
    erase::{ErasureOptions, ErasurePlan, RewriteOriginals, UnerasedLocation},
};
use node_host::text::escape_controls;
use node_session::{
    error::{CliError, CommandExit, ErrorCode},
    lookup::choose::{self, PreviewJson},
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    limits,
    replicated::Enrollment,
    time::UnixMillis,
    wire::{ReviewedSnapshot, SnapshotReview},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::review::{SnapshotOwnerArgs, client_status};

/// Delete the originals of a rewrite from the storage and its copies.
///
/// `nuthatch snapshot rewrite` prints this command. It lets each replacement take its original's place, sends the
/// replacements to every copy, and waits seven days. Then it prunes, and empties the trash of each location, which makes
/// all earlier prunes final too. Without --yes, it only shows these steps. Run it on the storage's machine with an admin's
/// key, and run it again to continue. The exit code is 3 while a location may still have the data.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<SnapshotEraseReport>>("\
Example:
  nuthatch snapshot erase --client laptop 0134c11c=9bc9556a --now --yes"))]
pub struct SnapshotEraseArgs {
    /// The originals, each as ORIGINAL=REPLACEMENT with id prefixes. An id alone is forgotten without a replacement.
    #[arg(value_name = "SNAPSHOT", required = true)]
    snapshots: Vec<String>,
    #[command(flatten)]
    options: ErasureOptions,
    /// Take the steps instead of showing a preview.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    whose: SnapshotOwnerArgs,
}

#[derive(Serialize, JsonSchema)]
struct SnapshotEraseReport {
    acted: bool,
    client: String,
    /// Whether no location has the data any more.
    erased: bool,
    remains: Vec<UnerasedLocation>,
}

/// Runs `snapshot erase`.
pub async fn run(args: SnapshotEraseArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    OperatorSession::with(&args.whose.home, async |session| Box::pin(erase(session, &args, output)).await).await
}

async fn erase(
    session: &OperatorSession,
    args: &SnapshotEraseArgs,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let client = client_status(session, args.whose.client.as_deref(), &args.whose.data).await?;
    let review = session.operator.review_snapshots(client.enrollment.client, None).await?;
    let originals = resolve_originals(&args.snapshots, &client.enrollment, &review, session.env().clock.now(), output)?;
    let erasure = ErasurePlan::plan(session, &client, &originals, &args.options, output).await?;

    let mut report =
        SnapshotEraseReport { acted: true, client: originals.client.to_string(), erased: false, remains: Vec::new() };
    if !choose::proceed_or_preview(output, args.yes, &erasure.describe_steps()?, &report) {
        return Ok(CommandExit::Success);
    }
    report.remains = erasure.run(args.whose.home.path()?).await?;
    report.erased = report.remains.is_empty();
    output.result_with_advice(&report, || result_text(&report, &erasure.location_names()));
    Ok(if report.erased { CommandExit::Success } else { CommandExit::FileErrors })
}

/// Finds the snapshots that the arguments name.
fn resolve_originals(
    words: &[String],
    client: &Enrollment,
    review: &SnapshotReview,
    now: UnixMillis,
    output: CommandOutput,
) -> Result<RewriteOriginals, CliError> {
    let is_purged_long_ago = |snapshot: &ReviewedSnapshot| {
        let forgotten = snapshot.disposition.and_then(|disposition| disposition.forgotten().copied());
        forgotten
            .is_some_and(|details| details.purged.is_some() && details.at.plus_secs(limits::DROP_PURGED_SECS) < now)
    };
    let mut originals = RewriteOriginals { client: client.client, pairs: Vec::new(), unreplaced: Vec::new() };
    let mut may_have_dropped = false;
    let mut unknown = Vec::new();
    for word in words {
        let (original, replacement) = word.split_once('=').map_or((&**word, None), |(one, other)| (one, Some(other)));
        let original = match find_snapshot(review, client, original) {
            Err(error) if error.code == ErrorCode::NotFound => {
                unknown.push(error);
                continue;
            }
            found => found?,
        };
        may_have_dropped |= is_purged_long_ago(original);
        match replacement {
            Some(replacement) => {
                originals.pairs.push((original.record.id, find_snapshot(review, client, replacement)?.record.id))
            }
            None => originals.unreplaced.push(original.record.id),
        }
    }

    // A disk may return weeks after the purge, when some of the records are dropped.
    for error in unknown {
        if !may_have_dropped {
            return Err(error);
        }
        output.note(&format!(
            "Note: {} any more, so it is taken as purged.",
            escape_controls(&error.message).replacen("the", "The", 1)
        ));
    }
    if originals.ids().len() < originals.pairs.len() + originals.unreplaced.len() {
        return Err(CliError::usage("a snapshot is named twice").hint("Name each original once."));
    }
    Ok(originals)
}

fn result_text(report: &SnapshotEraseReport, locations: &[String]) -> String {
    let remains = &report.remains;
    let quoted = |names: Vec<&String>| names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(", ");
    let mut lines = Vec::new();
    let erased: Vec<&String> =
        locations.iter().filter(|name| remains.iter().all(|remainder| remainder.location != **name)).collect();
    if !erased.is_empty() {
        lines.push(format!("The data is erased from {}.", quoted(erased)));
    }
    for alike in remains.chunk_by(|one, next| one.reason == next.reason) {
        let names = quoted(alike.iter().map(|remainder| &remainder.location).collect());
        lines.push(format!("Not yet erased from {names}: {}", escape_controls(&alike[0].reason)));
    }
    lines.push(
        "The machine's caches keep file names and the smallest files until you delete them. See docs/safety/erasing.md."
            .into(),
    );
    lines.join("\n")
}
