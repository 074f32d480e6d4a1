//! `storage copy promote`, which makes a copy the primary.

use std::path::Path;

use control::copies::{CopyContents, Restorability};
use node_host::human;
use node_session::{
    command,
    error::{CliError, ErrorCode},
    lookup::choose::{self, PreviewJson},
    options::args::HomeArgs,
    session::OperatorSession,
    storage::is_reachable,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    record::{Location, Storage},
    replicated::{CopyRequest, LocationState},
    time::UnixMillis,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{local_disk::LocalCopyDisk, run::follow_round};
use crate::erase::{erased_files_warning, relisting_notes};

/// The most snapshots that the text names. JSON has all of them.
const NAMED_MAX: usize = 10;

/// Make a copy the primary, and the primary a copy.
///
/// Use this to move to another provider, or when the primary is lost. If the primary can be read, the copy is brought
/// up to date first. Machines switch by themselves, and running backups restart; only a backup of a stream fails.
///
/// If the primary is lost, the snapshots that the copy lacks stay damaged until it returns or you forget them. Without
/// --yes, this only shows what would happen.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<CopyPromoteReport>>("\
Example:
  nuthatch storage copy promote b2 --yes"))]
pub struct CopyPromoteArgs {
    /// The name of the copy.
    name: String,
    /// Promote the copy instead of showing a preview.
    #[arg(long)]
    yes: bool,
    /// Skip the round and the checks, and promote the copy as it is.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct CopyPromoteReport {
    acted: bool,
    name: String,
    url: String,
    old_primary: String,
    not_copied: Vec<UncopiedSnapshotJson>,
    /// The originals that are listed again, because the copy lacks their replacements, and the expired snapshots that
    /// are listed again and are older than a rewrite.
    unerased: Vec<String>,
}

/// A snapshot that the copy cannot restore.
#[derive(Serialize, JsonSchema)]
struct UncopiedSnapshotJson {
    client: String,
    snapshot: String,
    at_ms: u64,
    /// Whether it lacks data in the copy. Otherwise it is newer than the last round.
    incomplete: bool,
}

pub async fn run(args: CopyPromoteArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| promote(session, &args, output).await).await
}

async fn promote(session: &OperatorSession, args: &CopyPromoteArgs, output: CommandOutput) -> Result<(), CliError> {
    let name = &args.name;
    let (storage, copy) = super::fetch_location(session, name).await?;
    let primary = storage.primary();
    let url = copy.storage.url();
    if copy.slot == primary.slot {
        return Err(CliError::invalid(format!("{name:?} is the primary already")));
    }
    let state = session.operator.location_state(storage.repository, copy.slot).await?;
    let runs_round = !args.force && is_reachable(session, &storage).await?;
    if !args.force {
        check_promotable(&storage, &copy, runs_round || state.round.is_some())?;
    }

    let old_primary = &primary.storage.name;
    let mut not_copied = uncopied_snapshots(session, &storage, &state).await?;
    let mut unerased = Vec::new();
    let mut expired = 0;
    let mut relistings = Vec::new();
    if !runs_round {
        relistings = session.operator.plan_relisting(storage.repository, std::slice::from_ref(&copy)).await?;
    }
    for plan in &relistings {
        expired += plan.expired.len() as u64;
        for (original, replacement) in &plan.rewritten {
            let replacement = replacement.to_string();
            not_copied.retain(|snapshot| snapshot.snapshot != replacement);
            unerased.push(original.clone());
        }
    }
    let possibly_unerased: Vec<_> = relistings.iter().flat_map(|plan| &plan.possibly_unerased).collect();
    let mut would = describe_steps(&not_copied, runs_round, &url, old_primary);
    if !unerased.is_empty() {
        let originals = human::counted(unerased.len() as u64, "snapshot");
        would.push(format!(
            "list {originals} with erased files again, in place of the replacements that the copy lacks"
        ));
    }
    if expired > 0 {
        let snapshots = human::counted(expired, "expired snapshot");
        let remark = if possibly_unerased.is_empty() { "" } else { ", possibly with erased files" };
        would.push(format!("list and pin {snapshots}, which the copy still has{remark}"));
    }
    warn_of_drawbacks(name, &copy, output);
    let mut report = CopyPromoteReport {
        acted: true,
        name: name.clone(),
        url: url.clone(),
        old_primary: old_primary.clone(),
        not_copied,
        unerased: unerased.iter().chain(possibly_unerased).map(|snapshot| snapshot.id.to_string()).collect(),
    };
    if !choose::proceed_or_preview(output, args.yes, &would, &report) {
        return Ok(());
    }

    if runs_round {
        bring_up_to_date(session, args, &copy, output).await?;
        report.not_copied.clear();
    }
    session.operator.promote_copy(storage.repository, copy.slot).await?;

    output.result_with_advice(&report, || {
        let remove = command!("nuthatch storage copy remove {} --yes", old_primary).line();
        let next = if runs_round {
            format!("{} && {remove}", command!("nuthatch storage copy run {}", old_primary).line())
        } else {
            remove
        };
        format!(
            "{name:?} is now the primary, at {url}, and {old_primary:?} is a copy.\n\
             To stop using {old_primary:?}: {next}"
        )
    });
    if !report.not_copied.is_empty() {
        output.note(&missing_snapshots_warning(&report.not_copied, &storage, &copy));
    }
    if !unerased.is_empty() {
        output.note(&format!("Warning: {}", erased_files_warning(&unerased)));
    }
    for note in relisting_notes(&relistings) {
        output.note(&note);
    }
    output.note(super::outdated_sheets_note(session));
    Ok(())
}

fn describe_steps(not_copied: &[UncopiedSnapshotJson], runs_round: bool, url: &str, old_primary: &str) -> Vec<String> {
    let mut would = Vec::new();
    if !not_copied.is_empty() {
        let verb = if !runs_round {
            "go on without"
        } else if not_copied.iter().any(|snapshot| snapshot.incomplete) {
            "first copy what the primary still has of"
        } else {
            "first copy"
        };
        would.push(format!("{verb} {}", describe_snapshots(not_copied)));
    }
    would.push(format!("make all machines store their backups at {url}"));
    would.push(format!("keep {old_primary:?} as a copy"));
    would
}

/// Warns of the properties that make a copy a poor primary.
fn warn_of_drawbacks(name: &str, copy: &Location, output: CommandOutput) {
    if copy.settings.has_write_cache() {
        output.note(&format!("Warning: {}", super::write_cache_warning(name)));
    }
    if copy.settings.remote.is_some() {
        output.note("Warning: This is a remote. All backups pass through the server that mounts it, and need its storage to run.");
    } else if copy.settings.is_removable {
        output.note("Warning: This is a disk. Backups work only while it is mounted and its storage is running.");
    }
}

async fn bring_up_to_date(
    session: &OperatorSession,
    args: &CopyPromoteArgs,
    copy: &Location,
    output: CommandOutput,
) -> Result<(), CliError> {
    let Err(error) = follow_round(session, copy, CopyRequest::default(), output).await else { return Ok(()) };
    let advice = if copy.settings.is_removable && error.code == ErrorCode::Retry {
        let disk = LocalCopyDisk::find(session, &args.home.path()?, copy).await?;
        serve_advice(disk.config())
    } else {
        "Fix the cause, or add --force to promote it as it is.".into()
    };
    Err(error.hint(format!("Nothing was promoted. {advice}")))
}

fn missing_snapshots_warning(not_copied: &[UncopiedSnapshotJson], storage: &Storage, new_primary: &Location) -> String {
    let others = storage.locations().into_iter().filter(|location| location.slot != new_primary.slot);
    let rescue = control::damage::Rescue::Copies(others.map(|location| location.storage.name).collect());
    format!(
        "Warning: The new primary may lack {}. {rescue} Otherwise back up again, and give those snapshots up with {}.",
        describe_snapshots(not_copied),
        command!("nuthatch snapshot forget --now")
    )
}

/// The advice for a disk whose round has failed. It omits --force, because an unserved primary stops all backups.
fn serve_advice(config: Option<&Path>) -> String {
    let start = match config {
        Some(config) => format!("with {}", command!("nuthatch node run --config {}", config.display())),
        None => "on the machine that has the disk".into(),
    };
    format!(
        "The disk must be mounted and its node must run, now and for every later backup. If the node is not running, \
         start it {start}. Then run this command again."
    )
}

/// Refuses a copy that is incomplete, or that other machines cannot reach.
fn check_promotable(storage: &Storage, copy: &Location, will_be_complete: bool) -> Result<(), CliError> {
    let is_local = actors_operator::is_local_endpoint;
    let problem = if !will_be_complete {
        "has never finished a round, and the primary cannot be read"
    } else if is_local(&copy.storage.endpoint) && !is_local(&storage.endpoint) {
        "has a loopback address, which other machines cannot reach"
    } else {
        return Ok(());
    };
    Err(CliError::invalid(format!("the copy {:?} {problem}", copy.storage.name))
        .hint("To promote it all the same, add --force."))
}

/// The snapshots in this storage that the copy with this state cannot restore.
async fn uncopied_snapshots(
    session: &OperatorSession,
    storage: &Storage,
    state: &LocationState,
) -> Result<Vec<UncopiedSnapshotJson>, CliError> {
    let holdings = CopyContents::of(state);
    let mut uncopied = Vec::new();
    for client in session.operator.clients().await? {
        let snapshots = session.operator.snapshots(client.enrollment.client).await?;
        for snapshot in snapshots.iter().filter(|snapshot| snapshot.repository == storage.repository) {
            let restorable = holdings.restorability(snapshot, snapshot.at);
            if restorable != Restorability::Yes {
                uncopied.push(UncopiedSnapshotJson {
                    client: client.enrollment.name.clone(),
                    snapshot: snapshot.id.to_string(),
                    at_ms: snapshot.taken_at().0,
                    incomplete: restorable != Restorability::NotCopied,
                });
            }
        }
    }
    Ok(uncopied)
}

fn describe_snapshots(snapshots: &[UncopiedSnapshotJson]) -> String {
    let name = |snapshot: &UncopiedSnapshotJson| {
        let remark = if snapshot.incomplete { " (incomplete in the copy)" } else { "" };
        format!(
            "{:.8} of {:?} from {}{remark}",
            snapshot.snapshot,
            snapshot.client,
            human::time(UnixMillis(snapshot.at_ms))
        )
    };
    let mut named: Vec<String> = snapshots.iter().take(NAMED_MAX).map(name).collect();
    if snapshots.len() > NAMED_MAX {
        named.push("and more".to_owned());
    }
    format!("{}: {}", human::counted(snapshots.len() as u64, "snapshot"), named.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_for_a_disk_names_its_node_and_does_not_offer_force() {
        let advice = serve_advice(Some(Path::new("/etc/copy-9301.toml")));
        assert!(advice.contains("`nuthatch node run --config /etc/copy-9301.toml`"), "{advice}");
        assert!(!advice.contains("--force"), "{advice}");
    }

    #[test]
    fn an_incomplete_or_unreachable_copy_needs_force() {
        let at = |endpoint: &str| Storage { endpoint: endpoint.into(), ..crate::testing::storage("main") };
        for (primary, copy, will_be_complete, is_accepted) in [
            ("https://a.test", "https://b.test", true, true),
            ("https://a.test", "https://b.test", false, false),
            ("https://a.test", "https://127.0.0.1:9301", true, false),
            ("https://localhost:9300", "https://127.0.0.1:9301", true, true),
        ] {
            let checked = check_promotable(&at(primary), &at(copy).primary(), will_be_complete);
            assert_eq!(checked.is_ok(), is_accepted, "{primary} {copy} {will_be_complete}");
        }
    }
}
