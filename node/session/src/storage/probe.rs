//! Probes of what a storage enforces, and their findings in JSON.

use control::{
    advice::sentences::{OutageCause, classify_outage},
    problem::{ProblemText, copy_refuses_role},
    text::escape_controls,
};
use env::{Env, store::StoreError};
use node_s3::client::{ProbeResult, ProbeVerdict, S3Storages};
use protocol::{
    record::{Location, Storage, StorageCredential, StorageFlag},
    replicated::IssueKind,
    wire,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{command, error::CliError, session::OperatorSession};

const ROLE_CHECK: &str = "role";
const REFUSED_ROLE_ADVICE: &str = "Check that the provider in [[bucket_role]] gives a credential for this bucket.";

/// Probes a storage with a credential.
#[env::boxed]
pub async fn probe(env: &Env, storage: &Storage, credential: &StorageCredential) -> Result<Vec<ProbeResult>, CliError> {
    let s3 = S3Storages::new(env.clock.clone(), env.blocking.clone());
    match s3.probe(storage, credential, env.rng.array()).await {
        Err(error @ StoreError::Refused { .. }) if s3.needs_other_headers(storage, credential).await => {
            Err(error_at(storage, error).hint(format!(
                "The storage now needs different upload headers, so backups fail. Run {} again with --adopt.",
                command!("nuthatch storage add")
            )))
        }
        Err(error) => Err(error_at(storage, error)),
        Ok(findings) => Ok(with_credential_finding(findings, storage, credential)),
    }
}

/// Has the leader read a new location once a month if it is a built-in storage, where that costs nothing and finds a
/// failing disk early. Only the answer for its marker shows that, so the location must have been added.
pub async fn schedule_reading_of_disk(
    session: &OperatorSession,
    location: &mut Location,
    credential: &StorageCredential,
) -> Result<(), CliError> {
    let store = session.env().storages.store(&location.storage, credential)?;
    if store.space().await.is_ok_and(|space| space.disk.is_some()) {
        location.settings.read_every_secs = Some(protocol::limits::COPY_READ_EVERY_SECS);
        session
            .operator
            .set_location_settings(location.storage.repository, location.slot, location.settings.clone())
            .await?;
    }
    Ok(())
}

/// Probes a storage that is being added, and notes in its record what it needs.
#[env::boxed]
pub async fn adapt(
    env: &Env,
    storage: &mut Storage,
    credential: &StorageCredential,
) -> Result<Vec<ProbeResult>, CliError> {
    let s3 = S3Storages::new(env.clock.clone(), env.blocking.clone());
    let findings = s3.adapt(storage, credential, env.rng.array()).await.map_err(|error| error_at(storage, error))?;
    Ok(with_credential_finding(findings, storage, credential))
}

/// Adds a warning if the credential is temporary. No probe detects that, because it works until it expires.
fn with_credential_finding(
    mut findings: Vec<ProbeResult>,
    storage: &Storage,
    credential: &StorageCredential,
) -> Vec<ProbeResult> {
    if credential.session_token.is_some() && !storage.has_flag(StorageFlag::Role) {
        findings.push(ProbeResult::warning(
            "credential",
            "The credential is temporary: it has a session token.",
            "Nuthatch cannot renew it, and cannot use the bucket once it has expired. Use a permanent access key, or a role.",
        ));
    }
    findings
}

/// Returns a finding for each orchestrator whose role gives no credential, or one that the location refuses, after a
/// location with a role was added. They are warnings if another orchestrator has a credential that is not refused.
#[env::boxed]
pub async fn role_findings(session: &OperatorSession, location: &Storage) -> Vec<ProbeResult> {
    if !location.has_flag(StorageFlag::Role) {
        return Vec::new();
    }
    // The location has been added, so a failure here is left to `status`.
    let Ok(roster) = session.operator.roster().await else { return Vec::new() };
    // This makes each orchestrator wait for its provider's first answer, and try that credential on the location.
    let all_diagnostics = session.operator.call_each_node(&roster, wire::GetDiagnostics {}).await;
    let statuses = session.operator.call_each_node(&roster, wire::Status {}).await;

    let mut findings = Vec::new();
    let mut has_credential = false;
    for (((node, _), status), diagnostics) in roster.nodes.iter().zip(statuses).zip(all_diagnostics) {
        let Ok(status) = status else { continue };
        let as_primary = diagnostics.ok().and_then(|diagnostics| find_primary_refusal(diagnostics, location));
        if let Some(refusal) = as_primary.or_else(|| find_copy_refusal(&status, location)) {
            let observation = format!("{}: {}.", node.name, refusal.trim_end_matches('.'));
            findings.push(ProbeResult::warning(ROLE_CHECK, escape_controls(&observation), REFUSED_ROLE_ADVICE));
            continue;
        }
        let mut issues = status.health_issues.clone();
        issues.retain(|issue| issue.kind == IssueKind::Credential);
        has_credential |= issues.is_empty();
        for problem in issues.iter().map(ProblemText::from) {
            let observation = escape_controls(&format!("{}: {}", node.name, problem.summary())).into_owned();
            findings.push(ProbeResult::warning(ROLE_CHECK, observation, &escape_controls(&problem.next_step)));
        }
    }
    if !has_credential {
        for finding in &mut findings {
            finding.verdict = ProbeVerdict::Bad;
        }
    }
    findings
}

/// The error with which a primary has refused an orchestrator's credential.
fn find_primary_refusal(diagnostics: wire::NodeDiagnostics, location: &Storage) -> Option<String> {
    let unreachable = diagnostics.unreachable.into_iter().find(|unreachable| unreachable.storage == location.name)?;
    let is_refused =
        matches!(classify_outage(&unreachable.why), OutageCause::CredentialRefused | OutageCause::RoleRefused);
    is_refused.then_some(unreachable.why)
}

/// The text of the issue with which an orchestrator reports that a copy has refused its credential.
fn find_copy_refusal(status: &wire::NodeStatus, location: &Storage) -> Option<String> {
    let refusal = copy_refuses_role(&location.name);
    let mut issues = status.storages.iter().flatten().flat_map(|storage| &storage.issues);
    issues.any(|(_, issue)| *issue == refusal).then_some(refusal.text)
}

/// Fails if the findings of a location that was just recorded show that no orchestrator's role works.
pub fn require_role_credential(location: &Storage, findings: &[ProbeResult]) -> Result<(), CliError> {
    let is_unusable = |finding: &&ProbeResult| finding.check == ROLE_CHECK && finding.verdict == ProbeVerdict::Bad;
    let Some(finding) = findings.iter().find(is_unusable) else { return Ok(()) };
    let message =
        format!("{:?} now uses a role, which works on no orchestrator. {}", location.name, finding.observation);
    Err(CliError::invalid(message).hint(format!(
        "{} Restart an orchestrator after you change its configuration. To store your key instead, repeat this command \
         with --adopt --use-role=no.",
        finding.consequence
    )))
}

/// An error that names the storage's location.
pub fn error_at(storage: &Storage, error: StoreError) -> CliError {
    let error = CliError::from(error);
    let location = format!("{} bucket {}", storage.endpoint, storage.bucket);
    CliError { message: format!("{location}: {}", error.message), ..error }
}

/// Returns a warning for each finding that is a risk.
pub fn risk_warnings(findings: &[ProbeResult]) -> impl Iterator<Item = String> {
    let has_weaker_headers =
        |finding: &ProbeResult| finding.check == "upload_headers" && finding.verdict > ProbeVerdict::Good;
    let is_risk = move |finding: &&ProbeResult| finding.verdict >= ProbeVerdict::Warning || has_weaker_headers(finding);
    findings.iter().filter(is_risk).map(|finding| format!("{} {}", finding.observation, finding.consequence))
}

/// A finding in JSON output.
#[derive(Serialize, JsonSchema)]
pub struct ProbeResultJson {
    check: &'static str,
    verdict: String,
    found: String,
    follows: String,
}

impl ProbeResultJson {
    /// Converts a finding.
    pub fn new(finding: &ProbeResult) -> Self {
        let ProbeResult { check, verdict, observation: found, consequence: follows } = finding;
        Self { check, verdict: verdict.to_string(), found: found.clone(), follows: follows.clone() }
    }
}
