//! `storage check`, which tests the guarantees that a storage enforces.

use node_host::human;
use node_s3::client::{ProbeResult, ProbeVerdict};
use node_session::{
    error::{CliError, CommandExit},
    options::{args::HomeArgs, value_parsers::label},
    session::OperatorSession,
    storage::{
        args::CredentialArgs,
        find_or_only,
        probe::{ProbeResultJson, probe},
        read_credential, storages,
    },
    terminal::{json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

/// The width at which a finding's consequence is wrapped, so that the table fits a common terminal.
const WRAP_WIDTH: usize = 76;

/// Test whether a storage is safe to use.
///
/// Some S3 servers accept options that they do not enforce, so each guarantee is tested with real requests: whether
/// written objects can be read back, whether tickets are enforced, whether the credential can delete or overwrite
/// objects, versioning, lifecycle rules, object locks and the server's clock. The test objects are written under
/// cluster/probe, and are deleted afterwards if the credential allows it.
///
/// You must supply the credential, because the orchestrators keep theirs encrypted. You can also test a new credential
/// before you give it to them.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<StorageCheckReport>("\
Examples:
  nuthatch storage check --credentials-file ~/.aws/credentials
  nuthatch storage check main --access-key-file access \\
    --secret-key-file secret

Each check has the verdict good, note, warning or bad. The exit code is 1 if
any is bad, which means that the storage should not be used."))]
pub struct StorageCheckArgs {
    /// The storage or the copy. Default: the only storage.
    #[arg(value_parser = label)]
    name: Option<String>,
    #[command(flatten)]
    credential: CredentialArgs,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct StorageCheckReport {
    name: String,
    repository: String,
    usable: bool,
    checks: Vec<ProbeResultJson>,
}

pub async fn run(args: StorageCheckArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let credential = read_credential(&args.credential)?;
    let session = OperatorSession::open(&args.home.path()?).await?;
    let probed = async {
        let all_storages = storages(&session).await?;
        let storage = match args.name.as_deref().and_then(|name| super::copy::find_location(&all_storages, name)) {
            Some((storage, copy)) if copy.slot != storage.primary().slot => copy.storage,
            _ => find_or_only(&all_storages, args.name.as_deref())?,
        };
        actors_operator::refuse_foreign_repository(session.env(), &storage, &credential).await?;
        let findings = probe(session.env(), &storage, &credential).await?;
        Ok((storage, findings))
    };
    let probed = probed.await;
    let (storage, findings) = session.close(probed).await?;
    let usable = findings.iter().all(|finding| finding.verdict < ProbeVerdict::Bad);
    let checks = findings.iter().map(ProbeResultJson::new).collect();
    let report = StorageCheckReport { name: storage.name, repository: storage.repository.to_string(), usable, checks };
    output.result(report, || findings_table(&findings));
    Ok(if usable { CommandExit::Success } else { CommandExit::Failed })
}

/// Formats each finding, with its consequence below it.
fn findings_table(findings: &[ProbeResult]) -> String {
    let mut rows = vec![["", "CHECK", "RESULT"].map(String::from).to_vec()];
    for finding in findings {
        let check = finding.check.replace('_', " ");
        rows.push(vec![finding.verdict.to_string(), check, finding.observation.clone()]);
        rows.extend(wrap_lines(&finding.consequence).into_iter().map(|line| vec![String::new(), String::new(), line]));
    }
    human::columns(&rows, &[])
}

/// A text in lines of at most `WRAP_WIDTH` characters, as far as its words allow.
fn wrap_lines(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ').filter(|word| !word.is_empty()) {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= WRAP_WIDTH => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.into()),
        }
    }
    lines
}
