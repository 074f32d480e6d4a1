//! Joining.

use std::{os::unix::process::CommandExt as _, path::Path, process::Stdio, time::Duration};

use actors::client::{Client, Profile, enroll::join_cluster, is_scheduled};
use control::keys::Consent;
use env::Env;
use protocol::{
    decided::Ownership,
    token::{self, Token},
};
use serde_json::json;

use super::{
    args::Enroll,
    escrow, key,
    session::again,
    session::{ClientSession, client_env},
};
use crate::{
    env::host_name,
    error::{CliError, Exit},
    terminal::{human, input, output::Output, text::word},
    text_file,
};

/// The unit of the resident client, and the data directory with which that runs.
const SERVICE: &str = "nuthatch-client";
const SERVICE_DATA: &str = "/var/lib/nuthatch";
/// The configuration, in the data directory, with which the agent runs where there is no service.
const CONFIG: &str = "client.toml";
/// How many seconds it may take to start.
const SERVICE_SECS: u32 = 10;

/// `enroll`.
pub async fn enroll(args: Enroll, output: Output) -> Result<(), CliError> {
    let text = match &args.token_file {
        Some(path) => input::read_word(token::TEXT, path)?,
        None => text_file::word(token::TEXT, &input::read_stdin("Token: ")?),
    };
    let token: Token = text.parse().map_err(|error| CliError::invalid(format!("{error}")))?;
    let path = args.data.path()?;
    let name = args.name.unwrap_or_else(host_name);
    let real = client_env(&path).await?;
    let is_new = Profile::enrolled(&*real.env().disk).is_err();
    let joined = match join_cluster(real.env(), &token, &name).await {
        Ok(joined) => joined,
        Err(failure) => {
            real.close().await;
            return Err(failure.into());
        }
    };
    let warning = joined.is_name_in_use.then(|| {
        format!(
            "Another client has the same name, so commands need an id to tell the two apart. An admin renames this \
             one with `nuthatch client rename {} NAME`.",
            joined.enrollment.client.short()
        )
    });
    let may_start = is_new && !args.no_start && path == Path::new(SERVICE_DATA);
    let (env, mut session) = (real.env().clone(), ClientSession::of(real)?);
    let done = settle(
        &env,
        &mut session.client,
        (is_new, args.owner.map(Into::into)),
        (&path, may_start, args.run),
        warning,
        output,
    )
    .await;
    let started = session.close(done).await?;
    if args.run && !started {
        let _ = output.finish(Exit::Success);
        let program = std::env::current_exe().map_err(|error| CliError::file("find", Path::new("nuthatch"), &error))?;
        let mut agent = std::process::Command::new(&program);
        return Err(CliError::file(
            "run",
            &program,
            &agent.args(["node", "run", "--config"]).arg(path.join(CONFIG)).exec(),
        ));
    }
    Ok(())
}

/// Pins what the domain says of escrow, if the machine has joined just now; tells of it, and offers the recovery kit.
/// Returns whether the service was started.
async fn settle(
    env: &Env,
    client: &mut Client,
    (is_new, ownership): (bool, Option<Ownership>),
    (path, may_start, runs): (&Path, bool, bool),
    warning: Option<String>,
    output: Output,
) -> Result<bool, CliError> {
    let ownership = ownership.unwrap_or(client.profile().consent.ownership);
    let asked = client.escrow_asked().await.map_err(again)?;
    let consent = Consent { ownership, escrow: if is_new { asked } else { client.profile().consent.escrow } };
    client.consent(consent).await?;
    let escrow = consent.seals_to(asked);
    escrow::deposit(client, output).await;
    let (enrollment, started) = (client.enrollment(), may_start && start_service(env).await);
    let object = json!({
        "client": enrollment.client.to_string(),
        "name": enrollment.name,
        "domain": enrollment.domain.to_string(),
        "tags": enrollment.tags,
        "enrolled_ms": enrollment.at.0,
        "data_dir": path,
        "escrow": escrow.map(|key| key.to_string()),
        "started": started,
    });
    let config = path.join(CONFIG);
    if !started && !config.exists() {
        let text = format!("data_dir = {}\nroles = [\"client\"]\n", toml::Value::from(&*path.to_string_lossy()));
        env.disk.replace(CONFIG, text.as_bytes()).map_err(|error| CliError::file("write", &config, &error))?;
    }
    let agent = format!("nuthatch node run --config {}", word(&config.to_string_lossy()));
    let next = match (started, runs) {
        (true, _) => "The resident client runs, and backs up as the policy says: nuthatch schedule status\nNext".into(),
        (_, true) => format!("It backs up as the policy says until you press Ctrl-C. To start it again: {agent}\nNext"),
        _ => format!(
            "Next: systemctl enable --now nuthatch-client, which backs up as the policy says; or nuthatch snapshot create PATH\nWithout systemd: {agent}\nThen"
        ),
    };
    let others = match (escrow, ownership) {
        (Some(key), _) => format!("So does whoever has the private half of its domain's escrow key, {key}."),
        (None, Ownership::Company) => {
            "It is the company's, which can switch on escrow, and then opens them too; and can upgrade its program."
                .into()
        }
        (None, Ownership::Personal) => "Nobody else does, unless somebody agrees to that here.".into(),
    };
    output.result(object, || {
        format!(
            "This machine has joined as {:?}, client {}, on {}.\nIts keys, in {}, and its recovery kit open its backups. {others}\n{next}: nuthatch key export",
            enrollment.name,
            enrollment.client.short(),
            human::time(enrollment.at),
            path.display()
        )
    });
    if let Some(warning) = warning {
        output.note(&format!("Note: {warning}"));
    }
    key::offer(client, output).await.map(|()| started)
}

/// Whether the resident client runs now, and after each boot: who forgets that has no backups.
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
