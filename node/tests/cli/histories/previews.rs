//! Edits a policy, and compares the preview of the edit with what then happens.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    path::Path,
};

use control::retention::KeepReason;
use serde_json::{Value, json};

use super::{
    household::Household,
    rules::{Checked, Rule},
    shell::{ADMIN, json, text},
};
use crate::manual::advice::commands::commands;

pub const MAIN: &str = "main";

/// A run of `policy set`.
pub struct Edit {
    /// The machine whose policy changes, unless it is the cluster's.
    pub machine: Option<usize>,
    pub settings: String,
    pub intent: Option<Intent>,
}

/// A value that an edit should give to each machine, or take from it.
pub struct Intent {
    pub field: &'static str,
    pub value: String,
    pub is_wanted: bool,
}

impl Edit {
    pub fn of_machine(index: usize, settings: String) -> Self {
        Self { machine: Some(index), settings, intent: None }
    }

    /// The machines that have the edited layer, among so many.
    pub fn scope(&self, count: usize) -> Range<usize> {
        self.machine.map_or(0..count, |index| index..index + 1)
    }

    fn is_missed_by(&self, policy: &EffectivePolicy) -> bool {
        self.intent.as_ref().is_some_and(|intent| policy.has(intent.field, &intent.value) != intent.is_wanted)
    }
}

/// The values of each field in each job of a machine, whichever layer has set them.
#[derive(PartialEq)]
pub struct EffectivePolicy(BTreeMap<String, BTreeMap<String, Vec<String>>>);

impl EffectivePolicy {
    /// Whether the plain settings have this value.
    pub fn has(&self, field: &str, value: &str) -> bool {
        self.has_in(MAIN, field, value)
    }

    /// Whether a job has this value. One that does not exist has none.
    pub fn has_in(&self, job: &str, field: &str, value: &str) -> bool {
        self.0.get(job).is_some_and(|fields| fields[field].iter().any(|item| item == value))
    }

    pub fn exclusions_of(&self, job: &str) -> &[String] {
        &self.0[job]["exclude"]
    }

    fn sources(&self) -> impl Iterator<Item = &String> {
        self.0.values().flat_map(|fields| &fields["sources"])
    }

    fn covers(&self, path: &str) -> bool {
        self.sources().any(|source| Path::new(path).starts_with(source))
    }
}

/// The state that an edit may change.
struct Observed {
    policies: Vec<EffectivePolicy>,
    /// The state of each snapshot under retention, by its id.
    snapshots: BTreeMap<String, String>,
    /// The number of snapshots that no rule keeps, but whose expiry waits.
    postponed: u64,
}

/// The effects of one kind that name a machine.
fn effects<'a>(report: &'a Value, kind: &str, name: &str) -> Vec<&'a Value> {
    let has_machine = |effect: &Value| effect["machines"].as_array().unwrap().iter().any(|it| it["name"] == name);
    let all = report["effects"].as_array().unwrap().iter();
    all.filter(|effect| effect["kind"] == kind && has_machine(effect)).collect()
}

/// The effect which says that an edit does not reach a machine's plain settings.
fn no_effect<'a>(report: &'a Value, name: &str) -> Option<&'a Value> {
    effects(report, "no_effect", name).into_iter().find(|effect| effect["job"].is_null() || effect["job"] == MAIN)
}

/// The parts of a report that a preview and a saved change share. Their sentences differ in tense.
fn outline(report: &Value) -> Value {
    let effects = report["effects"].as_array().into_iter().flatten();
    let facts = |effect: &Value| json!([effect["kind"], effect["cause"], effect["job"], effect["machines"]]);
    json!([report["changes"], report["clients"], effects.map(facts).collect::<Vec<_>>()])
}

impl Household {
    pub fn effective_policy(&self, index: usize) -> Checked<EffectivePolicy> {
        let line = format!("policy explain {}", self.machines[index].name);
        let values = |items: &Value| Vec::from_iter(items.as_array().unwrap().iter().map(|it| text(&it["value"])));
        let fields = |report: &Value| {
            let all = report["fields"].as_object().unwrap();
            all.iter().map(|(field, items)| (field.clone(), values(items))).collect()
        };

        let main = self.shell.query(&line, "fields")?;
        let mut jobs = BTreeMap::from([(MAIN.to_owned(), fields(&main))]);
        for job in main["jobs"].as_array().unwrap().iter().map(text).filter(|job| job != MAIN) {
            let report = self.shell.query(&format!("{line} --job {job}"), "fields")?;
            jobs.insert(job, fields(&report));
        }
        Ok(EffectivePolicy(jobs))
    }

    fn observe(&self) -> Checked<Observed> {
        let mut observed = Observed { policies: Vec::new(), snapshots: BTreeMap::new(), postponed: 0 };
        for (index, machine) in self.machines.iter().enumerate() {
            observed.policies.push(self.effective_policy(index)?);
            for row in self.shell.list(&format!("snapshot retention {}", machine.name), "snapshots")? {
                observed.snapshots.insert(text(&row["id"]), text(&row["state"]));
                let is_only = |reason: KeepReason| row["reasons"] == json!([reason.to_string()]);
                observed.postponed += u64::from([KeepReason::Unmeasured, KeepReason::AtRisk].into_iter().any(is_only));
            }
        }
        Ok(observed)
    }

    /// Previews an edit and saves it. Returns the report of the preview.
    pub fn edit_policy(&self, edit: &Edit) -> Checked<Value> {
        let layer = edit.machine.map_or("cluster".into(), |index| format!("client:{}", self.machines[index].name));
        let line = format!("policy set {layer} {} --json", edit.settings);

        let before = self.observe()?;
        let done = self.run_without_effect(ADMIN, &format!("{line} --dry-run"))?;
        let preview = json(&done);
        if done.code != 0 || !preview["effects"].is_array() {
            return Rule::CommandSucceeds.broken(format!("the preview exits with {}, and has no effects", done.code));
        }
        self.shell.comment(&format!("the preview: {preview}"));
        let saved = json(&self.shell.succeed(ADMIN, &format!("{line} --yes"))?);
        let after = self.observe()?;

        // A command that is repeated after a kill may find its change saved.
        if saved["acted"] == true {
            let is_same = outline(&saved) == outline(&preview);
            Rule::PreviewIsTrue.require(is_same, format!("the saved change reports {saved}"))?;
        }
        let changed = before.policies.iter().zip(&after.policies).filter(|(old, new)| old != new).count();
        Rule::PreviewIsTrue.require(preview["clients"] == changed, format!("{changed} machines have changed"))?;
        for (index, (old, new)) in before.policies.iter().zip(&after.policies).enumerate() {
            self.check_dropped_sources(index, &preview, old, new)?;
            self.check_overridden(index, edit, &preview, old, new)?;
        }
        self.check_expiring(&preview, &before, &after)?;
        Ok(preview)
    }

    fn check_dropped_sources(
        &self,
        index: usize,
        preview: &Value,
        old: &EffectivePolicy,
        new: &EffectivePolicy,
    ) -> Checked {
        let name = self.machines[index].name;
        let dropped: BTreeSet<&str> = old.sources().map(String::as_str).filter(|path| !new.covers(path)).collect();
        let sentences = effects(preview, "drops_sources", name).into_iter().filter_map(|it| it["text"].as_str());
        let words = sentences.flat_map(str::split_whitespace).map(|word| word.trim_end_matches([',', '.']));
        let named: BTreeSet<&str> = words.filter(|word| word.starts_with('/')).collect();
        Rule::PreviewIsTrue.require(named == dropped, format!("{name} drops {dropped:?}, and not {named:?}"))
    }

    fn check_overridden(
        &self,
        index: usize,
        edit: &Edit,
        preview: &Value,
        old: &EffectivePolicy,
        new: &EffectivePolicy,
    ) -> Checked {
        let name = self.machines[index].name;
        if no_effect(preview, name).is_some() {
            return Rule::PreviewIsTrue.require(old == new, format!("the edit has had an effect on {name}"));
        }
        let is_meant = preview["differs"] == true && edit.scope(self.machines.len()).contains(&index);
        let is_missed = is_meant && edit.is_missed_by(new);
        Rule::PreviewIsTrue.require(!is_missed, format!("the edit has not reached {name}, which is not named"))
    }

    /// The preview also counts the snapshots that would have expired at the leader's next evaluation anyway, and those
    /// whose expiry is only postponed.
    fn check_expiring(&self, preview: &Value, before: &Observed, after: &Observed) -> Checked {
        // Retention changes its choice by itself while the leader finds or repairs damage.
        if self.has_damage {
            return Ok(());
        }
        let is_kept = |id: &String| after.snapshots.get(id).is_some_and(|state| state == "keep");
        let count = |earlier: &str| {
            before.snapshots.iter().filter(|(id, state)| *state == earlier && !is_kept(id)).count() as u64
        };
        let expired = count("keep");
        let possible = expired..=expired + count("expire") + after.postponed;
        let is_true = preview["expiring"].as_u64().is_some_and(|announced| possible.contains(&announced));
        Rule::PreviewIsTrue.require(is_true, format!("{expired} snapshots expire, and not {}", preview["expiring"]))
    }

    /// Follows the advice for a machine on which an edit had no effect. Returns whether there was any.
    pub fn overrule(&mut self, index: usize, edit: &Edit, preview: &Value) -> Checked<bool> {
        let name = self.machines[index].name;
        let Some(effect) = no_effect(preview, name) else { return Ok(false) };
        let layer = format!("client:{name}");
        for args in commands(effect["advice"].as_str().unwrap_or_default(), |_| false) {
            let line = args.join(" ").replace("NAME", name);
            if line.split(' ').any(|word| word == layer) {
                self.run_advised(ADMIN, &line)?;
            }
        }
        let is_missed = edit.is_missed_by(&self.effective_policy(index)?);
        Rule::AdviceCures.require(!is_missed, format!("the advice does not bring the edit to {name}"))?;
        Ok(true)
    }
}
