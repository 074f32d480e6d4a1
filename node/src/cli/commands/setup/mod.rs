//! `nuthatch setup`: makes this machine the server of a new cluster, or of one whose server is lost.
//!
//! Invariant: every step looks at what exists and does only what is missing, so the command can be repeated after an
//! interruption. It touches no cluster, storage directory or configuration that `setup.json` does not claim.

mod answers;
mod at_boot;
mod cluster;
mod household;
mod join;
mod opening;
mod prompt;
mod rebuild;
mod recovery_key;
mod report;
mod server;
mod state;
mod storage;
mod systemd;
mod tcp;
mod this_machine;
mod web;

use std::path::{Path, PathBuf};

use actors_client::RingOpener;
use node_session::{
    advice, command,
    error::{CliError, CommandExit},
    keys::kit::RecoveryKey,
    options::{
        args::{HomeArgs, RootKeyArgs},
        compression::Compression,
        value_parsers::label,
    },
    storage::{
        args::{BucketArgs, ProvisionArgs},
        location::expand_home,
    },
    terminal::{
        input, json_help,
        output::{CommandOutput, print_line},
        signals::StopSignals,
    },
};
use node_web::service::NewWebService;
use protocol::limits::TOKEN_USES_MAX;

use self::{
    answers::GatheredSetup,
    cluster::SetupOutcome,
    report::{SetupReport, SetupSummary},
    server::{ServerLifetime, SetupServer},
    state::{ReturnStage, SetupStage, SetupState},
};
pub use self::{rebuild::own_folders::finish_own_folders, server::advise_start};

/// Set up this machine as a backup server, or rebuild a lost one.
///
/// Creates a cluster of one orchestrator with a storage, a domain, a retention policy and weekly pruning,
/// and prints a token. Each machine to back up then runs `nuthatch enroll`. On a terminal, and without
/// --passphrase-file, the command also asks for this machine's folders, and backs them up at once.
///
/// For several machines under systemd, a terminal offers a household's setup. It asks for one password, shows one sheet
/// with all keys to print, and ends with the address of the page, which adds the machines.
///
/// Where the systemd units are installed, root gets services that start at boot. Elsewhere the server runs
/// in the background after those questions, and a user unit or the crontab starts it at boot. Without questions it
/// runs in the foreground. The command can be run again after an interruption, and it refuses a cluster that it did not
/// begin.
///
/// If the storage holds a cluster, a terminal offers to rebuild its server, which needs the recovery sheet and its
/// passphrase. Scripts give --root-key. The command shows a preview, and refuses while the old server answers. With
/// the words of the recovery key, it also brings back the server's own folders.
///
/// If this server was put back to an image or to an old copy of its files, run the command with --rebuild.
///
/// A server that was set up for this machine alone listens only on 127.0.0.1. To open it to other machines, run the
/// command again with --address. It restarts the server.
///
/// To grow the cluster to three orchestrators, run it with --join on two more machines.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<SetupReport<'_>>("\
Examples:
  nuthatch setup --dir /mnt/backup
  nuthatch setup --dir /mnt/backup --address nas.lan --passphrase-file pass
  nuthatch setup https://s3.us-west-004.backblazeb2.com/my-backups \\
    --credentials-file credentials
  nuthatch setup --join
  nuthatch setup --root-key sheet.html --dir /mnt/backup
  nuthatch setup --root-key - --from /mnt/usb --dir /mnt/new
  nuthatch setup --kit-file -
  nuthatch setup --rebuild

With --json the server does not stay in the foreground. With --join, the keys
are name, address, code, service and config. The preview of a rebuild has the
keys of `cluster rebuild`."))]
pub struct SetupArgs {
    /// The S3 address to store in, written as for `storage add --endpoint`. Without a prefix, `nuthatch` is used.
    #[arg(value_name = "S3-ADDRESS", conflicts_with = "dir")]
    storage: Option<String>,
    /// The directory to store in. Backups go into its subdirectory `nuthatch`.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Only start an orchestrator, and print the `orchestrator add` command that adds it to an existing cluster.
    #[arg(long, conflicts_with_all = FOR_NEW_CLUSTER)]
    join: bool,
    /// The host name or IP address at which the other machines reach this one. Default: its address on the network.
    #[arg(long, value_name = "HOST")]
    address: Option<String>,
    /// The name of the cluster and of its domain. Default: home. With --join, the name of the orchestrator. Default:
    /// the host name.
    #[arg(long, value_parser = label)]
    name: Option<String>,
    /// A directory that every machine backs up. May be given several times. Default: the policy's default sources.
    #[arg(long = "source", value_name = "PATH")]
    sources: Vec<String>,
    /// The number of machines that may join with the first token, within seven days. Default: 5.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(TOKEN_USES_MAX)))]
    machines: Option<u32>,
    /// How strongly the data is compressed: zstd level 1, 3 or 9. It cannot be changed later. Default: level 3.
    #[arg(long, value_enum, value_name = "LEVEL")]
    compression: Option<Compression>,
    /// Prune even if the storage deletes at once, so that a mistake cannot be undone.
    #[arg(long)]
    irreversible: bool,
    /// Create one recovery key of fifteen words, which recovers every machine that accepts it. It is shown once, and is
    /// not stored. A terminal offers this.
    #[arg(long)]
    recovery_key: bool,
    #[command(flatten)]
    root: RootKeyArgs,
    /// The orchestrator's UDP port; 0 picks a free one. Default: 7300.
    #[arg(long, help_heading = "Server")]
    port: Option<u16>,
    /// The TCP port of the built-in storage; 0 picks a free one. Default: 9300.
    #[arg(long, value_name = "PORT", help_heading = "Server")]
    storage_port: Option<u16>,
    /// Do not use systemd, even if the units are installed.
    #[arg(long, help_heading = "Server")]
    no_service: bool,
    /// Without systemd: print the command that runs the server, instead of leaving it running.
    #[arg(long, help_heading = "Server")]
    no_run: bool,
    #[command(flatten)]
    home: HomeArgs,
    #[command(flatten)]
    web: web::WebArgs,
    #[command(flatten)]
    rebuild: rebuild::RebuildArgs,
    #[command(flatten, next_help_heading = "S3")]
    options: BucketArgs,
    #[command(flatten)]
    provision: ProvisionArgs,
}

/// The options, and groups of options, that describe a new cluster.
const FOR_NEW_CLUSTER: [&str; 19] = [
    "storage",
    "dir",
    "sources",
    "machines",
    "compression",
    "irreversible",
    "recovery_key",
    "storage_port",
    "bucket",
    "prefix",
    "region",
    "allow_http",
    "virtual_host",
    "ca_file",
    "CredentialArgs",
    "ProvisionArgs",
    "RootKeyArgs",
    "WebArgs",
    "RebuildArgs",
];

impl SetupArgs {
    /// Whether a person answers the questions. With a passphrase file, it is a script that happens to have a terminal.
    fn is_guided(&self, output: CommandOutput) -> bool {
        input::can_ask(output) && self.root.passphrase_file.is_none()
    }

    /// The storage of the command line, whether that is a directory or a bucket.
    fn storage_address(&self) -> Option<String> {
        // A leading dot tells a relative directory from a host name.
        let directory = self.dir.clone().map(|dir| Path::new(".").join(expand_home(dir)));
        directory.map(|dir| dir.display().to_string()).or_else(|| self.storage.clone())
    }
}

/// The server that a setup works with.
struct StartedServer {
    server: SetupServer,
    signals: StopSignals,
}

/// A cluster that works, and the rest of what the setup must do or show.
struct ReadyCluster {
    outcome: SetupOutcome,
    page: Option<NewWebService>,
    /// The recovery key, if no terminal has shown its words.
    unshown_key: Option<RecoveryKey>,
    is_rebuilt: bool,
    /// The keys with which this machine takes over the lost server's client.
    own_keys: Option<RingOpener>,
}

/// Runs `setup`.
pub async fn run(args: SetupArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    args.options.credential.refuse_role()?;
    let home = args.home.path()?;
    if args.join {
        return Box::pin(join::run(&args, &home, output)).await;
    }
    let mut earlier = SetupState::load(&home)?;
    if rebuild::is_wanted(&args, earlier.as_ref())? {
        return Box::pin(rebuild::run(&args, &home, None, output)).await;
    }
    if let Some(state) = &mut earlier {
        opening::plan(&args, state)?;
    }
    let (mut state, mut answers) = match Box::pin(answers::gather(&args, &home, earlier, output)).await? {
        GatheredSetup::NewCluster(gathered) => *gathered,
        GatheredSetup::LostCluster(source) => return Box::pin(rebuild::run(&args, &home, Some(*source), output)).await,
    };
    let (page, unshown) = if state.is_household {
        (Box::pin(household::ask(&args, &mut state, &mut answers, &home, output)).await?, None)
    } else {
        let page = web::ask(&args, &state, &home, answers.passphrase.as_ref(), output).await?;
        (page, recovery_key::ask(&args, &mut state, &home, output)?)
    };
    answers.recovery_key = recovery_key::public_key(&state, unshown.as_ref())?;

    Box::pin(opening::begin(&mut state, &home, output)).await?;
    let steps = async |state: &mut SetupState| {
        Box::pin(opening::finish(&args, state, &home, output)).await?;
        Box::pin(cluster::configure(&args, &home, state, answers, output)).await
    };
    let (running, outcome) = Box::pin(start_server_and(&args, &home, &mut state, steps, output)).await?;
    let ready = ReadyCluster { outcome, page, unshown_key: unshown, is_rebuilt: false, own_keys: None };
    Box::pin(conclude(&args, &home, &mut state, running, ready, output)).await
}

/// Starts the server, and runs the `steps` that need it. If they fail or are interrupted, it stops the server again,
/// unless one was running before this command.
async fn start_server_and<T>(
    args: &SetupArgs,
    home: &Path,
    state: &mut SetupState,
    steps: impl AsyncFnOnce(&mut SetupState) -> Result<T, CliError>,
    output: CommandOutput,
) -> Result<(StartedServer, T), CliError> {
    let mut signals = StopSignals::listen()?;
    state.is_retiring = false;
    state.save(home)?;
    output.status("Starting the server.");
    let lifetime = if state.was_running { ServerLifetime::Background } else { ServerLifetime::of(args, output) };
    let mut server = SetupServer::start(state, home, lifetime).await?;
    let done = signals.run_until_signal(Box::pin(steps(state))).await;
    let error = match done.unwrap_or_else(|| Err(CliError::cancelled("the setup was interrupted"))) {
        Ok(done) => return Ok((StartedServer { server, signals }, done)),
        Err(error) => error,
    };
    // A server that was running before goes on serving this machine.
    if !state.was_running {
        server.stop().await;
    }
    if state.stage == SetupStage::Done {
        return Err(error);
    }
    let hint = error.hint.clone().map(|hint| hint + " ").unwrap_or_default();
    Err(error.hint(format!("{hint}Run {} again to continue.", command!("nuthatch setup"))))
}

/// Adds the fleet page, prints the result, and backs up this machine.
async fn conclude(
    args: &SetupArgs,
    home: &Path,
    state: &mut SetupState,
    StartedServer { mut server, mut signals }: StartedServer,
    ReadyCluster { outcome, page, unshown_key: unshown, is_rebuilt, own_keys }: ReadyCluster,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    // The token is shown only once, so neither a failure here nor a long backup may come before the result.
    let page = Box::pin(web::configure(page, home)).await;
    let page = page.and_then(|page| household::finish_page(state, home).map(|()| page));
    let page = page.inspect_err(|error| output.note(&format!("Warning: the page is not ready: {error}")));
    let mut exit = if page.is_ok() { CommandExit::Success } else { CommandExit::Failed };
    let page = page.ok().flatten();
    // This may take hours, in which the page already brings other machines back.
    let own_folders = Box::pin(rebuild::own_folders::bring_back(args, state, home, own_keys, output));
    let returned = signals.run_until_signal(own_folders).await;
    match returned.unwrap_or_else(|| Err(CliError::cancelled("the setup was interrupted"))) {
        Ok(CommandExit::Success) => {}
        Ok(unfinished) => exit = unfinished,
        Err(error) => {
            output.error(&error);
            exit = error.exit();
        }
    }
    let summary =
        SetupSummary { state, home, outcome: &outcome, page: page.as_ref(), unshown_key: unshown.as_ref(), is_rebuilt };

    if state.is_household || state.former_client.is_some() {
        let mut agent = None;
        let server_keeps_running = state.is_service || server.lifetime == ServerLifetime::Background;
        if state.own_sources.is_some() && server_keeps_running {
            match Box::pin(this_machine::start_agent(state.is_service)).await {
                Ok(started) => agent = started,
                Err(error) => {
                    output.error(&error);
                    exit = CommandExit::Failed;
                }
            }
        } else if state.return_stage() == Some(ReturnStage::Done) {
            let start = advice::start_agent_command(&this_machine::data_dir()?);
            output.note(&format!("Note: To back up the server's own folders again, start its agent: {start}"));
        }
        summary.print(Some(server.hand_over(state, home, agent.as_ref()).await), output);
    } else if state.own_sources.is_some() && args.is_guided(output) {
        summary.print(None, output);
        let backup = Box::pin(protect_this_machine(home, state, &server, output)).await;
        exit = if exit == CommandExit::Success { backup } else { exit };
    } else {
        summary.print(Some(server.hand_over(state, home, None).await), output);
    }
    server.finish(&mut signals).await?;
    Ok(exit)
}

/// Makes the first backup and starts the agent. Whatever fails, it says how to stop what is running.
async fn protect_this_machine(
    home: &Path,
    state: &mut SetupState,
    server: &SetupServer,
    output: CommandOutput,
) -> CommandExit {
    let failed = |error: CliError| {
        output.error(&error);
        CommandExit::Failed
    };
    let mut exit = CommandExit::Success;
    if !state.is_backed_up {
        exit = Box::pin(this_machine::back_up(output)).await.unwrap_or_else(failed);
        state.is_backed_up = exit != CommandExit::Failed;
        exit = state.save(home).map_or_else(failed, |()| exit);
    }
    let mut agent = None;
    if server.lifetime == ServerLifetime::Background {
        match Box::pin(this_machine::start_agent(state.is_service)).await {
            Ok(started) => {
                agent = started;
                let status = command!("nuthatch schedule status");
                print_line(&format!("Later backups follow by themselves: {}", status.line()));
            }
            Err(error) => exit = failed(error),
        }
    }
    print_line(&advice::render(&server.hand_over(state, home, agent.as_ref()).await));
    exit
}
