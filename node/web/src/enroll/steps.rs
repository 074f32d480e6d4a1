//! The actions behind the enrollment pages.
//!
//! Each change runs the ordinary command in a child process, which completes even if the browser goes away.

use std::{io, path::Path, process::Stdio};

use actors_client::{ClientProfile, is_scheduled};
use node_session::{
    error::{CliError, ErrorCode},
    keys::kit::{self, KitSheet},
    session::{ClientSession, client_env},
    terminal::output::CommandOutput,
};
use serde::Deserialize;
use tokio::{io::AsyncWriteExt as _, process::Command};

/// The state of an enrolled machine.
pub(crate) struct EnrolledMachine {
    pub(super) name: String,
    pub(super) is_agent_running: bool,
    /// Whether it uses a family's recovery key, whose words replace those of its kit.
    pub(super) has_recovery_key: bool,
    /// The recovery kit as HTML, until a copy of it has been checked.
    pub(crate) kit: Option<String>,
}

/// Returns `None` if the machine has not completed an enrollment.
pub(crate) async fn load_enrolled(data_dir: &Path) -> Result<Option<EnrolledMachine>, CliError> {
    if !data_dir.join(::env::client_files::KEYS).exists() {
        return Ok(None);
    }
    let real_env = client_env(data_dir).await?;
    // A refused token leaves keys without an enrollment. If they are damaged instead, `enroll` says so.
    if ClientProfile::load_enrolled(&*real_env.env().disk).is_err() {
        real_env.close().await;
        return Ok(None);
    }
    let mut session = ClientSession::of(real_env)?;
    let kit = if session.client.profile().current_keys().is_kit_confirmed() {
        Ok(None)
    } else {
        let sheet = KitSheet::of(&mut session.client, None, CommandOutput::new(true)).await;
        sheet.and_then(|sheet| kit::page_body(&sheet)).map(Some)
    };
    let consent = session.client.profile().consent;
    let mut has_recovery_key = false;
    if consent != Default::default() {
        session.client.link().limit_retry_budget(kit::ORCHESTRATOR_TIMEOUT);
        // Without an answer, the page shows the kit, which is never wrong to keep.
        if let Ok(Some(terms)) = session.client.escrow_terms().await {
            has_recovery_key = terms.binding.is_some() && consent.effective_key(Some(terms.key)).is_some();
        }
    }
    let name = session.client.enrollment().name.clone();
    let is_agent_running = is_scheduled(session.env());
    let kit = session.close(kit).await?;
    Ok(Some(EnrolledMachine { name, is_agent_running, has_recovery_key, kit }))
}

/// Enrolls the machine and starts its service. `custody` is the form's answer on who else may decrypt the backups.
pub(super) async fn enroll(data_dir: &Path, token: &str, name: &str, custody: &str) -> Result<(), CliError> {
    let option = match custody {
        "kit" => "--no-escrow",
        "escrow" => "--owner=personal",
        "company" => "--owner=company",
        _ => return Err(CliError::invalid("choose who can recover the backups")),
    };
    run_with_input(
        nuthatch_command()?.args(["enroll", option, &format!("--name={name}"), "--data-dir"]).arg(data_dir),
        token,
    )
    .await
}

/// Checks a copy of the recovery kit, which removes the kit from the machine.
pub(crate) async fn check_kit(data_dir: &Path, words: &str) -> Result<(), CliError> {
    run_with_input(nuthatch_command()?.args(["key", "check", "--data-dir"]).arg(data_dir), words).await
}

/// Installs and starts the service, on the systems where the program does that itself.
pub(super) async fn start_service() -> Result<(), CliError> {
    run_with_input(nuthatch_command()?.args(["node", "service", "install"]), "").await
}

fn nuthatch_command() -> Result<Command, CliError> {
    let mut command = Command::new(std::env::current_exe().map_err(cannot_run)?);
    #[cfg(windows)]
    command.creation_flags(node_host::os::NO_WINDOW);
    command.arg("--json").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    Ok(command)
}

fn cannot_run(error: io::Error) -> CliError {
    CliError::internal(format!("cannot run nuthatch: {error}"))
}

/// The JSON output of a failed command.
#[derive(Deserialize)]
struct CommandFailureJson {
    code: String,
    message: String,
    hint: Option<String>,
}

/// Runs a command. Secrets go to its standard input, because other users may see arguments.
async fn run_with_input(command: &mut Command, input: &str) -> Result<(), CliError> {
    let mut child = command.spawn().map_err(cannot_run)?;
    if let Some(mut stdin) = child.stdin.take() {
        // A command that ends without reading says why in its output.
        let _ = stdin.write_all(input.as_bytes()).await;
    }
    let output = child.wait_with_output().await.map_err(cannot_run)?;
    if output.status.success() {
        return Ok(());
    }
    let refusal: CommandFailureJson = serde_json::from_slice(&output.stdout)
        .map_err(|_| CliError::internal(format!("the command has failed ({})", output.status)))?;
    if refusal.code == ErrorCode::Retry.as_str() {
        return Err(CliError::retry(refusal.message).hint("Check the network connection, and try again."));
    }
    Err(CliError::invalid(refusal.message).hint(refusal.hint.unwrap_or_default()))
}
