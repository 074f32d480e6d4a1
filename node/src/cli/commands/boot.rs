//! The `boot` command.

use control::snapshots::SnapshotAddress;
use env::guests::{BootOutcome, StoredGuest};
use node_host::{guests::ThrowawayGuest, human, text::escape_controls};
use node_session::{
    error::{CliError, CommandExit},
    reader::{ReadArgs, ReaderSession},
    terminal::{input, json_help, output::CommandOutput, signals::StopSignals},
};
use protocol::{format::guest, replicated::SnapshotRecord};
use schemars::JsonSchema;
use serde::Serialize;

/// Start a throwaway copy of a virtual machine from its backup.
///
/// The copy has no network and no device of the host, so it can run beside its original. Its disks are downloaded as it
/// reads them, and what it writes is discarded at the end.
///
/// On a terminal, the copy runs until Ctrl-C or until it shuts down. In a script, or with --test, the command ends as
/// soon as the guest's agent answers. The exit code is then 1 if the agent does not answer within 10 minutes.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<BootReport>("\
Examples:
  nuthatch boot web
  nuthatch boot web --at 7d
  nuthatch boot web --snapshot 3fa9 --test"))]
pub struct BootArgs {
    /// The name of the guest.
    #[arg(value_name = "NAME")]
    name: String,
    /// The snapshot: an id prefix, `latest` or `latest~N`.
    #[arg(long, value_name = "SNAPSHOT", default_value = "latest")]
    snapshot: String,
    /// Stop the copy as soon as its agent answers, also on a terminal.
    #[arg(long)]
    test: bool,
    /// Keep the copy running until a signal, also in a script.
    #[arg(long, conflicts_with = "test")]
    keep: bool,
    #[command(flatten)]
    read: ReadArgs,
}

#[derive(Serialize, JsonSchema)]
struct BootReport {
    guest: String,
    snapshot: String,
    seconds: Option<f64>,
}

/// Runs `boot`.
pub async fn run(args: BootArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let name = args.name.trim_start_matches('/');
    let name = name.strip_prefix(guest::PREFIX).unwrap_or(name);
    if name.is_empty() || name.contains('/') {
        return Err(CliError::usage("give the name of a guest, as `virsh list` shows it"));
    }
    let session = Box::pin(args.read.open(output)).await?;
    let done = Box::pin(boot(&session, &args, name, output)).await;
    session.close(done).await
}

/// Selects the snapshot that has a guest, and opens the guest.
pub(super) async fn open_guest(
    session: &ReaderSession,
    snapshot: control::snapshots::SnapshotRef,
    name: &str,
    output: CommandOutput,
) -> Result<(SnapshotRecord, StoredGuest), CliError> {
    let address = SnapshotAddress { snapshot, path: Some(guest::directory(name)) };
    let record = session.resolve_to_restore(&address, &[]).await?.snapshot().clone();
    output.status(&format!("Snapshot {} from {}", record.id.short(), human::time(record.taken_at())));
    let view = session.catalog.view(&record).await?;
    let snapshot = view.open_snapshot(record.commit.object).await?;
    let guest = actors_client::snapshots::open_guest(&view, &snapshot, name).await?;
    if let Some(time) = guest.kept_from {
        output.note(&format!(
            "Warning: that backup could not read the guest, so its disks are from {}.",
            human::time(time)
        ));
    }
    Ok((record, guest))
}

async fn boot(
    session: &ReaderSession,
    args: &BootArgs,
    name: &str,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let (record, guest) = Box::pin(open_guest(session, args.snapshot.as_str().into(), name, output)).await?;
    let is_kept = args.keep || !args.test && input::can_ask(output);
    let mut signals = StopSignals::listen()?;
    let interrupted = || CliError::cancelled("the copy was stopped before it had booted");
    let started = signals.run_until_signal(Box::pin(ThrowawayGuest::start(guest))).await.ok_or_else(interrupted)?;
    let copy = started.map_err(|error| CliError::invalid(format!("the guest was not started: {error}")))?;
    let shown_name = escape_controls(name);
    if is_kept {
        output.note_verbatim(&format!(
            "A copy of {shown_name} is running without a network. Press Ctrl-C to discard it.\n  Console: virsh -c {uri} \
             console {copy}\n  Screen:  virt-viewer -c {uri} --attach {copy}",
            uri = node_host::text::shell_word(&copy.uri),
            copy = copy.name
        ));
    }

    let mut outcome = None;
    let watch = async {
        if copy.may_have_agent {
            outcome = Some(copy.wait_for_agent().await);
        }
        if is_kept {
            if let Some(BootOutcome::Booted(time)) = &outcome {
                output.status(&format!("Its agent answered after {}.", human::seconds(time.as_secs_f64())));
            }
            copy.until_stopped().await;
        }
    };
    let was_interrupted = signals.run_until_signal(Box::pin(watch)).await.is_none();
    let read_failure = copy.read_failure().map(String::from);
    copy.stop().await;

    let seconds = match (outcome, read_failure) {
        (_, Some(failure)) => return Err(CliError::corrupt(format!("the guest's backup cannot be read: {failure}"))),
        (Some(BootOutcome::Booted(time)), _) => Some(time.as_secs_f64()),
        (Some(BootOutcome::Failed(reason) | BootOutcome::NotStarted(reason)), _) => {
            return Err(CliError::invalid(format!("{shown_name} was not seen to boot: {reason}"))
                .hint("To watch its console, add --keep."));
        }
        (None, _) if is_kept => None,
        (None, _) if was_interrupted => return Err(interrupted()),
        (None, _) => {
            return Err(CliError::invalid(format!("{shown_name} has no guest agent that could report its start"))
                .hint("To watch its console, add --keep."));
        }
    };
    output.result(BootReport { guest: name.into(), snapshot: record.id.to_string(), seconds }, || match seconds {
        Some(seconds) => format!("{shown_name} booted in {}. The copy is discarded.", human::seconds(seconds)),
        None => "The copy is discarded.".into(),
    });
    Ok(CommandExit::Success)
}
