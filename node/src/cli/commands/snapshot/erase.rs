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

#[cfg(test)]
mod tests {
    use protocol::{
        format::kit::KitKeys,
        ids::{ClientId, DomainId, EncryptionKey, LeaseId, PublicKey, TokenId},
        replicated::{ClientKeys, Disposition, Forgotten, ForgottenBy},
    };

    use super::*;
    use crate::cli::commands::testing::{id, review};

    /// The first time at which the records of a snapshot that was forgotten at 0 may be dropped.
    const LATE: UnixMillis = UnixMillis(limits::DROP_PURGED_SECS * 1000 + 1);

    fn enrollment() -> Enrollment {
        let key = PublicKey([1; 32]);
        Enrollment {
            client: ClientId([1; 16]),
            keys: ClientKeys { tls: key, commit: key, sealing: EncryptionKey([1; 32]) },
            kit: KitKeys { opening: EncryptionKey([1; 32]), signing: key },
            certificate_number: 1,
            name: "laptop".into(),
            token: TokenId([1; 32]),
            domain: DomainId([1; 16]),
            tags: Vec::new(),
            at: UnixMillis(0),
            former: None,
            more: Default::default(),
        }
    }

    /// Snapshot 1 is purged, 2 is forgotten, and 3 to 5 are listed.
    fn resolve(line: &str, now: UnixMillis) -> Result<RewriteOriginals, ErrorCode> {
        let forgotten =
            |purged| Some(Disposition::Forgotten(Forgotten { at: UnixMillis(0), by: ForgottenBy::Admin, purged }));
        let snapshots =
            review(&[forgotten(Some(LeaseId { incarnation: 1, index: 9 })), forgotten(None), None, None, None]);
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        resolve_originals(&words, &enrollment(), &snapshots, now, CommandOutput::new(false)).map_err(|error| error.code)
    }

    #[test]
    fn every_original_is_resolved_with_its_own_replacement() {
        let originals = resolve("0101=0404 0202 0303=0505", LATE).unwrap();
        assert_eq!(originals.pairs, [(id(1), id(4)), (id(3), id(5))]);
        assert_eq!(originals.unreplaced, [id(2)]);
        for twice in ["0303 0303", "0303=0404 0303=0505", "0202 0303=0404 030303"] {
            assert!(resolve(twice, LATE).is_err(), "{twice}");
        }
    }

    #[test]
    fn an_unknown_original_counts_as_purged_only_beside_one_that_was_purged_long_ago() {
        for line in ["0101 0303 ffff", "ffff=0404 0303 0101"] {
            assert_eq!(resolve(line, LATE).unwrap().ids(), [id(1), id(3)].into(), "{line}");
        }
        for (line, now) in [
            ("ffff", LATE),
            ("0303 ffff", LATE),
            ("0202 ffff", LATE),
            ("0101 ffff", UnixMillis(LATE.0 - 1)),
            ("0101 0303=ffff", LATE),
        ] {
            assert_eq!(resolve(line, now).unwrap_err(), ErrorCode::NotFound, "{line}");
        }
        assert!(resolve("0101 not-an-id", LATE).is_err());
    }
}
