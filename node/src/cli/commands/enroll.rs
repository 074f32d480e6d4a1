//! `nuthatch enroll`: joins a cluster with a token, and starts the agent.

use std::{
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use actors::client::{Client, Profile, identity::enroll::join_cluster, is_scheduled};
use control::escrow::Consent;
use env::Env;
use node_host::{host_name, human, text::word, text_file};
use node_session::{
    error::{CliError, Exit},
    keys::{custody, custody::Owner, kit},
    options::{args::DataArgs, value_parsers::label},
    session::{ClientSession, again, client_env},
    terminal::{input, json_help, output::Output},
};
use protocol::{
    replicated::Ownership,
    token::{self, Token},
};
use schemars::JsonSchema;
use serde::Serialize;

/// The agent's systemd unit, and the data directory that the unit uses.
const SERVICE: &str = "nuthatch-client";
const SERVICE_DATA: &str = "/var/lib/nuthatch";
/// The agent's configuration in the data directory, for machines without the service.
const CONFIG: &str = "client.toml";
/// The number of seconds that the service may take to start.
const SERVICE_SECS: u32 = 10;

/// Enroll this machine in a cluster.
///
/// The token is read from a file or from standard input. It is not accepted as an argument, because other users of this
/// machine could see it there. If enrollment is interrupted, run the command again with the same token.
///
/// If the systemd unit nuthatch-client is installed, the command starts it. This agent then backs up the machine
/// according to its policy.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report<'_>>("\
Examples:
  nuthatch enroll --token-file token
  ssh operator nuthatch token create --domain laptops | nuthatch enroll"))]
pub struct Args {
    /// Read the token from this file instead of standard input.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// The client's name. Default: the host name.
    #[arg(long, value_parser = label)]
    name: Option<String>,
    /// The owner of this machine. Default: personal.
    #[arg(long, value_enum, ignore_case = true)]
    owner: Option<Owner>,
    /// Do not start the agent.
    #[arg(long)]
    no_start: bool,
    /// Without the systemd service, run the agent in the foreground until Ctrl-C.
    #[arg(long, conflicts_with = "no_start")]
    run: bool,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Serialize, JsonSchema)]
struct Report<'a> {
    client: String,
    name: &'a str,
    domain: String,
    tags: &'a [String],
    enrolled_ms: u64,
    data_dir: &'a Path,
    escrow: Option<String>,
    started: bool,
}

/// Runs `enroll`.
pub async fn run(args: Args, output: Output) -> Result<Exit, CliError> {
    let text = match &args.token_file {
        Some(path) => input::read_word(token::TEXT, path)?,
        None => text_file::word(token::TEXT, &input::read_stdin("Token: ")?),
    };
    let token: Token = text.parse().map_err(|error| CliError::invalid(format!("{error}")))?;
    let path = args.data.path()?;
    let name = args.name.clone().unwrap_or_else(host_name);
    let real = client_env(&path).await?;
    let is_new = Profile::enrolled(&*real.env().disk).is_err();
    let joined = match join_cluster(real.env(), &token, &name).await {
        Ok(joined) => joined,
        Err(failure) => {
            real.close().await;
            return Err(failure.into());
        }
    };
    let (env, mut session) = (real.env().clone(), ClientSession::of(real)?);
    let done = async {
        let started = finish(&env, &mut session.client, &args, &path, is_new, output).await?;
        if joined.is_name_in_use {
            output.note(&format!(
                "Note: Another client has the same name, so commands need an id to distinguish the two. An admin can \
                 rename this one with `nuthatch client rename {} NAME`.",
                joined.enrollment.client.short()
            ));
        }
        kit::offer(&mut session.client, output).await.map(|()| started)
    };
    let done = Box::pin(done).await;
    let started = session.close(done).await?;
    if args.run && !started {
        let _ = output.finish(Exit::Success);
        let program = std::env::current_exe().map_err(|error| CliError::file("find", Path::new("nuthatch"), &error))?;
        let error =
            std::process::Command::new(&program).args(["node", "run", "--config"]).arg(path.join(CONFIG)).exec();
        return Err(CliError::file("run", &program, &error));
    }
    Ok(Exit::Success)
}

/// Pins the domain's escrow key if the client is new, sets up the agent and prints the result.
/// Returns whether the service was started.
async fn finish(
    env: &Env,
    client: &mut Client,
    args: &Args,
    path: &Path,
    is_new: bool,
    output: Output,
) -> Result<bool, CliError> {
    let ownership = args.owner.map_or(client.profile().consent.ownership, Into::into);
    let asked = client.escrow_asked().await.map_err(again)?;
    let consent = Consent { ownership, escrow: if is_new { asked } else { client.profile().consent.escrow } };
    client.consent(consent).await?;
    let escrow = consent.effective_key(asked);
    custody::deposit(client, output).await;
    let may_start = is_new && !args.no_start && path == Path::new(SERVICE_DATA);
    let (enrollment, started) = (client.enrollment(), may_start && start_service(env).await);
    let config = path.join(CONFIG);
    if !started && !config.exists() {
        let text = format!("data_dir = {}\nroles = [\"client\"]\n", toml::Value::from(&*path.to_string_lossy()));
        env.disk.replace(CONFIG, text.as_bytes()).map_err(|error| CliError::file("write", &config, &error))?;
    }
    let agent = format!("nuthatch node run --config {}", word(&config.to_string_lossy()));
    let next = match (started, args.run) {
        (true, _) => "The agent is running and backs up according to the policy: nuthatch schedule status\nNext".into(),
        (_, true) => {
            format!("The agent backs up according to the policy until you press Ctrl-C. To restart it: {agent}\nNext")
        }
        _ => format!(
            "Next, start scheduled backups: systemctl enable --now {SERVICE}\n\
             Without systemd: {agent}\n\
             To back up once: nuthatch snapshot create PATH\n\
             Then"
        ),
    };
    let others = match (escrow, ownership) {
        (Some(key), _) => format!("The holders of its domain's escrow key can also decrypt them: {key}"),
        (None, Ownership::Company) => {
            "The company owns this machine: it can enable escrow to decrypt them, and can upgrade the program.".into()
        }
        (None, Ownership::Personal) => "Nobody else can decrypt them, unless you consent to escrow here.".into(),
    };
    let report = Report {
        client: enrollment.client.to_string(),
        name: &enrollment.name,
        domain: enrollment.domain.to_string(),
        tags: &enrollment.tags,
        enrolled_ms: enrollment.at.0,
        data_dir: path,
        escrow: escrow.map(|key| key.to_string()),
        started,
    };
    output.result(report, || {
        format!(
            "Enrolled this machine as {:?} (client {}).\n\
             Enrollment time: {}\n\
             Its backups can be decrypted with its keys in {} or with its recovery kit.\n\
             {others}\n\
             {next}, save the recovery kit: nuthatch key export",
            enrollment.name,
            enrollment.client.short(),
            human::time(enrollment.at),
            path.display()
        )
    });
    Ok(started)
}

/// Starts the agent now and at every boot, because a machine whose owner forgets that has no backups.
/// Returns whether it runs.
async fn start_service(env: &Env) -> bool {
    let mut start = tokio::process::Command::new("systemctl");
    start.args(["enable", "--now", SERVICE]).stdin(Stdio::null());
    if start.output().await.is_ok_and(|ended| ended.status.success()) {
        for _ in 0..SERVICE_SECS {
            env.clock.sleep(Duration::from_secs(1)).await;
            if is_scheduled(env) {
                return true;
            }
        }
    }
    false
}
