//! `nuthatch setup`: makes this machine the server of a new cluster.
//!
//! Invariant: every step looks at what exists and does only what is missing, so the command can be repeated after an
//! interruption. It touches no cluster, storage directory or configuration that `setup.json` does not claim.

mod alerts;
mod answers;
mod cluster;
mod copy;
mod join;
mod prompt;
mod recovery_key;
mod server;
mod state;
mod storage;
mod systemd;
mod tcp;
mod web;

use std::path::{Path, PathBuf};

use node_host::human;
use node_session::{
    error::{CliError, Exit},
    keys::kit::RecoveryKey,
    options::{
        args::{HomeArgs, RootKeyArgs},
        value_parsers::label,
    },
    storage::args::{BucketArgs, ProvisionArgs},
    terminal::{json_help, output::Output, signals::StopSignals},
};
use node_web::service::Prepared;
use protocol::{limits::TOKEN_USES_MAX, time::UnixMillis};
use schemars::JsonSchema;
use serde::Serialize;

use self::{
    cluster::Outcome,
    server::Server,
    state::{Stage, State},
};

/// Set up this machine as a backup server.
///
/// Creates a cluster of one orchestrator with a storage, a domain, a retention policy and weekly pruning,
/// and prints a token. Each machine to back up then runs `nuthatch enroll`.
///
/// Where the systemd units are installed, root gets services that start at boot. Elsewhere the server runs
/// in the foreground. On a terminal, the command asks for what is missing. It can be run again after an
/// interruption, and it refuses a cluster that it did not begin.
///
/// To grow the cluster to three orchestrators, run it with --join on two more machines.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report<'_>>("\
Examples:
  nuthatch setup --dir /mnt/backup
  nuthatch setup --dir /mnt/backup --address nas.lan --passphrase-file pass
  nuthatch setup https://s3.us-west-004.backblazeb2.com/my-backups \\
    --credentials-file credentials
  nuthatch setup --join

With --json the server does not stay in the foreground. With --join, the keys
are name, address, code, service and config."))]
pub struct Args {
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
    /// Without systemd: print the command that runs the server, instead of staying in the foreground.
    #[arg(long, help_heading = "Server")]
    no_run: bool,
    #[command(flatten)]
    home: HomeArgs,
    #[command(flatten)]
    web: web::WebArgs,
    #[command(flatten, next_help_heading = "S3")]
    options: BucketArgs,
    #[command(flatten)]
    provision: ProvisionArgs,
}

/// The options, and groups of options, that describe a new cluster.
const FOR_NEW_CLUSTER: [&str; 17] = [
    "storage",
    "dir",
    "sources",
    "machines",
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
];

#[derive(Serialize, JsonSchema)]
struct Report<'a> {
    name: &'a str,
    address: String,
    home: &'a Path,
    storage: &'a str,
    pruning: bool,
    service: bool,
    config: &'a Path,
    token: Option<&'a str>,
    token_uses: Option<u32>,
    token_expires_ms: Option<u64>,
    web: Option<&'a Prepared>,
    recovery_key: Option<Vec<&'static str>>,
}

/// Runs `setup`.
pub async fn run(args: Args, output: Output) -> Result<Exit, CliError> {
    let home = args.home.path()?;
    if args.join {
        return Box::pin(join::run(&args, &home, output)).await;
    }
    let (mut state, mut answers) = answers::gather(&args, &home, output).await?;
    let copy = copy::ask(&args, &state, &home, output).await?;
    let target = alerts::ask(&args, &state, output).await?;
    let page = web::ask(&args.web, &state, &home, output).await?;
    let unshown = recovery_key::ask(&args, &mut state, output)?;
    answers.recovery_key = recovery_key::public(&state, unshown.as_ref())?;
    let mut signals = listen_for_signals()?;
    state.save(&home)?;
    output.status("Starting the server.");
    let mut server = Server::start(&state, &home).await?;
    let configured = signals.guard(Box::pin(cluster::configure(&args, &home, &mut state, answers, copy, output))).await;
    let outcome = match configured.unwrap_or_else(|| Err(CliError::cancelled("the setup was interrupted"))) {
        Ok(outcome) => outcome,
        Err(error) => {
            server.stop().await;
            if state.stage == Stage::Done {
                return Err(error);
            }
            let hint = error.hint.clone().map(|hint| hint + " ").unwrap_or_default();
            return Err(error.hint(format!("{hint}Run `nuthatch setup` again to continue.")));
        }
    };
    // The token is shown only once, so a failure here must not prevent the report.
    let alerts = Box::pin(alerts::add(target, &args.home, output)).await;
    let page = Box::pin(web::configure(page, &home)).await;
    let page = page.inspect_err(|error| output.note(&format!("Warning: the fleet page is not ready: {error}")));
    let stays = server.is_child() && !args.no_run && !output.is_json();
    report(
        &state,
        &outcome,
        &alerts,
        unshown.as_ref(),
        page.as_ref().ok().and_then(Option::as_ref),
        (&home, &server, stays),
        output,
    );
    if !stays {
        server.stop().await;
        return Ok(if page.is_ok() { Exit::Success } else { Exit::Failed });
    }
    server.run_until_signal(&mut signals).await?;
    Ok(Exit::Success)
}

fn listen_for_signals() -> Result<StopSignals, CliError> {
    StopSignals::listen().map_err(|error| CliError::new("internal", format!("cannot listen for signals: {error}")))
}

fn report(
    state: &State,
    outcome: &Outcome,
    alerts: &str,
    unshown: Option<&RecoveryKey>,
    page: Option<&Prepared>,
    (home, server, stays): (&Path, &Server, bool),
    output: Output,
) {
    let Outcome { name, location, copies, is_pruned, token } = outcome;
    let config = state.config(home);
    let report = Report {
        name,
        address: state.socket(state.port),
        home,
        storage: location,
        pruning: *is_pruned,
        service: state.is_service,
        config: &config,
        token: token.as_ref().map(|token| token.text.as_str()),
        token_uses: token.as_ref().map(|token| token.uses),
        token_expires_ms: token.as_ref().map(|token| token.expires_ms),
        web: page,
        recovery_key: unshown.map(|key| key.words.words()),
    };
    output.result_with_advice(report, || {
        let away = tcp::advice(&config);
        let kinds = if away.is_some() { "UDP and TCP" } else { "UDP" };
        let ports = match state.directory {
            Some(_) => format!("{kinds} port {} and TCP port {}", state.port, state.storage_port),
            None => format!("{kinds} port {}", state.port),
        };
        let pruning = if *is_pruned { "weekly" } else { "off" };
        let mut parts = vec![format!(
            "The cluster {name:?} is ready.\n\n\
             Storage    {location}\n\
             Copies     {copies}\n\
             Alerts     {alerts}\n\
             Server     {}, {ports}; open them in the firewall\n\
             Pruning    {pruning}; `nuthatch policy get cluster` shows the retention",
            state.address
        )];
        parts.extend(away);
        parts.push(format!(
            "Keep these safe, away from this machine:\n\
             \x20 - {} and its passphrase, to rebuild the cluster;\n\
             \x20 - {}",
            home.join("root.json").display(),
            recovery_key::to_keep(state)
        ));
        parts.extend(unshown.map(RecoveryKey::text));
        parts.push(web::text(page, state));
        parts.push(match token {
            Some(token) => format!(
                "On each machine to back up, run `nuthatch enroll` as root, and paste this token.\n\
                 It admits {} until {}. Treat it like a password.\n\n{}",
                human::counted(token.uses.into(), "machine"),
                human::time(UnixMillis(token.expires_ms)),
                token.text
            ),
            None => "To add a machine, run `nuthatch token create` here, and `nuthatch enroll` there.".into(),
        });
        parts.push(server.describe(state, &config, stays));
        parts.join("\n\n")
    });
}
