//! Checking what storages really enforce.

use actors::operator;
use env::{Env, store::StoreError};
use protocol::record::{Storage, StorageCredential};
use serde_json::{Value, json};

use super::{
    super::{args::StorageCheck, session::OperatorSession},
    among, read_credential, storages,
};
use crate::{
    error::{CliError, Exit},
    s3::{Finding, S3Storages, Verdict},
    terminal::{human, output::Output},
};

/// Characters of a line of what follows: beside the columns before it, it fits a common terminal.
const WIDTH: usize = 76;

/// Tries a storage with a credential.
async fn probe(env: &Env, storage: &Storage, credential: &StorageCredential) -> Result<Vec<Finding>, CliError> {
    let s3 = S3Storages::new(env.clock.clone(), env.blocking.clone());
    match s3.probe(storage, credential, env.rng.array()).await {
        Err(error @ StoreError::Refused { .. }) if s3.needs_other_headers(storage, credential).await => Err(about(storage, error)
            .hint("The storage now needs other upload headers, so backups fail. Run `nuthatch storage add` again with --adopt.")),
        found => found.map_err(|error| about(storage, error)),
    }
}

/// Tries a storage that is being added, and notes in its record what it needs.
pub async fn adapt(env: &Env, storage: &mut Storage, credential: &StorageCredential) -> Result<Vec<Finding>, CliError> {
    let s3 = S3Storages::new(env.clock.clone(), env.blocking.clone());
    s3.adapt(storage, credential, env.rng.array()).await.map_err(|error| about(storage, error))
}

/// An error that names the storage's location.
pub fn about(storage: &Storage, error: StoreError) -> CliError {
    let trouble = CliError::from(error);
    let place = format!("{} bucket {}", storage.endpoint, storage.bucket);
    CliError { message: format!("{place}: {}", trouble.message), ..trouble }
}

/// `storage check`.
pub async fn check(args: StorageCheck, output: Output) -> Result<Exit, CliError> {
    let credential = read_credential(&args.credential)?;
    let session = OperatorSession::open(&args.home.path()?).await?;
    let checked = async {
        let storage = chosen(&storages(&session).await?, args.name.as_deref())?;
        operator::refuse_foreign(session.env(), &storage, &credential).await?;
        let findings = probe(session.env(), &storage, &credential).await?;
        Ok((storage, findings))
    };
    let checked = checked.await;
    let (storage, findings) = session.close(checked).await?;
    let usable = findings.iter().all(|finding| finding.verdict < Verdict::Bad);
    let object = json!({
        "name": storage.name,
        "repository": storage.repository.to_string(),
        "usable": usable,
        "checks": json(&findings),
    });
    output.result(object, || table(&findings));
    Ok(if usable { Exit::Success } else { Exit::Failed })
}

/// The storage that is meant.
pub fn chosen(known: &[Storage], name: Option<&str>) -> Result<Storage, CliError> {
    match (name, known) {
        (Some(name), _) => among(known, name).cloned(),
        (None, [one]) => Ok(one.clone()),
        (None, []) => Err(CliError::not_found("there is no storage yet").hint("Add one: nuthatch storage add")),
        (None, several) => {
            let names: Vec<&str> = several.iter().map(|storage| storage.name.as_str()).collect();
            Err(CliError::usage("there are several storages").hint(format!("Say which: {}.", names.join(", "))))
        }
    }
}

/// What follows from findings that are a danger.
pub fn dangers(findings: &[Finding]) -> impl Iterator<Item = String> {
    let is_lesser_form = |finding: &Finding| finding.check == "upload_headers" && finding.verdict > Verdict::Good;
    let danger = move |finding: &&Finding| finding.verdict >= Verdict::Warning || is_lesser_form(finding);
    findings.iter().filter(danger).map(|finding| format!("{} {}", finding.found, finding.follows))
}

/// For scripts.
pub fn json(findings: &[Finding]) -> Vec<Value> {
    let object = |finding: &Finding| {
        json!({
            "check": finding.check,
            "verdict": finding.verdict.to_string(),
            "found": finding.found,
            "follows": finding.follows,
        })
    };
    findings.iter().map(object).collect()
}

/// For people: what was found, and below it what follows.
fn table(findings: &[Finding]) -> String {
    let mut rows = vec![["", "CHECK", "FOUND"].map(String::from).to_vec()];
    for finding in findings {
        let check = finding.check.replace('_', " ");
        rows.push(vec![finding.verdict.to_string(), check, finding.found.clone()]);
        rows.extend(wrapped(finding.follows).into_iter().map(|line| vec![String::new(), String::new(), line]));
    }
    human::columns(&rows, &[])
}

/// A text in lines of at most `WIDTH` characters, as far as its words allow.
fn wrapped(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ').filter(|word| !word.is_empty()) {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= WIDTH => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.into()),
        }
    }
    lines
}
