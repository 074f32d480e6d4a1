//! Words the effects of a policy change for the terminal, for JSON and for the pages.

use std::collections::BTreeSet;

use control::{
    advice::client_word,
    policy::preview::{
        AffectedMachine, BackupObstacle, ChangeEffect, ChangePreview, JobOverlap, OverlapCure, OverriddenEdits,
        PreviewFinding, SettingsContradiction,
    },
};
use node_host::{human, text};
use node_session::advice;
use protocol::{job::JobName, replicated::Severity};
use schemars::JsonSchema;
use serde::Serialize;

/// The most names in one sentence, and the most paragraphs of one kind and cause. JSON has all effects and machines.
const NAMES_MAX: usize = 10;
const SIMILAR_MAX: usize = 4;

const NEW_KIT_ADVICE: &str = "After the change, run `nuthatch key export --page new-kit.html` on each machine, and print that \
                       page. The words stay the same. Keep the old page for the earlier snapshots.";

/// One effect of a change, with the machines that it applies to.
#[derive(Serialize, JsonSchema)]
pub struct PolicyEffectJson {
    kind: &'static str,
    /// The obstacle of `stops` and `may_stop`, or the settings of `contradicts`.
    cause: Option<&'static str>,
    /// The job, unless the effect concerns the whole machine.
    job: Option<String>,
    text: String,
    advice: Option<String>,
    machines: Vec<AffectedMachineJson>,
    #[serde(skip)]
    severity: Severity,
}

#[derive(Serialize, JsonSchema)]
struct AffectedMachineJson {
    client: String,
    name: String,
}

/// An effect as a person reads it. Its length does not grow with the fleet.
pub struct EffectParagraph {
    /// It is critical if backups stop for certain.
    pub severity: Severity,
    /// The sentences that state the effect.
    pub text: String,
    /// The names of the first machines, and the number of the others.
    pub machines: String,
    /// The step that the admin should take.
    pub advice: Option<String>,
}

/// Describes each effect of a change that was saved, or of a dry run.
pub fn describe_effects(preview: &ChangePreview, is_dry: bool) -> Vec<PolicyEffectJson> {
    let mut reports = Vec::new();
    for (finding, machines) in &preview.effects {
        let effect = &finding.effect;
        let (kind, cause) = match effect {
            ChangeEffect::Stops(obstacle) => ("stops", Some(obstacle.name())),
            ChangeEffect::MayStop(obstacle) => ("may_stop", Some(obstacle.name())),
            ChangeEffect::Contradicts(contradiction) => ("contradicts", Some(contradiction.name)),
            ChangeEffect::Overridden(_) | ChangeEffect::ExcludesSource { .. } => ("no_effect", None),
            ChangeEffect::DropsSources(_) => ("drops_sources", None),
            ChangeEffect::Moves { .. } => ("moves", None),
            ChangeEffect::LosesCopy { .. } => ("loses_copy", None),
            ChangeEffect::NeedsNewKit => ("needs_new_kit", None),
            ChangeEffect::RemovesJob => ("removes_job", None),
            ChangeEffect::Overlaps(_) => ("overlaps", None),
            ChangeEffect::AddsJob { .. } => ("adds_job", None),
            ChangeEffect::ChangesJob(_) => ("changes_job", None),
        };
        let severity = match effect {
            ChangeEffect::Stops(_) => Severity::Critical,
            ChangeEffect::AddsJob { .. } | ChangeEffect::ChangesJob(_) => Severity::Info,
            _ => Severity::Warning,
        };
        let text =
            format!("{} {}", human::counted(machines.len() as u64, "machine"), effect_predicate(finding, is_dry));
        let advice = next_step(finding, machines);
        let machines = machines
            .iter()
            .map(|machine| AffectedMachineJson { client: machine.client.to_string(), name: machine.name.clone() })
            .collect();
        reports.push(PolicyEffectJson {
            kind,
            cause,
            job: finding.job.as_ref().map(JobName::to_string),
            text,
            advice,
            machines,
            severity,
        });
    }
    reports
}

/// The rest of a sentence about an effect that begins with the number of machines, such as "will stop backing up".
fn effect_predicate(finding: &PreviewFinding, is_dry: bool) -> String {
    let will = if is_dry { "would" } else { "will" };
    let job = finding.job.clone().unwrap_or_default();
    let is_of_job = finding.job.is_some();
    let in_job = if is_of_job { format!(" in the job {job}") } else { String::new() };
    match &finding.effect {
        ChangeEffect::Stops(obstacle) if is_of_job => {
            format!("{will} not run the job {job}, because {}.", obstacle_clause(obstacle))
        }
        ChangeEffect::MayStop(obstacle) if is_of_job => {
            format!("may not run the job {job}, if {}.", obstacle_clause(obstacle))
        }
        ChangeEffect::Stops(obstacle) => format!("{will} stop backing up, because {}.", obstacle_clause(obstacle)),
        ChangeEffect::MayStop(obstacle) => format!("may stop backing up, if {}.", obstacle_clause(obstacle)),
        ChangeEffect::Contradicts(SettingsContradiction { text, .. }) => {
            format!("{will} have settings{in_job} that contradict each other: {text}.")
        }
        ChangeEffect::Overridden(OverriddenEdits { settings, by, is_fixed, .. }) => {
            let reason = if *is_fixed { "has fixed that field" } else { "overrides it" };
            format!("{will} not get {}{in_job}, because the policy {by} {reason}.", name_list(settings))
        }
        ChangeEffect::ExcludesSource { path, .. } => {
            format!("{will} still back up {path}{in_job}, because an exclusion has no effect on a source.")
        }
        ChangeEffect::DropsSources(paths) => format!("{will} no longer back up all of {}.", name_list(paths)),
        ChangeEffect::Moves { from: None, to } => format!("{will} move to the storage {to}."),
        ChangeEffect::Moves { from: Some(from), to } => {
            format!("{will} move from the storage {from} to {to}. Earlier snapshots stay in {from}.")
        }
        ChangeEffect::LosesCopy { before, after } => {
            let remaining = if after.is_empty() { "no copy".into() } else { format!("only {}", name_list(after)) };
            format!(
                "{will} lose a copy. The old storage is copied to {}, and the new one has {remaining}.",
                name_list(before)
            )
        }
        ChangeEffect::NeedsNewKit => {
            format!(
                "{will} need a newly printed recovery kit. If the server is lost, the old page restores outdated files."
            )
        }
        ChangeEffect::RemovesJob if job.is_main() => {
            format!("{will} no longer run the job main, because it has no sources.")
        }
        ChangeEffect::RemovesJob => {
            format!("{will} no longer have the job {job}. Its snapshots stay, and never expire.")
        }
        ChangeEffect::Overlaps(JobOverlap { outer, paths, .. }) => {
            format!("{will} back up {} in both of the jobs {job} and {outer}.", name_list(paths))
        }
        ChangeEffect::AddsJob { schedule, keep } => {
            let kept =
                if keep.is_empty() { "all snapshots".into() } else { format!("snapshots by {}", keep.join(" ")) };
            format!("{will} get the job {job}, which has the schedule \"{schedule}\" and keeps {kept}.")
        }
        ChangeEffect::ChangesJob(settings) => {
            format!("{will} run the job {job} with other settings: {}.", name_list(settings))
        }
    }
}

fn next_step(finding: &PreviewFinding, machines: &BTreeSet<AffectedMachine>) -> Option<String> {
    match (&finding.effect, &finding.job) {
        (ChangeEffect::Contradicts(SettingsContradiction { cure, .. }), _) => {
            Some(format!("To make them agree, run {cure}."))
        }
        (ChangeEffect::Overridden(OverriddenEdits { cure, is_fixed: true, .. }), _) => {
            Some(format!("To change it for all machines of that policy, run {cure}."))
        }
        (ChangeEffect::Overridden(OverriddenEdits { cure, .. }), _) => {
            Some(format!("To apply it there too, run {cure}."))
        }
        (ChangeEffect::ExcludesSource { cure: Some(cure), .. }, _) => {
            Some(format!("To remove the source, run {cure}."))
        }
        (ChangeEffect::ExcludesSource { .. }, _) => {
            Some("The job has no other source. If you no longer need it, remove the job.".into())
        }
        (ChangeEffect::NeedsNewKit, _) => Some(NEW_KIT_ADVICE.into()),
        (ChangeEffect::RemovesJob, Some(job)) if !job.is_main() => {
            let client = match machines.first() {
                Some(only) if machines.len() == 1 => client_word(&only.name, &only.client),
                _ => "NAME".into(),
            };
            Some(format!(
                "If you do not need them, `nuthatch snapshot forget --client {client} --job {job} --yes` removes them."
            ))
        }
        (ChangeEffect::Overlaps(JobOverlap { outer, cure: OverlapCure::Exclude(cure), .. }), _) => {
            Some(format!("To leave that out of the job {outer}, run {cure}."))
        }
        (ChangeEffect::Overlaps(JobOverlap { outer, cure: OverlapCure::KeepBoth, .. }), _) => {
            Some(format!("Leave it in both, unless you can do without the files and versions that only {outer} keeps."))
        }
        (ChangeEffect::Overlaps(_), _) => {
            Some("If that is not intended, remove it from the sources of one job.".into())
        }
        _ => None,
    }
}

/// States an obstacle, so that it can follow both "because" and "if".
fn obstacle_clause(obstacle: &BackupObstacle) -> String {
    match obstacle {
        BackupObstacle::MinVersion(least) => format!("the installed Nuthatch is older than {least}"),
        BackupObstacle::NoSources => "the policy has no sources".into(),
        BackupObstacle::AllExcluded => "the policy excludes everything inside its sources".into(),
        BackupObstacle::NoSchedule => "no further run is scheduled".into(),
        BackupObstacle::StorageMissing => "the policy's storage does not exist".into(),
        BackupObstacle::StorageFull(name) => format!("the storage {name} is full"),
        BackupObstacle::StorageUnreachable(name) => format!("the orchestrator cannot read the storage {name}"),
        BackupObstacle::Quota => "the quota is already reached".into(),
        BackupObstacle::DomainQuota => "the domain's quota is already reached".into(),
        BackupObstacle::NoFsSnapshots => "the required file system snapshots cannot be taken".into(),
        BackupObstacle::HookMissing(name) => format!("the hook {name} is not installed"),
    }
}

fn name_list(names: &[String]) -> String {
    if names.len() <= NAMES_MAX {
        return names.join(", ");
    }
    format!("{} and {} more", names[..NAMES_MAX].join(", "), human::count((names.len() - NAMES_MAX) as u64))
}

/// Shortens the effects for a person. Many effects of one kind never hide another kind.
pub fn paragraphs(reports: &[PolicyEffectJson]) -> Vec<EffectParagraph> {
    let mut paragraphs = Vec::new();
    for similar in reports.chunk_by(|one, next| one.kind == next.kind && one.cause == next.cause) {
        let (shown, rest) = similar.split_at(similar.len().min(SIMILAR_MAX));
        paragraphs.extend(shown.iter().map(|report| merge_into_paragraph(&report.text, std::slice::from_ref(report))));
        if !rest.is_empty() {
            let count = human::counted(rest.len() as u64, "more effect");
            paragraphs
                .push(merge_into_paragraph(&format!("The change has {count} of this kind, which --json lists."), rest));
        }
    }
    paragraphs
}

/// Combines effects into one paragraph. It has advice only if all of them give the same.
fn merge_into_paragraph(sentences: &str, reports: &[PolicyEffectJson]) -> EffectParagraph {
    let machines = reports.iter().flat_map(|report| &report.machines);
    let distinct: BTreeSet<_> = machines.map(|machine| (&machine.name, &machine.client)).collect();
    let names: Vec<String> = distinct.into_iter().map(|(name, _)| name.clone()).collect();
    let advice = reports.first().and_then(|report| report.advice.as_ref());
    let advice = advice.filter(|advice| reports.iter().all(|report| report.advice.as_ref() == Some(advice)));
    EffectParagraph {
        severity: reports.first().map_or(Severity::Warning, |report| report.severity),
        text: text::escape_controls(sentences).into(),
        machines: text::escape_controls(&name_list(&names)).into(),
        advice: advice.map(|advice| text::escape_controls(advice).into()),
    }
}

/// The paragraphs that a command adds to its summary, each after a blank line.
pub fn terminal_text(reports: &[PolicyEffectJson]) -> String {
    let mut rendered = String::new();
    for EffectParagraph { text, machines, advice, .. } in paragraphs(reports) {
        rendered += &format!("\n\n{text}\n  Machines: {machines}");
        rendered.extend(advice.map(|step| format!("\n  {}", advice::render_for_fleet(&step))));
    }
    rendered
}

#[cfg(test)]
mod tests {
    use protocol::ids::ClientId;

    use super::*;

    #[test]
    fn the_effects_on_a_thousand_machines_fit_on_a_screen() {
        let mut preview = ChangePreview::default();
        for number in 0..1000_u128 {
            let machine = AffectedMachine { name: format!("pc\n{number:03}"), client: ClientId(number.to_le_bytes()) };
            for effect in [ChangeEffect::DropsSources(vec![format!("/home/{number}")]), ChangeEffect::NeedsNewKit] {
                preview.effects.entry(PreviewFinding { effect, job: None }).or_default().insert(machine.clone());
            }
        }
        let reports = describe_effects(&preview, true);
        assert_eq!(reports.len(), 1001);
        assert_eq!(reports[1000].machines.len(), 1000);

        let text = terminal_text(&reports);
        assert!(text.lines().count() < 24 && text.len() < 1500, "{text}");
        for words in ["996 more effects", "1,000 machines would need a newly printed", "and 990 more"] {
            assert!(text.contains(words), "{text}");
        }
    }
}
