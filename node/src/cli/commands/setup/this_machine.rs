//! The offer to back up the server's own machine: its folders, its enrollment, its first backup and its agent.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use actors_client::{BackupRequest, ClientProfile, identity::enroll::join_cluster, is_scheduled};
use control::{escrow::EscrowConsent, policy, run_outcome::RunOutcome};
use node_admin::policy::server_grant;
use node_host::{host_name, human, os, text};
use node_session::{
    child::ChildNode,
    command,
    create::tokens::TokenSettings,
    error::{CliError, CommandExit},
    keys::custody,
    options::args::DataArgs,
    render::run_result,
    session::{ClientSession, OperatorSession, absolute_path, client_env},
    storage::location::expand_home,
    terminal::{
        input,
        output::CommandOutput,
        progress::{ProgressLabel, run_cancellable},
    },
};
use protocol::{ids::ClientId, record::Selector, replicated::Ownership, system::System};
use repo::{CancellationToken, RunProgress};

use super::{
    answers, cluster,
    prompt::{PromptError, is_refusal, until_valid},
    state::SetupState,
};
use crate::service::manager;

const TOKEN_LIFETIME: Duration = Duration::from_secs(3600);

/// The listed folders of the default sources.
pub fn default_sources() -> Vec<String> {
    let defaults = policy::field("sources").map(|field| field.default_on(System::Linux));
    defaults.unwrap_or_default().iter().map(|path| (*path).to_owned()).collect()
}

/// The sources of a Linux machine in words, if the cluster's policy has these.
pub fn sources_text(cluster_sources: &[String]) -> String {
    if cluster_sources.is_empty() {
        format!("{} and {}", default_sources().join(", "), policy::OTHER_LOCAL_DATA)
    } else {
        cluster_sources.join(", ")
    }
}

pub fn data_dir() -> Result<PathBuf, CliError> {
    DataArgs { data_dir: std::env::var_os("NUTHATCH_DATA_DIR").map(Into::into) }.path()
}

/// Asks for this machine's folders. `None` leaves the machine out, and an empty list follows the cluster's policy.
pub async fn ask_sources(cluster_sources: &[String]) -> Result<Option<Vec<String>>, CliError> {
    // The container that runs a setup has neither the machine's folders nor a lasting agent.
    if node_host::is_in_own_image() || data_dir()?.join(env::client_files::KEYS).exists() {
        return Ok(None);
    }
    let inherited = sources_text(cluster_sources);
    // Only root can read the default sources.
    let home = if cluster_sources.is_empty() && !os::is_elevated() { os::home_dir() } else { None };
    let proposed = home.map_or_else(|| inherited.clone(), |home| home.display().to_string());
    until_valid(true, async || {
        let question =
            "Which folders of this machine should be backed up now? Separate them with commas, or type none.";
        let answer = input::ask(question, Some(&proposed)).map_err(PromptError::Fatal)?;
        let answer = if ["y", "yes"].contains(&answer.to_lowercase().as_str()) { &proposed } else { &answer };
        if is_refusal(answer) {
            Ok(None)
        } else if *answer == inherited {
            Ok(Some(Vec::new()))
        } else {
            Ok(Some(parse_folders(answer)?))
        }
    })
    .await
}

/// The paths in an answer. A comma may also be part of a folder's name.
pub fn split_folders(answer: &str) -> Vec<&str> {
    if expand_home(answer.into()).exists() {
        return vec![answer];
    }
    answer.split(',').map(str::trim).filter(|typed| !typed.is_empty()).collect()
}

/// The absolute paths of the folders in an answer.
fn parse_folders(answer: &str) -> Result<Vec<String>, CliError> {
    let folder = |typed: &str| {
        let path: PathBuf = absolute_path(&expand_home(typed.into()))?.components().collect();
        path.read_dir().map_err(|error| CliError::file("read the folder", &path, &error))?;
        path.into_os_string().into_string().map_err(|_| CliError::usage(format!("the path of {typed} is not UTF-8")))
    };
    let folders = split_folders(answer).into_iter().map(folder).collect::<Result<Vec<_>, _>>()?;
    if folders.is_empty() {
        return Err(CliError::usage("that names no folder"));
    }
    answers::sources_policy(&folders)?;
    Ok(folders)
}

/// Enrolls the machine, and gives it its own folders. They are not the cluster's, because other machines lack them.
pub async fn enroll(session: &OperatorSession, state: &SetupState, output: CommandOutput) -> Result<(), CliError> {
    let Some(sources) = &state.own_sources else { return Ok(()) };
    let data = data_dir()?;
    let real = client_env(&data).await?;
    if let Err(error) = Box::pin(redeem_own_token(session, real.env(), &state.choices.name)).await {
        real.close().await;
        return Err(error);
    }
    let mut machine = ClientSession::of(real)?;
    let client = Box::pin(finish_enrollment(&mut machine, &data, output)).await;
    let client = machine.close(client).await?;
    let mut policy = answers::sources_policy(sources)?;
    server_grant::set(&mut policy, &state.page_folders);
    // The preview would report the loss of the default sources, which this machine has never backed up.
    Box::pin(cluster::set_policy(session, Selector::Client(client), &policy)).await.map(drop)
}

/// Redeems a token of its own, unless an interrupted run has done that.
async fn redeem_own_token(session: &OperatorSession, env: &env::Env, domain: &str) -> Result<(), CliError> {
    let root = session.operator.trust().root;
    if ClientProfile::load_enrolled(&*env.disk).is_ok_and(|(profile, ..)| profile.trust().root == root) {
        return Ok(());
    }
    let new = TokenSettings { domain, uses: 1, lifetime: TOKEN_LIFETIME, tags: &[], name: "server" };
    let (token, _) = new.create(session).await?;
    join_cluster(env, &token, &host_name(), Ownership::Personal).await?;
    Ok(())
}

/// Accepts the domain's recovery key without a question, because the same person has just created it.
async fn finish_enrollment(
    machine: &mut ClientSession,
    data: &Path,
    output: CommandOutput,
) -> Result<ClientId, CliError> {
    let escrow = machine.client.requested_escrow_key().await?;
    let consent = EscrowConsent { escrow, ..machine.client.profile().consent };
    machine.client.save_consent(consent).await?;
    custody::deposit(&mut machine.client, output).await;
    manager::write_config(machine.env(), data)?;
    Ok(machine.client.enrollment().client)
}

/// Makes the first backup, as the agent would.
pub async fn back_up(output: CommandOutput) -> Result<CommandExit, CliError> {
    let mut session = ClientSession::open(&data_dir()?).await?;
    let clock = session.env().clock.clone();
    let progress = Arc::new(RunProgress::new(true));
    let cancel = CancellationToken::new();
    let shown = ProgressLabel { verb: "backing up", transfer_verb: "uploaded", bytes_total: None };
    let backup = Box::pin(async {
        let request = BackupRequest::by_policy(host_name());
        let ran = Box::pin(session.client.back_up_by_policy(request, progress.clone(), cancel.clone())).await?;
        // If this fails, the agent reports the run later.
        let _ = session.client.send_status_report().await;
        ran.result.map(|stored| (stored, RunOutcome::of(&ran.finished.run)))
    });
    let done = run_cancellable(output, clock, shown, &progress, &cancel, backup).await;
    let done = done.and_then(|done| {
        done.map_err(run_result::stopped_error("first backup", format!("{} resumes it.", command!("nuthatch backup"))))
    });
    let (stored, outcome) = session.close(done).await?;

    for warning in progress.warnings() {
        output.note(&format!("Warning: {}", text::escape_controls(&warning)));
    }
    let files = human::counted(stored.stats.files, "file");
    output.status(&format!("\nBacked up {files} ({}).", human::bytes(stored.stats.bytes_source)));
    run_result::report_file_errors(&stored.problems, "could not be backed up", output);
    Ok(outcome.into())
}

/// Starts the agent unless it runs: as a service, or else as a process that outlives this command. Returns that
/// process, if it has started one.
pub async fn start_agent(may_use_service: bool) -> Result<Option<ChildNode>, CliError> {
    let data = data_dir()?;
    let real = client_env(&data).await?;
    let is_running = is_scheduled(real.env()) || may_use_service && is_started_as_service(real.env(), &data).await;
    real.close().await;
    if is_running {
        return Ok(None);
    }
    Ok(Some(ChildNode::start("the agent", &data.join(manager::CONFIG), true, ["client "]).await?.0))
}

async fn is_started_as_service(env: &env::Env, data: &Path) -> bool {
    data == os::system_data_dir()
        && node_session::systemd::has_units(&[manager::NAME]).await
        && manager::start(env, data).await.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_names_existing_folders() {
        let directory = tempfile::tempdir().unwrap();
        let [plain, odd] = ["Documents", "Taxes, 2025"].map(|name| directory.path().join(name).display().to_string());
        for path in [&plain, &odd] {
            std::fs::create_dir(path).unwrap();
        }

        assert_eq!(parse_folders(&odd).unwrap(), [odd.as_str()]);
        assert_eq!(parse_folders(&format!("{plain}/ , /,")).unwrap(), [plain.as_str(), "/"]);
        assert!(parse_folders(&format!("{plain}, {plain}s")).unwrap_err().message.contains("Documentss"));
        parse_folders(",").unwrap_err();
    }
}
