//! A job's folders, exclusions, schedule and retention as a few choices, which translate into arguments of `policy set`.
//!
//! Invariant: a part of the form that was not edited yields no argument, so it stays inherited, and a value that the
//! form has no choice for stays as it is.

use control::policy::{FieldChange, PolicyLayers, ResolvedSettings, SettingOrigin, shown_value};
use protocol::{
    job::JobName,
    record::{Layer, Selector},
};

use super::{form::SubmittedForm, retention_words::retention_words};
use crate::fleet::widgets::safe_text;

/// The value and the label of each schedule, and whether it has a time of day.
const SCHEDULES: [(&str, &str, bool); 6] = [
    ("every 1h", "Every hour", false),
    ("every 4h", "Every 4 hours", false),
    (DAILY, "Every day", true),
    ("mon..fri", "Monday to Friday", true),
    ("sun", "Every Sunday", true),
    ("manual", "Only on request", false),
];
const DAILY: &str = "daily";
/// The time of day that is proposed for a schedule that has none yet.
const PROPOSED_TIME: &str = "02:00";

const KEEP_FIELDS: [&str; 7] =
    ["keep_within", "keep_last", "keep_hourly", "keep_daily", "keep_weekly", "keep_monthly", "keep_yearly"];
/// The value and the label of each retention plan, and its setting of each of `KEEP_FIELDS`.
const RETENTION_PLANS: [(&str, &str, [&str; 7]); 4] = [
    ("month", "One month", ["2d", "0", "0", "30", "0", "0", "0"]),
    ("year", "One year", ["2d", "0", "0", "14", "8", "12", "0"]),
    ("years", "Three years", ["2d", "0", "0", "14", "8", "12", "3"]),
    ("all", "Forever", NO_RULES),
];
const NO_RULES: [&str; 7] = ["none", "0", "0", "0", "0", "0", "0"];
/// The exclusions that a machine's page names. A preset has dozens.
const EXCLUDED_SHOWN_MAX: usize = 5;

/// The inputs of the form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SimpleSettings {
    /// One folder on each line.
    pub(crate) folders: String,
    /// One pattern on each line, without the built-in ones.
    pub(crate) exclude: String,
    /// A value of `SCHEDULES`, or the text of any other schedule.
    pub(crate) when: String,
    pub(crate) time: String,
    /// A value of `RETENTION_PLANS`, or the text of any other rules.
    pub(crate) keep: String,
}

/// One entry of a menu or a group of radio buttons.
pub(crate) struct MenuChoice {
    pub(crate) value: String,
    pub(crate) label: String,
    pub(crate) has_time: bool,
    /// The snapshots that a retention plan keeps.
    pub(crate) words: String,
}

/// The settings of one job, as a machine's page shows them.
pub(crate) struct JobSettingsSummary {
    pub(crate) job: JobName,
    pub(crate) folders: Vec<String>,
    pub(crate) keeps_default_sources: bool,
    pub(crate) excluded: Vec<String>,
    pub(crate) more_excluded: usize,
    pub(crate) schedule: String,
    pub(crate) keeps: String,
}

impl JobSettingsSummary {
    pub(crate) fn of_jobs(machine: &PolicyLayers) -> Vec<Self> {
        let mut summaries = Vec::new();
        for job in machine.jobs() {
            let resolved = job.layers.resolve();
            let settings = SimpleSettings::of(&resolved);
            let excluded = nonblank_lines(&settings.exclude);
            summaries.push(Self {
                job: job.name,
                folders: nonblank_lines(&settings.folders).into_iter().map(safe_text).collect(),
                keeps_default_sources: resolved.keeps_default_sources(),
                excluded: excluded.iter().copied().take(EXCLUDED_SHOWN_MAX).map(safe_text).collect(),
                more_excluded: excluded.len().saturating_sub(EXCLUDED_SHOWN_MAX),
                schedule: settings.schedule_label(),
                keeps: retention_words(&job.values),
            });
        }
        summaries
    }
}

/// A job's settings as the preview compares them, one on each line.
pub(crate) fn settings_in_words(resolved: &ResolvedSettings) -> Vec<String> {
    let settings = SimpleSettings::of(resolved);
    let mut words: Vec<String> =
        nonblank_lines(&settings.folders).iter().map(|folder| format!("Folder: {folder}")).collect();
    words.extend(nonblank_lines(&settings.exclude).iter().map(|pattern| format!("Leaves out: {pattern}")));
    words.push(format!("Schedule: {}", settings.schedule_label()));
    words.push(format!("Keeps: {}", retention_words(&resolved.values())));
    words
}

/// The built-in exclude patterns if `is_built_in`, and otherwise those that policies have set.
pub(crate) fn exclusions(resolved: &ResolvedSettings, is_built_in: bool) -> Vec<String> {
    let items = resolved.items("exclude").iter().filter(|item| (item.origin == SettingOrigin::Default) == is_built_in);
    items.map(|item| shown_value(&item.text)).collect()
}

fn nonblank_lines(text: &str) -> Vec<&str> {
    text.lines().filter(|line| !line.trim().is_empty()).collect()
}

/// The arguments that turn one list of lines into another.
fn list_arguments(field: &str, was: &str, typed: &str) -> Vec<String> {
    let before = nonblank_lines(was);
    // Spaces around an item are a typing mistake, unless the policy has them already or they are escaped.
    let is_exact = |item: &str| before.contains(&item) || item.ends_with("\\ ");
    let after: Vec<&str> =
        nonblank_lines(typed).into_iter().map(|item| if is_exact(item) { item } else { item.trim() }).collect();
    let (kept, removed): (Vec<&str>, Vec<&str>) = before.iter().partition(|item| after.contains(item));

    // The last pattern that matches decides, and adding an item again moves it to the end.
    let order_matters = after.iter().any(|item| item.starts_with('!'));
    let common_prefix_len = kept.iter().zip(&after).take_while(|(old, new)| old == new).count();
    let added = after[common_prefix_len..].iter().filter(|item| order_matters || !kept.contains(item));
    let removals = removed.iter().map(|item| format!("{field}-={item}"));
    removals.chain(added.map(|item| format!("{field}+={item}"))).collect()
}

/// The settings that these arguments give to a machine that has no other.
fn resolve_alone(arguments: impl Iterator<Item = String>) -> ResolvedSettings {
    let changes: Vec<FieldChange> = arguments.filter_map(|argument| FieldChange::parse(&argument).ok()).collect();
    let mut layer = Layer::default();
    FieldChange::apply_all(&changes, &mut layer, None, None);
    PolicyLayers { layers: vec![(Selector::Cluster, layer)], ..PolicyLayers::default() }.resolve()
}

/// Whether `when` is one of the `SCHEDULES` that take a time of day.
fn takes_time_of_day(when: &str) -> bool {
    SCHEDULES.iter().any(|(value, _, has_time)| *value == when && *has_time)
}

/// Whether the text has the form `HH:MM`. The ranges of the numbers are not checked.
fn is_time_of_day(text: &str) -> bool {
    matches!(text.as_bytes(), [a, b, b':', c, d] if [a, b, c, d].iter().all(|digit| digit.is_ascii_digit()))
}

fn field_text(resolved: &ResolvedSettings, field: &str) -> String {
    resolved.texts(field).concat()
}

impl SimpleSettings {
    /// The effective settings of a job.
    pub(crate) fn of(resolved: &ResolvedSettings) -> Self {
        let folders: Vec<String> = resolved.texts("sources").iter().map(|source| shown_value(source)).collect();
        let schedule = field_text(resolved, "schedule");
        let (when, time) = match schedule.split_once(' ') {
            Some((days, time)) if takes_time_of_day(days) && is_time_of_day(time) => (days, time),
            _ if is_time_of_day(&schedule) => (DAILY, schedule.as_str()),
            _ if takes_time_of_day(&schedule) => (schedule.as_str(), "00:00"),
            _ => (schedule.as_str(), PROPOSED_TIME),
        };

        let rules = KEEP_FIELDS.map(|field| field_text(resolved, field));
        let keep = match RETENTION_PLANS.iter().find(|(.., plan)| rules == *plan) {
            Some((plan, ..)) => (*plan).to_owned(),
            None => {
                let set = (0..KEEP_FIELDS.len()).filter(|index| rules[*index] != NO_RULES[*index]);
                set.map(|index| format!("{}={}", KEEP_FIELDS[index], rules[index])).collect::<Vec<_>>().join(" ")
            }
        };
        let exclude = exclusions(resolved, false).join("\n");
        Self { folders: folders.join("\n"), exclude, when: when.into(), time: time.into(), keep }
    }

    /// Reads the inputs whose names begin with `prefix`. Returns `None` if the form lacks one.
    pub(crate) fn submitted(form: &SubmittedForm, prefix: &str) -> Option<Self> {
        let get = |name: &str| form.get(&format!("{prefix}{name}")).cloned();
        let exclude = get("exclude").unwrap_or_default();
        Some(Self { folders: get("folders")?, exclude, when: get("when")?, time: get("time")?, keep: get("keep")? })
    }

    pub(crate) fn has_folders(&self) -> bool {
        !nonblank_lines(&self.folders).is_empty()
    }

    /// The schedule as a policy has it.
    fn policy_schedule(&self) -> String {
        match self.when.as_str() {
            DAILY => self.time.clone(),
            days if takes_time_of_day(days) => format!("{days} {}", self.time),
            other => other.into(),
        }
    }

    fn schedule_label(&self) -> String {
        match SCHEDULES.iter().find(|(value, ..)| *value == self.when) {
            Some((_, label, true)) => format!("{label} at {}", self.time),
            Some((_, label, false)) => (*label).into(),
            None => self.when.clone(),
        }
    }

    /// The schedules that the form offers, which include this one.
    pub(crate) fn schedules(&self) -> Vec<MenuChoice> {
        let choice = |value: &str, label: String, has_time| MenuChoice {
            value: value.into(),
            label,
            has_time,
            words: String::new(),
        };
        let mut choices: Vec<MenuChoice> =
            SCHEDULES.iter().map(|(value, label, has_time)| choice(value, (*label).into(), *has_time)).collect();
        if choices.iter().all(|choice| choice.value != self.when) {
            choices.push(choice(&self.when, format!("As now: {}", self.when), false));
        }
        choices
    }

    /// The retention plans that the form offers, which include this one. `present` is the policy of today.
    pub(crate) fn retention_plans(&self, present: &ResolvedSettings) -> Vec<MenuChoice> {
        let choice = |value: &str, label: &str, rules: &ResolvedSettings| MenuChoice {
            value: value.into(),
            label: label.into(),
            has_time: false,
            words: retention_words(&rules.values()),
        };
        let mut choices = Vec::new();
        for (value, label, plan) in RETENTION_PLANS {
            let arguments = KEEP_FIELDS.iter().zip(plan).map(|(field, wanted)| format!("{field}={wanted}"));
            choices.push(choice(value, label, &resolve_alone(arguments)));
        }
        if choices.iter().all(|choice| choice.value != self.keep) {
            choices.push(choice(&self.keep, "As now", present));
        }
        choices
    }

    /// The arguments of `policy set` for the edits since the form showed `was`. `present` is the job's policy of today.
    pub(crate) fn set_arguments(
        &self,
        was: &Self,
        present: &ResolvedSettings,
        job: &JobName,
    ) -> Result<Vec<String>, String> {
        if !self.has_folders() && was.has_folders() {
            return Err("name at least one folder".into());
        }
        let mut arguments = list_arguments("sources", &was.folders, &self.folders);
        arguments.extend(list_arguments("exclude", &was.exclude, &self.exclude));

        if takes_time_of_day(&self.when) && !is_time_of_day(&self.time) {
            return Err("give the time of day as hours and minutes, such as 02:00".into());
        }
        if self.policy_schedule() != was.policy_schedule() {
            arguments.push(format!("schedule={}", self.policy_schedule()));
        }

        if self.keep != was.keep {
            let (.., plan) =
                RETENTION_PLANS.iter().find(|(value, ..)| *value == self.keep).ok_or("choose how long to keep")?;
            for ((field, wanted), unset) in KEEP_FIELDS.iter().zip(plan).zip(NO_RULES) {
                // A named job that sets one rule inherits no other, so it needs the whole plan.
                let is_needed = !job.is_main() && *wanted != unset;
                if is_needed || field_text(present, field) != *wanted {
                    arguments.push(format!("{field}={wanted}"));
                }
            }
        }
        Ok(arguments)
    }
}

#[cfg(test)]
mod tests {
    use node_session::render::policy_text;

    use super::*;

    fn resolve(layer: Layer) -> ResolvedSettings {
        PolicyLayers { layers: vec![(Selector::Cluster, layer)], ..PolicyLayers::default() }.resolve()
    }

    fn with(words: &[impl AsRef<str>]) -> ResolvedSettings {
        resolve_alone(words.iter().map(|word| word.as_ref().to_owned()))
    }

    #[test]
    fn every_choice_is_valid_and_is_shown_again() {
        let present = with(&["schedule=cron 0 2 1 * *", "keep_last=5", "keep_yearly=9"]);
        let was = SimpleSettings::of(&present);
        for ((when, ..), (keep, ..)) in SCHEDULES.iter().zip(RETENTION_PLANS.iter().cycle()) {
            let typed = SimpleSettings { when: (*when).into(), keep: (*keep).into(), ..was.clone() };
            let mut words = vec!["keep_last=5".to_owned(), "keep_yearly=9".to_owned()];
            words.extend(typed.set_arguments(&was, &present, &JobName::main()).unwrap());
            assert_eq!(SimpleSettings::of(&with(&words)), typed);
        }
    }

    #[test]
    fn the_plan_of_three_years_is_the_preset() {
        let (_, preset) = policy_text::PRESETS.iter().find(|(name, _)| *name == "retention").unwrap();
        assert_eq!(SimpleSettings::of(&resolve(policy_text::read(preset).unwrap())).keep, "years");
    }

    #[test]
    fn exclusions_end_up_in_the_typed_order() {
        let before = ["exclude+=*.iso", "exclude+=*.tmp", "exclude+=!keep.iso"];
        let present = with(&before);
        let was = SimpleSettings::of(&present);
        assert_eq!(was.exclude, "*.iso\n*.tmp\n!keep.iso");
        for exclude in ["*.iso\nkeep.*\n!keep.iso", "!keep.iso\n*.iso\n*.tmp", "*.tmp\nspace\\ ", ""] {
            let typed = SimpleSettings { exclude: exclude.into(), ..was.clone() };
            let mut words = before.map(str::to_owned).to_vec();
            words.extend(typed.set_arguments(&was, &present, &JobName::main()).unwrap());
            assert_eq!(SimpleSettings::of(&with(&words)), typed);
            assert_eq!(exclusions(&with(&words), true), exclusions(&present, true));
        }
    }

    #[test]
    fn a_named_job_gets_also_the_rules_that_it_has_inherited_so_far() {
        let present = with(&["keep_within=2d", "keep_daily=7"]);
        let was = SimpleSettings::of(&present);
        let typed = SimpleSettings { keep: "month".into(), ..was.clone() };
        let arguments = |job: &str| typed.set_arguments(&was, &present, &job.parse().unwrap()).unwrap();
        assert_eq!(arguments("main"), ["keep_daily=30"]);
        assert_eq!(arguments("photos"), ["keep_within=2d", "keep_daily=30"]);
    }

    #[test]
    fn only_edits_become_arguments() {
        let present = with(&["sources=/a", "sources=/b ", "sources=/c", "schedule=every 7h", "keep_last=5"]);
        let was = SimpleSettings::of(&present);
        assert_eq!(was.retention_plans(&present).last().unwrap().words, "The last 5 snapshots");
        let typed = SimpleSettings { folders: "/b \r\n\r\n /d \r\n/a".into(), time: String::new(), ..was.clone() };
        assert_eq!(typed.set_arguments(&was, &present, &JobName::main()).unwrap(), ["sources-=/c", "sources+=/d"]);

        for wrong in [
            SimpleSettings { folders: " \n".into(), ..was.clone() },
            SimpleSettings { when: "sun".into(), time: String::new(), ..was.clone() },
            SimpleSettings { keep: "keep_last=1".into(), ..was.clone() },
        ] {
            assert!(wrong.set_arguments(&was, &present, &JobName::main()).is_err(), "{wrong:?}");
        }
    }
}
