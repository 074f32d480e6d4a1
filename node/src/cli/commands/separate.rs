//! `nuthatch separate`: turns a cloned machine into a client of its own.

use actors_client::{Client, SnapshotReader as _};
use node_host::{host_name, human, text};
use node_session::{
    command,
    error::{CliError, CommandExit},
    keys::new_keys::lock_holder,
    lookup::choose,
    options::{args::DataArgs, value_parsers::label},
    terminal::{json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

/// Make a cloned machine a separate client.
///
/// A cloned machine has the same keys as the original, and so does a data directory that is restored while the original
/// is still in use. Both then act as one client: their snapshots are mixed, and each interrupts the other's backups.
///
/// Run this on one of the two. It gets new keys without a token and stays in the same domain. The other machine keeps
/// the existing client with all snapshots, but this machine can still read those that it made. Without --yes, the
/// command only shows a preview.
///
/// The new client does not inherit a policy or tags that an admin has set for the old one. Do not use this command for
/// a lost recovery kit: `key rotate --new-kit --token-file` keeps the client.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<choose::PreviewJson<SeparateReport>>("\
Example:
  nuthatch separate --name laptop-2 --yes"))]
pub struct SeparateArgs {
    /// The new client's name. Default: the host name.
    #[arg(long, value_parser = label)]
    name: Option<String>,
    /// Separate the machine instead of showing a preview.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Serialize, JsonSchema)]
struct SeparateReport {
    acted: bool,
    name: String,
    was: String,
    was_name: String,
    snapshots: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    client: Option<String>,
}

/// Runs `separate`.
pub async fn run(args: SeparateArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let mut session = args.data.open().await?;
    let done = separate(&mut session.client, &args, output).await;
    session.close(done).await.map(|()| CommandExit::Success)
}

async fn separate(client: &mut Client, args: &SeparateArgs, output: CommandOutput) -> Result<(), CliError> {
    let old = client.current_enrollment().await;
    let old_name = text::escape_controls(&old.name).into_owned();
    let snapshots = client.snapshots().await?;
    let name = args.name.clone().unwrap_or_else(|| another_name(&old.name));
    let own_snapshot_count = snapshots.iter().filter(|snapshot| client.is_own_snapshot(snapshot)).count() as u64;
    let would = [
        format!(
            "make this machine a new client named {}, with new keys and without a token",
            text::escape_controls(&name)
        ),
        format!("leave {old_name} ({}) and all of its snapshots to the other machine", old.client.short()),
        format!("stop following the policy and tags that an admin has set for {old_name} alone"),
        format!("keep read access to the {} that this machine made", human::counted(own_snapshot_count, "snapshot")),
    ];
    let report = SeparateReport {
        acted: args.yes,
        name,
        was: old.client.to_string(),
        was_name: old.name,
        snapshots: own_snapshot_count,
        client: None,
    };
    if !choose::proceed_or_preview(output, args.yes, &would, &report) {
        return Ok(());
    }
    let enrollment = client.separate(&report.name, &lock_holder()).await?;
    let report =
        SeparateReport { name: enrollment.name.clone(), client: Some(enrollment.client.to_string()), ..report };
    output.result(report, || {
        format!(
            "This machine is now the client {} ({}). Its next backup starts a new history and uploads only new data.",
            text::escape_controls(&enrollment.name),
            enrollment.client.short()
        )
    });
    output.note(
        "The new client is not protected until that backup. A running agent starts it now, if the policy has a schedule.",
    );
    output.note(&format!(
        "The policy and tags that an admin has set for {old_name} alone no longer apply, so this machine may back up \
         less. An admin can see them with {}.",
        command!("nuthatch policy get client:{}", old.client.short())
    ));
    output.note(&format!(
        "It has new keys and a new recovery kit. Save the new kit, and keep the old one: {}",
        command!("nuthatch key export").line()
    ));
    output.note(&format!(
        "Both machines still have the old keys, which can read and write as {old_name}. If you do not trust the other \
         machine's owner, ask an admin to revoke {old_name}, and enroll that machine again."
    ));
    Ok(())
}

/// The host name, with a suffix if the old client already has that name.
fn another_name(old: &str) -> String {
    let host = host_name();
    if host == old { format!("{host}-2") } else { host }
}
