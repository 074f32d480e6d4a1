//! `release status`, which shows the progress of an upgrade across the fleet.

use control::policy::{Policies, PolicyLayers, version_of};
use node_host::{human, text};
use node_session::{
    command,
    error::CliError,
    options::args::HomeArgs,
    render::cause::CauseText,
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    replicated::{Cause, ClientReport},
    wire::ClientStatus,
};
use schemars::JsonSchema;
use semver::Version;
use serde::Serialize;

/// Show the release key and each client's upgrade progress.
///
/// The state of an upgrade is none (no version is set by policy), waiting, done, newer (the client already has a later
/// version) or failed.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ReleaseStatusReport>("\
Example:
  nuthatch release status"))]
pub struct ReleaseStatusArgs {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct ReleaseStatusReport {
    key: Option<String>,
    clients: Vec<ClientUpgradeJson>,
}

#[derive(Serialize, JsonSchema)]
struct ClientUpgradeJson {
    name: String,
    client: String,
    has: Option<String>,
    wanted: Option<String>,
    state: &'static str,
    cause: Option<CauseText>,
}

impl ClientUpgradeJson {
    fn new(client: &ClientStatus, policies: &Policies) -> Self {
        let enrollment = &client.enrollment;
        let report = client.health.as_ref().and_then(|health| Some(&health.report.as_ref()?.1));
        let values = PolicyLayers::of(policies, enrollment).resolve().values();
        let wanted = values.target_version(&enrollment.client);
        let (state, cause) = upgrade_state(report, wanted);
        Self {
            name: enrollment.name.clone(),
            client: enrollment.client.to_string(),
            has: report.and_then(|report| version_of(&report.agent)).map(|version| version.to_string()),
            wanted: wanted.map(Version::to_string),
            state,
            cause: cause.map(CauseText),
        }
    }

    fn row(&self) -> Vec<String> {
        let [has, wanted] = [&self.has, &self.wanted].map(|version| version.as_deref().unwrap_or("-").to_owned());
        let state = self.cause.map_or_else(|| self.state.into(), |cause| format!("{}: {cause}", self.state));
        vec![text::escape_controls(&self.name).into(), has, wanted, state]
    }
}

/// Returns the state of a client's upgrade, and the cause if it failed.
fn upgrade_state(report: Option<&ClientReport>, wanted: Option<&Version>) -> (&'static str, Option<Cause>) {
    let Some(wanted) = wanted else { return ("none", None) };
    let failed =
        report.and_then(|report| report.failed_upgrade.as_ref()).filter(|failed| failed.version == wanted.to_string());
    match (report.and_then(|report| version_of(&report.agent)), failed) {
        (_, Some(failed)) => ("failed", Some(failed.cause)),
        (Some(installed), _) if installed == *wanted => ("done", None),
        (Some(installed), _) if installed > *wanted => ("newer", None),
        _ => ("waiting", None),
    }
}

pub async fn run(args: &ReleaseStatusArgs, output: CommandOutput) -> Result<(), CliError> {
    let (key, policies, mut clients) = OperatorSession::with(&args.home, async |session| {
        let operator = &session.operator;
        Ok((operator.keyset().await?.1.release_key, operator.policies().await?.1, operator.clients().await?))
    })
    .await?;
    clients.retain(|client| !client.is_permanently_revoked());
    clients.sort_by(|one, other| one.enrollment.name.cmp(&other.enrollment.name));
    let report = ReleaseStatusReport {
        key: key.map(|key| key.to_string()),
        clients: clients.iter().map(|client| ClientUpgradeJson::new(client, &policies)).collect(),
    };
    output.result(&report, || {
        let heading = match &report.key {
            Some(key) => format!("Release key: {key}"),
            None => {
                format!("No release key is set. Create one with {}.", command!("nuthatch release key").as_written())
            }
        };
        let mut rows = vec![["NAME", "INSTALLED", "WANTED", "UPGRADE"].map(String::from).to_vec()];
        rows.extend(report.clients.iter().map(ClientUpgradeJson::row));
        format!("{heading}\n\n{}", human::columns(&rows, &[]))
    });
    Ok(())
}
