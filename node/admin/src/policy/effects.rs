//! Words the effects of a policy change for the terminal, for JSON and for the pages.

use std::collections::BTreeSet;

use control::{
    advice::client_word,
    policy::preview::{Contradiction, Effect, Finding, Machine, Obstacle, Overlap, OverlapCure, Overridden, Preview},
};
use node_host::{human, text};
use node_session::advice;
use protocol::{job::JobName, replicated::Severity};
use schemars::JsonSchema;
use serde::Serialize;

/// The most names in one sentence, and the most paragraphs of one kind and cause. JSON has all effects and machines.
const NAMES_MAX: usize = 10;
const SIMILAR_MAX: usize = 4;

const NEW_KIT: &str = "After the change, run `nuthatch key export --page new-kit.html` on each machine, and print that \
                       page. The words stay the same. Keep the old page for the earlier snapshots.";

/// One effect of a change, with the machines that it applies to.
#[derive(Serialize, JsonSchema)]
pub struct EffectReport {
    kind: &'static str,
    /// The obstacle of `stops` and `may_stop`, or the settings of `contradicts`.
    cause: Option<&'static str>,
    /// The job, unless the effect concerns the whole machine.
    job: Option<String>,
    text: String,
    advice: Option<String>,
    machines: Vec<MachineReport>,
    #[serde(skip)]
    severity: Severity,
}

#[derive(Serialize, JsonSchema)]
struct MachineReport {
    client: String,
    name: String,
}

/// An effect as a person reads it. Its length does not grow with the fleet.
pub struct Paragraph {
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
pub fn reports(preview: &Preview, is_dry: bool) -> Vec<EffectReport> {
    let mut reports = Vec::new();
    for (finding, machines) in &preview.effects {
        let effect = &finding.effect;
        let (kind, cause) = match effect {
            Effect::Stops(obstacle) => ("stops", Some(obstacle.name())),
            Effect::MayStop(obstacle) => ("may_stop", Some(obstacle.name())),
            Effect::Contradicts(contradiction) => ("contradicts", Some(contradiction.name)),
            Effect::Overridden(_) | Effect::ExcludesSource { .. } => ("no_effect", None),
            Effect::DropsSources(_) => ("drops_sources", None),
            Effect::Moves { .. } => ("moves", None),
            Effect::LosesCopy { .. } => ("loses_copy", None),
            Effect::NeedsNewKit => ("needs_new_kit", None),
            Effect::RemovesJob => ("removes_job", None),
            Effect::Overlaps(_) => ("overlaps", None),
            Effect::AddsJob { .. } => ("adds_job", None),
            Effect::ChangesJob(_) => ("changes_job", None),
        };
        let severity = match effect {
            Effect::Stops(_) => Severity::Critical,
            Effect::AddsJob { .. } | Effect::ChangesJob(_) => Severity::Info,
            _ => Severity::Warning,
        };
        let text = format!("{} {}", human::counted(machines.len() as u64, "machine"), predicate(finding, is_dry));
        let advice = next_step(finding, machines);
        let machines = machines
            .iter()
            .map(|machine| MachineReport { client: machine.client.to_string(), name: machine.name.clone() })
            .collect();
        reports.push(EffectReport {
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
fn predicate(finding: &Finding, is_dry: bool) -> String {
    let will = if is_dry { "would" } else { "will" };
    let job = finding.job.clone().unwrap_or_default();
    let is_of_job = finding.job.is_some();
    let in_job = if is_of_job { format!(" in the job {job}") } else { String::new() };
    match &finding.effect {
        Effect::Stops(obstacle) if is_of_job => format!("{will} not run the job {job}, because {}.", clause(obstacle)),
        Effect::MayStop(obstacle) if is_of_job => format!("may not run the job {job}, if {}.", clause(obstacle)),
        Effect::Stops(obstacle) => format!("{will} stop backing up, because {}.", clause(obstacle)),
        Effect::MayStop(obstacle) => format!("may stop backing up, if {}.", clause(obstacle)),
        Effect::Contradicts(Contradiction { text, .. }) => {
            format!("{will} have settings{in_job} that contradict each other: {text}.")
        }
        Effect::Overridden(Overridden { settings, by, is_fixed, .. }) => {
            let reason = if *is_fixed { "has fixed that field" } else { "overrides it" };
            format!("{will} not get {}{in_job}, because the policy {by} {reason}.", listed(settings))
        }
        Effect::ExcludesSource { path, .. } => {
            format!("{will} still back up {path}{in_job}, because an exclusion has no effect on a source.")
        }
        Effect::DropsSources(paths) => format!("{will} no longer back up all of {}.", listed(paths)),
        Effect::Moves { from: None, to } => format!("{will} move to the storage {to}."),
        Effect::Moves { from: Some(from), to } => {
            format!("{will} move from the storage {from} to {to}. Earlier snapshots stay in {from}.")
        }
        Effect::LosesCopy { before, after } => {
            let remaining = if after.is_empty() { "no copy".into() } else { format!("only {}", listed(after)) };
            format!(
                "{will} lose a copy. The old storage is copied to {}, and the new one has {remaining}.",
                listed(before)
            )
        }
        Effect::NeedsNewKit => {
            format!(
                "{will} need a newly printed recovery kit. If the server is lost, the old page restores outdated files."
            )
        }
        Effect::RemovesJob if job.is_main() => format!("{will} no longer run the job main, because it has no sources."),
        Effect::RemovesJob => format!("{will} no longer have the job {job}. Its snapshots stay, and never expire."),
        Effect::Overlaps(Overlap { outer, paths, .. }) => {
            format!("{will} back up {} in both of the jobs {job} and {outer}.", listed(paths))
        }
        Effect::AddsJob { schedule, keep } => {
            let kept =
                if keep.is_empty() { "all snapshots".into() } else { format!("snapshots by {}", keep.join(" ")) };
            format!("{will} get the job {job}, which has the schedule \"{schedule}\" and keeps {kept}.")
        }
        Effect::ChangesJob(settings) => format!("{will} run the job {job} with other settings: {}.", listed(settings)),
    }
}

fn next_step(finding: &Finding, machines: &BTreeSet<Machine>) -> Option<String> {
    match (&finding.effect, &finding.job) {
        (Effect::Contradicts(Contradiction { cure, .. }), _) => Some(format!("To make them agree, run {cure}.")),
        (Effect::Overridden(Overridden { cure, is_fixed: true, .. }), _) => {
            Some(format!("To change it for all machines of that policy, run {cure}."))
        }
        (Effect::Overridden(Overridden { cure, .. }), _) => Some(format!("To apply it there too, run {cure}.")),
        (Effect::ExcludesSource { cure: Some(cure), .. }, _) => Some(format!("To remove the source, run {cure}.")),
        (Effect::ExcludesSource { .. }, _) => {
            Some("The job has no other source. If you no longer need it, remove the job.".into())
        }
        (Effect::NeedsNewKit, _) => Some(NEW_KIT.into()),
        (Effect::Stops(Obstacle::JobsNeedUpgrade(_)) | Effect::MayStop(Obstacle::JobsNeedUpgrade(_)), job) => {
            let until_then = if job.is_some() {
                "the job will become late"
            } else {
                "nothing is backed up, because main has no sources"
            };
            Some(format!("Upgrade Nuthatch on each machine that is too old. Otherwise {until_then}."))
        }
        (Effect::RemovesJob, Some(job)) if !job.is_main() => {
            let client = match machines.first() {
                Some(only) if machines.len() == 1 => client_word(&only.name, &only.client),
                _ => "NAME".into(),
            };
            Some(format!(
                "If you do not need them, `nuthatch snapshot forget --client {client} --job {job} --yes` removes them."
            ))
        }
        (Effect::Overlaps(Overlap { outer, cure: OverlapCure::Exclude(cure), .. }), _) => {
            Some(format!("To leave that out of the job {outer}, run {cure}."))
        }
        (Effect::Overlaps(Overlap { outer, cure: OverlapCure::KeepBoth, .. }), _) => {
            Some(format!("Leave it in both, unless you can do without the files and versions that only {outer} keeps."))
        }
        (Effect::Overlaps(_), _) => Some("If that is not intended, remove it from the sources of one job.".into()),
        _ => None,
    }
}

/// States an obstacle, so that it can follow both "because" and "if".
fn clause(obstacle: &Obstacle) -> String {
    match obstacle {
        Obstacle::MinVersion(least) => format!("the installed Nuthatch is older than {least}"),
        Obstacle::JobsNeedUpgrade(since) => {
            format!("the installed Nuthatch is older than {since} and knows only the job main")
        }
        Obstacle::NoSources => "the policy has no sources".into(),
        Obstacle::AllExcluded => "the policy excludes everything inside its sources".into(),
        Obstacle::NoSchedule => "no further run is scheduled".into(),
        Obstacle::StorageMissing => "the policy's storage does not exist".into(),
        Obstacle::StorageNeedsUpgrade(name) => format!("the installed Nuthatch is too old for the storage {name}"),
        Obstacle::StorageFull(name) => format!("the storage {name} is full"),
        Obstacle::StorageUnreachable(name) => format!("the orchestrator cannot read the storage {name}"),
        Obstacle::Quota => "the quota is already reached".into(),
        Obstacle::DomainQuota => "the domain's quota is already reached".into(),
        Obstacle::NoFsSnapshots => "the required file system snapshots cannot be taken".into(),
        Obstacle::HookMissing(name) => format!("the hook {name} is not installed"),
    }
}

fn listed(names: &[String]) -> String {
    if names.len() <= NAMES_MAX {
        return names.join(", ");
    }
    format!("{} and {} more", names[..NAMES_MAX].join(", "), human::count((names.len() - NAMES_MAX) as u64))
}

/// Shortens the effects for a person. Many effects of one kind never hide another kind.
pub fn paragraphs(reports: &[EffectReport]) -> Vec<Paragraph> {
    let mut paragraphs = Vec::new();
    for similar in reports.chunk_by(|one, next| one.kind == next.kind && one.cause == next.cause) {
        let (shown, rest) = similar.split_at(similar.len().min(SIMILAR_MAX));
        paragraphs.extend(shown.iter().map(|report| paragraph(&report.text, std::slice::from_ref(report))));
        if !rest.is_empty() {
            let count = human::counted(rest.len() as u64, "more effect");
            paragraphs.push(paragraph(&format!("The change has {count} of this kind, which --json lists."), rest));
        }
    }
    paragraphs
}

/// Combines effects into one paragraph. It has advice only if all of them give the same.
fn paragraph(sentences: &str, reports: &[EffectReport]) -> Paragraph {
    let machines = reports.iter().flat_map(|report| &report.machines);
    let distinct: BTreeSet<_> = machines.map(|machine| (&machine.name, &machine.client)).collect();
    let names: Vec<String> = distinct.into_iter().map(|(name, _)| name.clone()).collect();
    let advice = reports.first().and_then(|report| report.advice.as_ref());
    let advice = advice.filter(|advice| reports.iter().all(|report| report.advice.as_ref() == Some(advice)));
    Paragraph {
        severity: reports.first().map_or(Severity::Warning, |report| report.severity),
        text: text::safe(sentences).into(),
        machines: text::safe(&listed(&names)).into(),
        advice: advice.map(|advice| text::safe(advice).into()),
    }
}

/// The paragraphs that a command adds to its summary, each after a blank line.
pub fn terminal_text(reports: &[EffectReport]) -> String {
    let mut rendered = String::new();
    for Paragraph { text, machines, advice, .. } in paragraphs(reports) {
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
        let mut preview = Preview::default();
        for number in 0..1000_u128 {
            let machine = Machine { name: format!("pc\n{number:03}"), client: ClientId(number.to_le_bytes()) };
            for effect in [Effect::DropsSources(vec![format!("/home/{number}")]), Effect::NeedsNewKit] {
                preview.effects.entry(Finding { effect, job: None }).or_default().insert(machine.clone());
            }
        }
        let reports = reports(&preview, true);
        assert_eq!(reports.len(), 1001);
        assert_eq!(reports[1000].machines.len(), 1000);

        let text = terminal_text(&reports);
        assert!(text.lines().count() < 24 && text.len() < 1500, "{text}");
        for words in ["996 more effects", "1,000 machines would need a newly printed", "and 990 more"] {
            assert!(text.contains(words), "{text}");
        }
    }
}
