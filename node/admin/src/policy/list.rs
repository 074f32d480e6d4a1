//! `policy list` and `policy get`, which print the stored policies.

use node_host::{human, text};
use node_session::{
    command,
    error::CliError,
    lookup::selectors::SelectorNames,
    options::args::HomeArgs,
    render::policy_text,
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

/// List all policies and their settings.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PolicyListReport>("\
Example:
  nuthatch policy list"))]
pub struct PolicyListArgs {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct PolicyListReport {
    number: u64,
    policies: Vec<PolicyJson>,
}

#[derive(Serialize, JsonSchema)]
struct PolicyJson {
    who: String,
    settings: Vec<String>,
}

pub async fn list(args: PolicyListArgs, output: CommandOutput) -> Result<(), CliError> {
    let report = OperatorSession::with(&args.home, async |session| {
        let (number, stored) = session.operator.policies().await?;
        let names = SelectorNames::new(session);
        let mut policies = Vec::new();
        for (selector, layer) in &stored {
            policies.push(PolicyJson { who: names.format(selector).await, settings: policy_text::lines(layer) });
        }
        Ok(PolicyListReport { number, policies })
    })
    .await?;
    output.result(&report, || {
        if report.policies.is_empty() {
            return format!(
                "No policy is set, so clients back up daily with the defaults in {}.\nTo set one, see {}.",
                command!("nuthatch policy fields").as_written(),
                command!("nuthatch policy set --help").as_written()
            );
        }
        let mut rows = vec![["POLICY", "SETTINGS"].map(String::from).to_vec()];
        for PolicyJson { who, settings } in &report.policies {
            let labels = [who.as_str()].into_iter().chain(std::iter::repeat(""));
            rows.extend(
                labels
                    .zip(settings)
                    .map(|(who, line)| vec![text::escape_controls(who).into(), text::escape_controls(line).into()]),
            );
        }
        human::columns(&rows, &[])
    });
    Ok(())
}

/// Print one policy as TOML.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PolicyGetReport<'_>>("\
Example:
  nuthatch policy get tag:laptop"))]
pub struct PolicyGetArgs {
    /// The policy to print: a machine's name, or cluster, domain:NAME, tag:NAME or client:NAME.
    #[arg(value_name = "WHO")]
    who: String,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct PolicyGetReport<'a> {
    who: &'a str,
    number: u64,
    toml: &'a str,
    settings: Vec<String>,
}

pub async fn get(args: PolicyGetArgs, output: CommandOutput) -> Result<(), CliError> {
    let (selector, (number, mut policies)) = OperatorSession::with(&args.home, async |session| {
        Ok((SelectorNames::new(session).parse(&args.who).await?, session.operator.policies().await?))
    })
    .await?;
    let layer = policies.remove(&selector).unwrap_or_default();
    let toml = policy_text::write(&layer);
    let report = PolicyGetReport { who: &args.who, number, toml: &toml, settings: policy_text::lines(&layer) };
    output.result(report, || {
        if layer.is_empty() {
            "# This policy has no settings.".into()
        } else {
            toml.lines().map(|line| format!("{}\n", text::escape_controls(line))).collect()
        }
    });
    Ok(())
}
