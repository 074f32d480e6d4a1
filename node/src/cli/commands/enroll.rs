//! `nuthatch enroll`: joins a cluster with a token, and starts the agent.

use std::{
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use actors_client::{Client, ClientProfile, identity::enroll::join_cluster, is_scheduled};
use control::escrow::EscrowConsent;
use env::Env;
use node_host::{host_name, human, os, text_file};
use node_session::{
    advice, command,
    error::{CliError, CommandExit},
    keys::{custody, custody::MachineOwner, kit},
    options::{args::DataArgs, value_parsers::label},
    platform::AS_ADMIN,
    session::{ClientSession, client_env, resumable_error},
    terminal::{input, json_help, output::CommandOutput, person::TerminalPrompter},
};
use protocol::{
    failure::Code,
    format::escrow::{Escrow, EscrowKey},
    recovery_token,
    replicated::Ownership,
    token::{self, Token},
    wire,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::service::{
    manager::{self, CONFIG},
    replace_process,
};

/// The time for which the question about the domain's key waits for a person who may not be there.
const CONSENT_TIMEOUT: Duration = Duration::from_secs(60);

/// Enroll this machine in a cluster.
///
/// The token is read from a file or from standard input. It is not accepted as an argument, because other users of this
/// machine could see it there. If enrollment is interrupted, run the command again with the same token.
///
/// If the domain has an escrow key or a recovery key, its holders can decrypt this machine's backups. On a terminal the
/// command asks whether you accept that, also if the token comes from a pipe. A minute without an answer declines,
/// and so does --no-escrow. Without a terminal, or with --json, it accepts. `escrow consent` changes the choice later.
///
/// If the systemd unit nuthatch-client is installed, the command starts it. On Windows and macOS, it installs and
/// starts the service if an administrator runs it. This agent then backs up the machine according to its policy.
///
/// On a machine that is already enrolled in the token's cluster, the command succeeds with `"acted": false`, even if
/// the token has been revoked or replaced. It keeps the name and the owner, and does not start the service.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<EnrollReport<'_>>("\
Examples:
  nuthatch enroll --token-file token
  ssh operator nuthatch token create --domain laptops | nuthatch enroll"))]
pub struct EnrollArgs {
    /// Read the token from this file instead of standard input.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// The client's name. Default: the host name.
    #[arg(long, value_parser = label)]
    name: Option<String>,
    /// The owner of this machine. Default: personal.
    #[arg(long, value_enum, ignore_case = true)]
    owner: Option<MachineOwner>,
    /// Do not accept the domain's recovery key or escrow key. Only the machine's own kit can then recover it.
    #[arg(long)]
    no_escrow: bool,
    /// Do not start the agent.
    #[arg(long)]
    no_start: bool,
    /// Without the service, run the agent in the foreground until Ctrl-C.
    #[arg(long, conflicts_with = "no_start")]
    run: bool,
    /// Take the token and show the recovery kit on a web page. On Windows, this asks for an administrator's consent.
    #[arg(long, conflicts_with_all = ["token_file", "name", "owner", "no_escrow", "no_start", "run"])]
    web: bool,
    /// Send the page's link to the process that has started this one.
    #[cfg(windows)]
    #[arg(long, hide = true, requires = "web")]
    link_pipe: Option<u128>,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Serialize, JsonSchema)]
struct EnrollReport<'a> {
    acted: bool,
    ignored: &'a [&'static str],
    client: String,
    name: &'a str,
    domain: String,
    tags: &'a [String],
    enrolled_ms: u64,
    data_dir: &'a Path,
    escrow: Option<String>,
    has_kit: bool,
    started: bool,
}

/// The outcome of a first or a repeated enrollment.
struct EnrollOutcome {
    is_new: bool,
    /// The options that ask for something other than the existing enrollment.
    ignored: Vec<&'static str>,
    /// The escrow key that the machine uses.
    escrow: Option<EscrowKey>,
    /// Whether that is a recovery key.
    is_recovery_key: bool,
}

impl EnrollOutcome {
    /// Whether the machine uses a recovery key, whose words replace those of its own kit.
    fn has_recovery_key(&self) -> bool {
        self.escrow.is_some() && self.is_recovery_key
    }
}

/// Runs `enroll`.
pub async fn run(args: EnrollArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    #[cfg(windows)]
    if let Some(pipe) = args.link_pipe {
        return super::enroll_elevated::serve(pipe).await.map(|()| CommandExit::Success);
    }
    if args.web {
        return super::enroll_page::run(&args.data, output).await.map(|()| CommandExit::Success);
    }
    refuse_second_client(&args.data)?;
    if args.no_escrow && args.owner == Some(MachineOwner::Company) {
        return Err(CliError::usage("a company machine always uses its domain's escrow key")
            .hint("Leave out --no-escrow or --owner company."));
    }
    let token = read_token(args.token_file.as_deref())?;
    let path = args.data.path()?;
    let name = args.name.clone().unwrap_or_else(host_name);
    let real_env = client_env(&path).await?;
    // `join_cluster` refuses the token of another cluster.
    let is_repeat = ClientProfile::load_enrolled(&*real_env.env().disk)
        .is_ok_and(|(profile, ..)| profile.trust().root == token.root);
    let ownership = args.owner.map(Ownership::from).unwrap_or_default();
    let joined =
        if is_repeat { Ok(None) } else { join_cluster(real_env.env(), &token, &name, ownership).await.map(Some) };
    let joined = match joined {
        Ok(joined) => joined,
        Err(failure) => {
            real_env.close().await;
            return Err(failure.into());
        }
    };
    let env = real_env.env().clone();
    let mut session = ClientSession::of(real_env)?;
    // A company's machines are enrolled by scripts, as are those that repeat their enrollment.
    let may_be_pasted = args.token_file.is_none() && ownership == Ownership::Personal && !is_repeat;
    let mut person =
        if may_be_pasted { TerminalPrompter::behind_pipe(output) } else { TerminalPrompter::at_stdin(output) };
    let done = async {
        let outcome = if is_repeat {
            confirm_enrollment(&mut session.client, &token, &args, output).await?
        } else {
            accept_escrow(&mut session.client, &args, &mut person, output).await?
        };
        let started = start_agent_and_report(&env, &session.client, &args, &path, &outcome, output).await?;
        if let Some(joined) = joined.filter(|joined| joined.is_name_in_use) {
            output.note(&format!(
                "Note: Another client has the same name, so commands need an id to distinguish the two. An admin can \
                 rename this one with {client_rename}. If this machine replaces the other, it needs that one's \
                 recovery kit to read the old backups: see {recover}.",
                client_rename = command!("nuthatch client rename {} NAME", joined.enrollment.client.short()),
                recover = command!("nuthatch recover --help")
            ));
        }
        if !outcome.has_recovery_key() {
            kit::offer_to(person, &mut session.client, output).await?;
        }
        Ok(started)
    };
    let done = Box::pin(done).await;
    let started = session.close(done).await?;
    if args.run && !started {
        let _ = output.finish(CommandExit::Success);
        let program = std::env::current_exe().map_err(|error| CliError::file("find", Path::new("nuthatch"), &error))?;
        return Err(replace_process(Command::new(program).args(["node", "run", "--config"]).arg(path.join(CONFIG))));
    }
    Ok(CommandExit::Success)
}

/// Refuses to enroll an ordinary user of a Windows machine that is enrolled already. No service would run that client.
pub(super) fn refuse_second_client(data: &DataArgs) -> Result<(), CliError> {
    if cfg!(windows) && !os::is_elevated() && data.agent().is_some() {
        return Err(CliError::invalid("this machine already has a client, whose keys belong to the system").hint(
            format!(
                "{} shows its backups. To finish or confirm its enrollment, run this command {AS_ADMIN}. For a \
                 separate client of your own, add --data-dir DIR.",
                command!("nuthatch status")
            ),
        ));
    }
    Ok(())
}

/// Reads an enrollment token from a file or from standard input.
fn read_token(file: Option<&Path>) -> Result<Token, CliError> {
    let text = match file {
        Some(path) => input::read_secret_text(path)?,
        None => input::read_stdin("Token: ")?,
    };
    let word = text_file::find_encoded_word(token::TEXT, &text);
    if word.is_empty() && !text_file::find_encoded_word(recovery_token::TEXT, &text).is_empty() {
        return Err(CliError::invalid("this is a recovery token, which cannot enroll a machine").hint(format!(
            "To replace a lost machine, run {recover}. If only its kit is lost, run {key_rotate} on it.",
            recover = command!("nuthatch recover --token-file FILE"),
            key_rotate = command!("nuthatch key rotate --new-kit --token-file FILE")
        )));
    }
    word.parse().map_err(|error| CliError::invalid(format!("{error}")))
}

/// Pins the escrow key that the domain has when the machine enrolls, unless the owner declines. A company machine
/// accepts without a question, and so does one that a script enrolls.
async fn accept_escrow(
    client: &mut Client,
    args: &EnrollArgs,
    person: &mut TerminalPrompter,
    output: CommandOutput,
) -> Result<EnrollOutcome, CliError> {
    let terms = client.escrow_terms().await.map_err(resumable_error)?;
    let is_company = client.profile().consent.ownership == Ownership::Company;
    let is_accepted = |terms: &Escrow| !args.no_escrow && (is_company || ask_consent(terms, person));
    let terms = terms.filter(is_accepted);
    let escrow = terms.as_ref().map(|terms| terms.key);
    let consent = EscrowConsent { escrow, ..client.profile().consent };
    client.save_consent(consent).await?;
    custody::deposit(client, output).await;
    let is_recovery_key = terms.is_some_and(|terms| terms.binding.is_some());
    Ok(EnrollOutcome { is_new: true, ignored: Vec::new(), escrow, is_recovery_key })
}

fn ask_consent(terms: &Escrow, person: &mut TerminalPrompter) -> bool {
    let key = terms.key;
    if terms.binding.is_some() {
        let question = format!(
            "The server has a recovery key:\n  {key}\n\
             Whoever has its words can get this machine's files back if it is lost. With a backup disk, they can also \
             read all of its backups, and no log records that. If you decline, the backups stay private, and you must \
             keep fifteen words of your own. Accept it?"
        );
        return person.ask_until_yes_no(&question, true, CONSENT_TIMEOUT);
    }
    let question = format!(
        "This cluster has a recovery key or escrow key:\n  {key}\n\
         Its holders could recover this machine without its kit, and could read all of its backups. The audit log \
         does not record a read from the storage itself. Accept it?"
    );
    person.ask_yes_no(&question, true, CONSENT_TIMEOUT)
}

/// Checks an existing enrollment. It fails if the cluster refuses the client, but not if the cluster is unreachable.
async fn confirm_enrollment(
    client: &mut Client,
    token: &Token,
    args: &EnrollArgs,
    output: CommandOutput,
) -> Result<EnrollOutcome, CliError> {
    let consent = client.profile().consent;
    let own_token = *client.profile().token();
    client.link().limit_retry_budget(kit::ORCHESTRATOR_TIMEOUT);
    let (escrow, is_recovery_key) = match client.escrow_terms().await {
        Ok(terms) => {
            // An interrupted run may have missed these steps. An unacknowledged secret is erased when it expires.
            let _ = client.link().call(wire::Acknowledge { token: own_token }).await;
            custody::deposit(client, output).await;
            let escrow = consent.effective_key(terms.as_ref().map(|terms| terms.key));
            (escrow, terms.is_some_and(|terms| terms.binding.is_some()))
        }
        Err(failure) if failure.code == Code::Retry => {
            output.note(&format!("Note: The cluster could not confirm the enrollment or the escrow key: {failure}"));
            (consent.escrow, false)
        }
        Err(failure) => return Err(failure.into()),
    };
    if own_token != token.id() {
        output.note("Note: The token was not used, so this machine keeps its domain and its tags.");
    }
    let mut ignored = Vec::new();
    if args.name.as_ref().is_some_and(|name| *name != client.enrollment().name) {
        ignored.push("--name");
        output.note(&format!(
            "Note: --name was ignored. An admin can change the name with {}.",
            command!("nuthatch client rename")
        ));
    }
    if args.owner.is_some_and(|owner| Ownership::from(owner) != consent.ownership) {
        ignored.push("--owner");
        output.note(&format!(
            "Note: --owner was ignored. To change the owner, run {} with the kit.",
            command!("nuthatch recover --owner")
        ));
    }
    if args.no_escrow && escrow.is_some() {
        ignored.push("--no-escrow");
        output.note(&format!(
            "Note: --no-escrow was ignored. To withdraw, run {}.",
            command!("nuthatch escrow consent --withdraw")
        ));
    }
    Ok(EnrollOutcome { is_new: false, ignored, escrow, is_recovery_key })
}

/// Sets up the agent and prints the result. Returns whether the service was started.
async fn start_agent_and_report(
    env: &Env,
    client: &Client,
    args: &EnrollArgs,
    path: &Path,
    outcome: &EnrollOutcome,
    output: CommandOutput,
) -> Result<bool, CliError> {
    let is_new = outcome.is_new;
    let escrow = outcome.escrow;
    let ownership = client.profile().consent.ownership;
    let is_service_data = path == os::system_data_dir();
    let may_start = is_new && !args.no_start && is_service_data;
    let enrollment = client.enrollment();
    let started = may_start && start_service(env, path).await?;
    let is_running = started || !args.run && is_scheduled(env);
    if !is_running {
        manager::write_config(env, path)?;
    }

    let next = next_step(path, is_running, args.run);
    let others = other_readers_text(outcome, ownership);
    let headline = if is_new { "Enrolled this machine" } else { "This machine is already enrolled" };
    let has_kit = client.profile().current_keys().is_kit_confirmed();
    let or_kit = if outcome.has_recovery_key() { "" } else { " or with its recovery kit" };
    let save_kit = if has_kit || outcome.has_recovery_key() {
        String::new()
    } else {
        let when = if is_running || args.run { "Next" } else { "Then" };
        format!("\n{when}, save the recovery kit: {}", command!("nuthatch key export").line())
    };
    let report = EnrollReport {
        acted: is_new,
        ignored: &outcome.ignored,
        client: enrollment.client.to_string(),
        name: &enrollment.name,
        domain: enrollment.domain.to_string(),
        tags: &enrollment.tags,
        enrolled_ms: enrollment.at.0,
        data_dir: path,
        escrow: escrow.map(|key| key.to_string()),
        has_kit,
        started,
    };
    output.result_with_advice(report, || {
        format!(
            "{headline} as {:?} (id {}).\n\
             Enrollment time: {}\n\
             Its backups can be decrypted with its keys in {}{or_kit}.\n\
             {others}\n\
             {next}{save_kit}",
            enrollment.name,
            enrollment.client.short(),
            human::time(enrollment.at),
            path.display()
        )
    });
    Ok(started)
}

/// Says how the agent runs, or how to start it.
fn next_step(data_dir: &Path, is_running: bool, will_run_here: bool) -> String {
    if is_running {
        return format!("Backups now run by themselves: {}", command!("nuthatch schedule status").line());
    }
    if will_run_here {
        let restart = command!("nuthatch node run --config {}", data_dir.join(CONFIG).display()).line();
        return format!("The agent backs up according to the policy until you press Ctrl-C. To restart it: {restart}");
    }
    let mut start = advice::start_agent_command(data_dir);
    if data_dir != os::system_data_dir() {
        start += &format!("\nFor a service that does this, enroll {AS_ADMIN}, without --data-dir.");
    }
    format!(
        "Next, start scheduled backups: {start}\nTo back up once: {}",
        command!("nuthatch snapshot create PATH").line()
    )
}

/// Says who else can decrypt the machine's backups.
fn other_readers_text(outcome: &EnrollOutcome, ownership: Ownership) -> String {
    match (outcome.escrow, ownership) {
        (Some(_), _) if outcome.is_recovery_key => {
            "The recovery key can also decrypt them, from any backup disk and without an entry in the audit log.".into()
        }
        (Some(key), _) => format!("The holders of its domain's escrow key can also decrypt them: {key}"),
        (None, Ownership::Company) => {
            "The company owns this machine: it can enable escrow to decrypt them, and can upgrade the program.".into()
        }
        (None, Ownership::Personal) => "Nobody else can decrypt them, unless you consent to that here.".into(),
    }
}

/// Starts the agent now and at every boot, because a machine whose owner forgets that has no backups.
/// Returns whether it runs.
async fn start_service(env: &Env, data: &Path) -> Result<bool, CliError> {
    match manager::start(env, data).await {
        Ok(()) => Ok(true),
        // Many Linux machines have no systemd, or lack the unit.
        Err(_) if cfg!(target_os = "linux") => Ok(false),
        Err(error) => Err(error.hint(format!(
            "The machine is enrolled, but makes no backups until `{}` succeeds. Then save its recovery kit with \
             {key_export}.",
            advice::start_agent_command(&os::system_data_dir()),
            key_export = command!("nuthatch key export")
        ))),
    }
}
