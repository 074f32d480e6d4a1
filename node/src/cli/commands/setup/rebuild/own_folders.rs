//! The step of a rebuild that makes this machine the lost server's client again, and brings its folders back.
//!
//! Invariant: the words are typed only while the orchestrator, the storage and the page are stopped. They open the keys
//! of that one client, and are never stored, so a run that ends before the takeover asks for them again.

use std::{
    io::IsTerminal as _,
    path::{Path, PathBuf},
    time::Duration,
};

use actors_client::{ClientProfile, ClientRecovery, RingOpener};
use actors_operator::RecoveredCluster;
use node_admin::{
    policy::server_grant,
    token::recovery::{self, RecoveryTokenRequest},
};
use node_host::{DataDir, human, text::escape_controls};
use node_session::{
    command,
    error::{CliError, CommandExit},
    keys::{kit, new_keys::lock_holder, recovery_token},
    options::args::DataArgs,
    session::{OperatorSession, client_env},
    terminal::output::{CommandOutput, print_stderr},
};
use node_web::service::{PAGE_ACCOUNT, check_granted_folder, grant_folders};
use protocol::{ids::ClientId, recovery_token::RecoveryToken};

use super::former_client::{KnownMachines, check_future_grant, connected_error};
use crate::cli::commands::{
    recover,
    setup::{
        SetupArgs, household, opening,
        prompt::{PromptError, until_valid},
        state::{FormerClient, ReturnStage, SetupStage, SetupState},
        systemd, this_machine,
    },
};

const TOKEN_LIFETIME: Duration = Duration::from_secs(3600);

fn is_asked(args: &SetupArgs, output: CommandOutput) -> bool {
    args.is_guided(output) && !args.rebuild.yes
}

/// The client that this machine is enrolled as.
fn local_client() -> Result<Option<ClientId>, CliError> {
    let data = this_machine::data_dir()?;
    if !data.join(env::client_files::KEYS).exists() {
        return Ok(None);
    }
    let disk = DataDir::open(&data).map_err(|error| CliError::file("read", &data, &error))?;
    let profile = ClientProfile::load(&disk)?;
    Ok(profile.filter(|profile| profile.enrollment.is_some()).map(|profile| profile.client()))
}

/// Decides whether the folders come back, and records that in `state`. Returns the keys for the takeover, unless it is
/// skipped or done. `remains` is the lost cluster, if this run has read it.
pub async fn ask(
    args: &SetupArgs,
    state: &mut SetupState,
    home: &Path,
    remains: Option<&RecoveredCluster>,
    output: CommandOutput,
) -> Result<Option<RingOpener>, CliError> {
    let kit_file = args.rebuild.kit_file.as_deref();
    let is_begun = state.return_stage() == Some(ReturnStage::Begun);
    let is_rebuilding = state.stage < SetupStage::Done && !state.is_rebuilt_in_place();
    if args.rebuild.in_place || !(is_rebuilding || is_begun || kit_file.is_some()) {
        return Ok(None);
    }
    if !can_take_over(args, state)? {
        return Ok(None);
    }
    let Some(mut former) = Box::pin(identify(args, state, remains, output)).await? else {
        state.former_client = None;
        return Ok(None);
    };
    former.stage = ReturnStage::Begun;

    let is_typed = match kit_file {
        Some(file) => file == Path::new("-") && std::io::stdin().is_terminal(),
        None => is_asked(args, output),
    };
    let keys = if is_typed {
        state.former_client = Some(former.clone());
        stop_services(state, home, remains.is_some(), output).await?;
        ask_words(&former, state.stage == SetupStage::Done).await?
    } else {
        kit_file.map(kit::read_for_token).transpose()?
    };
    match &keys {
        Some(keys) => check_keys(keys, &former)?,
        None => former.stage = ReturnStage::Skipped,
    }

    let has_page = state.is_household && state.is_service || has_proposal(&former, state);
    if keys.is_some() && has_page && former.confirmed_grant.is_none() && is_asked(args, output) {
        let proposed: Vec<String> = former.proposed_grant.iter().map(|folder| folder.display().to_string()).collect();
        former.confirmed_grant = Some(household::ask_grant(&proposed, check_future_grant).await?);
    }
    state.former_client = Some(former);
    Ok(keys)
}

/// Whether there are folders to propose to a page.
fn has_proposal(former: &FormerClient, state: &SetupState) -> bool {
    state.is_household && !former.proposed_grant.is_empty()
}

/// Whether this machine has yet to become a client. Fails if `--kit-file` asks for a takeover that cannot happen.
fn can_take_over(args: &SetupArgs, state: &mut SetupState) -> Result<bool, CliError> {
    let has_kit_file = args.rebuild.kit_file.is_some();
    // The container that runs a setup has neither the machine's folders nor a lasting agent.
    if node_host::is_in_own_image() && has_kit_file {
        return Err(CliError::usage("this container does not have the server's own folders")
            .hint(format!("Run {} where the agent runs.", command!("nuthatch recover --token-file FILE"))));
    }
    let Some(local) = local_client()? else { return Ok(!node_host::is_in_own_image()) };
    match &mut state.former_client {
        Some(former) if former.id == local.to_string() => {
            // `recover` has taken the client over since, and the grant and the agent remain.
            if former.stage == ReturnStage::Skipped {
                former.stage = ReturnStage::Begun;
            }
        }
        _ if has_kit_file => {
            return Err(CliError::invalid("this machine is enrolled, so it needs no words. Nothing was changed")
                .hint(format!("{} brings its files back.", command!("nuthatch restore"))));
        }
        _ => state.former_client = None,
    }
    Ok(false)
}

/// The client that the lost server was, if it had one.
async fn identify(
    args: &SetupArgs,
    state: &SetupState,
    remains: Option<&RecoveredCluster>,
    output: CommandOutput,
) -> Result<Option<FormerClient>, CliError> {
    let wanted = args.rebuild.client.as_deref();
    let earlier = state.former_client.as_ref();
    if let Some(earlier) = earlier.filter(|earlier| wanted.is_none_or(|wanted| wanted == earlier.name)) {
        return Ok(Some(earlier.clone()));
    }
    let has_kit_file = args.rebuild.kit_file.is_some();
    let machines = match remains {
        Some(remains) => KnownMachines::of_lost_cluster(remains),
        None if has_kit_file => {
            let read =
                OperatorSession::with(&args.home, async |session| KnownMachines::of_running_cluster(session).await);
            Box::pin(read).await?
        }
        None => return Ok(None),
    };
    if let Some(wanted) = wanted {
        return machines.named(wanted).map(Some);
    }
    if let Some(recorded) = machines.recorded() {
        return Ok(Some(recorded));
    }

    let may_have_had_one = has_kit_file || state.is_household || machines.has_record() || machines.likely().is_some();
    if machines.is_empty() || !may_have_had_one {
        return Ok(None);
    }
    if is_asked(args, output) {
        return machines.ask().await;
    }
    let name = machines.likely().map_or_else(|| "NAME".into(), |likely| escape_controls(&likely.name));
    if has_kit_file {
        return Err(CliError::usage("it is not certain which machine was the server. Nothing was changed")
            .hint(format!("Name it with --client {name}.")));
    }
    output.note(&format!(
        "Note: If the lost server backed up folders of its own, {} brings them back.",
        command!("nuthatch setup --kit-file - --client {}", name)
    ));
    Ok(None)
}

/// Stops what an earlier run has started. A working server records the step first, so that any `setup` starts it again.
async fn stop_services(
    state: &mut SetupState,
    home: &Path,
    has_plan: bool,
    output: CommandOutput,
) -> Result<(), CliError> {
    if SetupState::load(home)?.is_none() {
        return Ok(());
    }
    if !has_plan {
        state.save(home)?;
    }
    output.status(&format!(
        "Stopping the server while you type. If you interrupt this, {} starts it again.",
        command!("nuthatch setup")
    ));
    if state.is_service {
        systemd::stop_page().await?;
    }
    opening::stop_running_server(state, home).await
}

/// Asks for the words until they fit. An empty line skips the step.
async fn ask_words(former: &FormerClient, has_served: bool) -> Result<Option<RingOpener>, CliError> {
    let caution = if has_served {
        "This server has been running. Type them only if nobody can have broken into it."
    } else {
        "A newly installed server is the only one on which you may type them."
    };
    print_stderr(&format!(
        "The lost server was the machine {:?} ({}, enrolled {}).\n\
         The words revoke that machine's keys, bring its folders and their history back to this one,\n\
         and are not stored. {caution}\nTo skip this, or if that is the wrong machine, press Enter.",
        former.name,
        client_id(former)?.short(),
        human::time(former.enrolled)
    ));
    let what = if former.recovery_key.is_some() { "recovery key" } else { "server's recovery kit" };
    until_valid(true, async || {
        let Some(words) = kit::prompt_for_words_or_skip(what).map_err(PromptError::Fatal)? else { return Ok(None) };
        let keys = RingOpener::Kit(words);
        check_keys(&keys, former)?;
        Ok(Some(keys))
    })
    .await
}

/// Refuses words that cannot open the client, before a rebuild that may take a day.
fn check_keys(keys: &RingOpener, former: &FormerClient) -> Result<(), CliError> {
    let RingOpener::Kit(words) = keys else { return Ok(()) };
    let fits = match words.escrow_key() {
        Some(key) => former.recovery_key == Some(key.to_string()),
        None => client_id(former)?.0.starts_with(&words.client_prefix()),
    };
    if fits {
        return Ok(());
    }
    Err(CliError::denied(format!("these words do not open the backups of {:?}", former.name))
        .hint("Use the recovery key that it had accepted at the time of this copy, or its own recovery kit."))
}

fn client_id(former: &FormerClient) -> Result<ClientId, CliError> {
    former.id.parse().map_err(|error| CliError::invalid(format!("setup.json: {error}")))
}

/// Takes over the client, restores its folders and grants them to the page, as far as `ask` has decided.
pub async fn bring_back(
    args: &SetupArgs,
    state: &mut SetupState,
    home: &Path,
    keys: Option<RingOpener>,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let Some(former) = state.former_client.clone().filter(|_| !args.rebuild.in_place) else {
        return Ok(CommandExit::Success);
    };
    if state.is_service {
        systemd::start_page().await?;
    }
    if former.stage == ReturnStage::Done {
        return Ok(CommandExit::Success);
    }
    if keys.is_some() && local_client()?.is_none() {
        Box::pin(OperatorSession::with(&args.home, async |session| refuse_connected(session, &former).await)).await?;
    }
    Box::pin(OperatorSession::with(&args.home, async |session| record_in_cluster(session, &former).await)).await?;
    if former.stage == ReturnStage::Skipped {
        return Ok(CommandExit::Success);
    }

    output.status("Bringing back the server's own folders.");
    let data = this_machine::data_dir()?;
    resume_takeover(&data).await?;
    let takeover = match keys {
        Some(keys) if local_client()?.is_none() => Some((create_token(args, &former).await?, keys)),
        _ => None,
    };
    let data_args = DataArgs { data_dir: Some(data.clone()) };
    let exit =
        Box::pin(recover::bring_back(data_args, takeover, args.rebuild.at, !is_asked(args, output), output)).await?;
    if exit != CommandExit::Success {
        return Ok(exit);
    }
    finish(former, state, home, &data, output).await.map(|()| CommandExit::Success)
}

/// Ends the step after a guided `recover` has restored the folders in place of an interrupted `setup`. It does nothing
/// on any other machine.
pub async fn finish_own_folders(data: &Path, output: CommandOutput) -> Result<(), CliError> {
    let Some((home, mut state)) = SetupState::of_this_user() else { return Ok(()) };
    let Some(former) = state.former_client.clone().filter(|former| former.stage == ReturnStage::Begun) else {
        return Ok(());
    };
    if data != this_machine::data_dir()? || local_client()? != Some(client_id(&former)?) {
        return Ok(());
    }
    finish(former, &mut state, &home, data, output).await
}

/// Grants the restored folders to the page, and records that they are back. Fails while some are not in place.
async fn finish(
    former: FormerClient,
    state: &mut SetupState,
    home: &Path,
    data: &Path,
    output: CommandOutput,
) -> Result<(), CliError> {
    let real = client_env(data).await?;
    let is_in_place = recover::has_put_in_place(real.env());
    let unplaced = recover::unplaced_text(real.env());
    let jobs_left_out = recover::jobs_left_out(real.env());
    real.close().await;
    if let Some(unplaced) = &unplaced {
        output.note_verbatim(unplaced);
    }
    if unplaced.is_some() || !(is_in_place || former.is_moved_by_hand) {
        state.former_client = Some(FormerClient { is_moved_by_hand: true, ..former });
        state.save(home)?;
        return Err(CliError::invalid("the server's files are not in place, so its backups have not resumed").hint(
            format!(
                "Move them to where they belong, delete any that you do not want, and then run {}.",
                command!("nuthatch setup")
            ),
        ));
    }

    grant_to_page(&former, state, data, output)?;
    state.former_client = Some(FormerClient { stage: ReturnStage::Done, jobs_left_out, ..former });
    // From now on `setup` starts the agent, which follows the client's policy.
    state.own_sources = Some(Vec::new());
    state.is_backed_up = true;
    state.save(home)
}

/// Records the server's client even if its folders stay away, so that the page knows it.
async fn record_in_cluster(session: &OperatorSession, former: &FormerClient) -> Result<(), CliError> {
    let client = client_id(former)?;
    let recorded = server_grant::find(&session.operator.policies().await?.1);
    let folders = match &former.confirmed_grant {
        Some(confirmed) if former.stage == ReturnStage::Begun => confirmed,
        _ if recorded.is_some_and(|(server, _)| server == client) => return Ok(()),
        _ => &former.proposed_grant,
    };
    server_grant::record(session, client, folders).await
}

/// Finishes a takeover that the cluster may have accepted, because a new token would not fit the old keys then.
async fn resume_takeover(data: &Path) -> Result<(), CliError> {
    let real = client_env(data).await?;
    let resumed = ClientRecovery::resume(real.env(), &lock_holder()).await;
    real.close().await;
    Ok(resumed.map(drop)?)
}

/// Fails if the machine is running, because the takeover would lock it out.
async fn refuse_connected(session: &OperatorSession, former: &FormerClient) -> Result<(), CliError> {
    let id = client_id(former)?;
    let clients = session.operator.clients_with_connections().await?;
    if clients.iter().any(|client| client.connected && client.enrollment.client == id) {
        return Err(connected_error(&former.name));
    }
    Ok(())
}

async fn create_token(args: &SetupArgs, former: &FormerClient) -> Result<RecoveryToken, CliError> {
    let request =
        RecoveryTokenRequest { client: &former.id, is_read_only: false, lifetime: TOKEN_LIFETIME, name: None };
    let created = OperatorSession::with(&args.home, async |session| recovery::create(session, request).await);
    recovery_token::parse(&Box::pin(created).await?.text)
}

/// Grants the folders that root has confirmed. A script confirms none, so it is told the command.
fn grant_to_page(
    former: &FormerClient,
    state: &SetupState,
    data: &Path,
    output: CommandOutput,
) -> Result<(), CliError> {
    let Some(confirmed) = &former.confirmed_grant else {
        if has_proposal(former, state) {
            let grant =
                command!("nuthatch web files").args(former.proposed_grant.iter().map(|folder| folder.display()));
            output.note(&format!("Note: To let the page restore the server's folders again, run {grant}."));
        }
        return Ok(());
    };
    let mut usable: Vec<PathBuf> = Vec::new();
    for folder in confirmed {
        match check_granted_folder(folder) {
            Ok(real) => usable.push(real),
            Err(error) => output.note(&format!("Note: The page does not get one of the folders: {}.", error.message)),
        }
    }
    grant_folders(data, PAGE_ACCOUNT, &usable).map(drop)
}

/// The sentence about the server's own folders in the result of a rebuild.
pub fn result_text(state: &SetupState) -> Option<String> {
    let former = state.former_client.as_ref()?;
    Some(match state.return_stage()? {
        ReturnStage::Done if !former.jobs_left_out.is_empty() => format!(
            "The server's own folders are back, except those of these jobs: {}. Restore each with {}.",
            escape_controls(&former.jobs_left_out.join(", ")),
            command!("nuthatch restore latest --job JOB DEST")
        ),
        ReturnStage::Done => "The server's own folders are back.".into(),
        ReturnStage::Begun => {
            format!("The server's own folders are not in place yet. To continue, run {}.", command!("nuthatch setup"))
        }
        ReturnStage::Skipped => format!(
            "The server's own folders are neither restored nor backed up. To bring them back, run {}.",
            command!("nuthatch setup --kit-file -")
        ),
    })
}
