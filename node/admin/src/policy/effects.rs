//! Words the effects of a policy change for the terminal, for JSON and for the pages.

use control::policy::preview::{Effect, Obstacle, Preview};
use node_host::{human, text};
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
    /// The obstacle of `stops` and `may_stop`.
    cause: Option<&'static str>,
    text: String,
    advice: Option<&'static str>,
    machines: Vec<MachineReport>,
    #[serde(skip)]
    is_critical: bool,
}

#[derive(Serialize, JsonSchema)]
struct MachineReport {
    client: String,
    name: String,
}

/// An effect as a person reads it. Its length does not grow with the fleet.
pub struct Paragraph {
    /// Whether backups stop for certain.
    pub is_critical: bool,
    /// The sentences that state the effect.
    pub text: String,
    /// The names of the first machines, and the number of the others.
    pub machines: String,
    /// The step that the admin should take.
    pub advice: Option<&'static str>,
}

/// Describes each effect of a change that was saved, or of a dry run.
pub fn reports(preview: &Preview, is_dry: bool) -> Vec<EffectReport> {
    let mut reports = Vec::new();
    for (effect, machines) in &preview.effects {
        let (kind, cause) = match effect {
            Effect::Stops(obstacle) => ("stops", Some(obstacle.name())),
            Effect::MayStop(obstacle) => ("may_stop", Some(obstacle.name())),
            Effect::DropsSources(_) => ("drops_sources", None),
            Effect::Moves { .. } => ("moves", None),
            Effect::LosesCopy { .. } => ("loses_copy", None),
            Effect::NeedsNewKit => ("needs_new_kit", None),
        };
        let text = format!("{} {}", human::counted(machines.len() as u64, "machine"), predicate(effect, is_dry));
        let advice = (*effect == Effect::NeedsNewKit).then_some(NEW_KIT);
        let machines = machines
            .iter()
            .map(|machine| MachineReport { client: machine.client.to_string(), name: machine.name.clone() })
            .collect();
        reports.push(EffectReport {
            kind,
            cause,
            text,
            advice,
            machines,
            is_critical: matches!(effect, Effect::Stops(_)),
        });
    }
    reports
}

fn predicate(effect: &Effect, is_dry: bool) -> String {
    let will = if is_dry { "would" } else { "will" };
    match effect {
        Effect::Stops(obstacle) => format!("{will} stop backing up, because {}.", clause(obstacle)),
        Effect::MayStop(obstacle) => format!("may stop backing up, if {}.", clause(obstacle)),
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
    }
}

/// States an obstacle, so that it can follow both "because" and "if".
fn clause(obstacle: &Obstacle) -> String {
    match obstacle {
        Obstacle::MinVersion(least) => format!("the installed Nuthatch is older than {least}"),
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

fn paragraph(sentences: &str, reports: &[EffectReport]) -> Paragraph {
    let machines = reports.iter().flat_map(|report| &report.machines);
    let distinct: std::collections::BTreeSet<_> = machines.map(|machine| (&machine.name, &machine.client)).collect();
    let names: Vec<String> = distinct.into_iter().map(|(name, _)| name.clone()).collect();
    Paragraph {
        is_critical: reports.iter().any(|report| report.is_critical),
        text: text::safe(sentences).into(),
        machines: text::safe(&listed(&names)).into(),
        advice: reports.iter().find_map(|report| report.advice),
    }
}

/// The paragraphs that a command adds to its summary, each after a blank line.
pub fn terminal_text(reports: &[EffectReport]) -> String {
    let mut shown = String::new();
    for Paragraph { text, machines, advice, .. } in paragraphs(reports) {
        shown += &format!("\n\n{text}\n  Machines: {machines}");
        shown.extend(advice.map(|advice| format!("\n  {advice}")));
    }
    shown
}

#[cfg(test)]
mod tests {
    use control::policy::preview::Machine;
    use protocol::ids::ClientId;

    use super::*;

    #[test]
    fn the_effects_on_a_thousand_machines_fit_on_a_screen() {
        let mut preview = Preview::default();
        for number in 0..1000_u128 {
            let machine = Machine { name: format!("pc\n{number:03}"), client: ClientId(number.to_le_bytes()) };
            for effect in [Effect::DropsSources(vec![format!("/home/{number}")]), Effect::NeedsNewKit] {
                preview.effects.entry(effect).or_default().insert(machine.clone());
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
