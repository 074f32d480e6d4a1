//! A machine's folders, schedule and retention as a few choices, and their translation into arguments of `policy set`.
//!
//! Invariant: a part of the form that was not edited yields no argument, so it stays inherited, and a value that the
//! form has no choice for stays as it is.

use control::policy::{Resolved, shown_value};

use super::policy_form::Submitted;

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
const PLANS: [(&str, &str, [&str; 7]); 4] = [
    ("month", "One month: 30 daily snapshots", ["2d", "0", "0", "30", "0", "0", "0"]),
    ("year", "One year: 14 daily, 8 weekly and 12 monthly", ["2d", "0", "0", "14", "8", "12", "0"]),
    ("years", "Three years: 14 daily, 8 weekly, 12 monthly and 3 yearly", ["2d", "0", "0", "14", "8", "12", "3"]),
    ("all", "Every snapshot, forever", NO_RULES),
];
const NO_RULES: [&str; 7] = ["none", "0", "0", "0", "0", "0", "0"];

/// The inputs of the form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Settings {
    /// One folder on each line.
    pub(super) folders: String,
    /// A value of `SCHEDULES`, or the text of any other schedule.
    pub(super) when: String,
    pub(super) time: String,
    /// A value of `PLANS`, or the text of any other rules.
    pub(super) keep: String,
}

/// One entry of a menu or a group of radio buttons.
pub(super) struct Choice {
    pub(super) value: String,
    pub(super) label: String,
    pub(super) has_time: bool,
}

fn has_time(when: &str) -> bool {
    SCHEDULES.iter().any(|(value, _, has_time)| *value == when && *has_time)
}

fn is_time(text: &str) -> bool {
    matches!(text.as_bytes(), [a, b, b':', c, d] if [a, b, c, d].iter().all(|digit| digit.is_ascii_digit()))
}

fn value(resolved: &Resolved, field: &str) -> String {
    resolved.texts(field).concat()
}

impl Settings {
    /// The effective settings of a machine.
    pub(super) fn of(resolved: &Resolved) -> Self {
        let folders: Vec<String> = resolved.texts("sources").iter().map(|source| shown_value(source)).collect();
        let schedule = value(resolved, "schedule");
        let (when, time) = match schedule.split_once(' ') {
            Some((days, time)) if has_time(days) && is_time(time) => (days, time),
            _ if is_time(&schedule) => (DAILY, schedule.as_str()),
            _ if has_time(&schedule) => (schedule.as_str(), "00:00"),
            _ => (schedule.as_str(), PROPOSED_TIME),
        };

        let rules = KEEP_FIELDS.map(|field| value(resolved, field));
        let keep = match PLANS.iter().find(|(.., plan)| rules == *plan) {
            Some((plan, ..)) => (*plan).to_owned(),
            None => {
                let set = (0..KEEP_FIELDS.len()).filter(|index| rules[*index] != NO_RULES[*index]);
                set.map(|index| format!("{}={}", KEEP_FIELDS[index], rules[index])).collect::<Vec<_>>().join(" ")
            }
        };
        Self { folders: folders.join("\n"), when: when.into(), time: time.into(), keep }
    }

    /// Reads the inputs whose names begin with `prefix`. Returns `None` if the form lacks one.
    pub(super) fn submitted(form: &Submitted, prefix: &str) -> Option<Self> {
        let get = |name: &str| form.get(&format!("{prefix}{name}")).cloned();
        Some(Self { folders: get("folders")?, when: get("when")?, time: get("time")?, keep: get("keep")? })
    }

    pub(super) fn folders(&self) -> Vec<&str> {
        self.folders.lines().filter(|line| !line.trim().is_empty()).collect()
    }

    /// The schedule as a policy has it.
    fn schedule(&self) -> String {
        match self.when.as_str() {
            DAILY => self.time.clone(),
            days if has_time(days) => format!("{days} {}", self.time),
            other => other.into(),
        }
    }

    pub(super) fn schedule_label(&self) -> String {
        match SCHEDULES.iter().find(|(value, ..)| *value == self.when) {
            Some((_, label, true)) => format!("{label} at {}", self.time),
            Some((_, label, false)) => (*label).into(),
            None => self.when.clone(),
        }
    }

    pub(super) fn keep_label(&self) -> &str {
        PLANS.iter().find(|(value, ..)| *value == self.keep).map_or(&self.keep, |(_, label, _)| label)
    }

    /// The schedules that the form offers, which include this one.
    pub(super) fn schedules(&self) -> Vec<Choice> {
        let usual = SCHEDULES.iter().map(|(value, label, has_time)| (*value, *label, *has_time));
        choices(usual, &self.when)
    }

    /// The retention plans that the form offers, which include this one.
    pub(super) fn plans(&self) -> Vec<Choice> {
        choices(PLANS.iter().map(|(value, label, _)| (*value, *label, false)), &self.keep)
    }

    /// The arguments of `policy set` for the edits since the form showed `was`. `present` is the policy of today.
    pub(super) fn arguments(&self, was: &Self, present: &Resolved) -> Result<Vec<String>, String> {
        let before = was.folders();
        // Spaces around a folder are a typing mistake, unless the policy has them already.
        let after: Vec<&str> =
            self.folders().iter().map(|it| if before.contains(it) { it } else { it.trim() }).collect();
        if after.is_empty() && !before.is_empty() {
            return Err("name at least one folder".into());
        }
        let removed = before.iter().filter(|it| !after.contains(it)).map(|folder| format!("sources-={folder}"));
        let added = after.iter().filter(|it| !before.contains(it)).map(|folder| format!("sources+={folder}"));
        let mut arguments: Vec<String> = removed.chain(added).collect();

        if has_time(&self.when) && !is_time(&self.time) {
            return Err("give the time of day as hours and minutes, such as 02:00".into());
        }
        if self.schedule() != was.schedule() {
            arguments.push(format!("schedule={}", self.schedule()));
        }

        if self.keep != was.keep {
            let (.., plan) = PLANS.iter().find(|(value, ..)| *value == self.keep).ok_or("choose how long to keep")?;
            let differing = KEEP_FIELDS.iter().zip(plan).filter(|(field, wanted)| value(present, field) != **wanted);
            arguments.extend(differing.map(|(field, wanted)| format!("{field}={wanted}")));
        }
        Ok(arguments)
    }
}

/// The usual choices, followed by `own` if it is none of them.
fn choices(usual: impl Iterator<Item = (&'static str, &'static str, bool)>, own: &str) -> Vec<Choice> {
    let mut all: Vec<Choice> =
        usual.map(|(value, label, has_time)| Choice { value: value.into(), label: label.into(), has_time }).collect();
    if all.iter().all(|choice| choice.value != own) {
        all.push(Choice { value: own.into(), label: format!("As now: {own}"), has_time: false });
    }
    all
}

#[cfg(test)]
mod tests {
    use control::policy::{Change, Layers};
    use node_session::render::policy_text;
    use protocol::record::{Layer, Selector};

    use super::*;

    fn resolve(layer: Layer) -> Resolved {
        Layers { layers: vec![(Selector::Cluster, layer)], ..Layers::default() }.resolve()
    }

    fn with(words: &[impl AsRef<str>]) -> Resolved {
        let changes: Vec<Change> = words.iter().map(|word| Change::parse(word.as_ref()).unwrap()).collect();
        let mut layer = Layer::default();
        Change::apply_all(&changes, &mut layer, None, None);
        resolve(layer)
    }

    #[test]
    fn every_choice_is_valid_and_is_shown_again() {
        let present = with(&["schedule=cron 0 2 1 * *", "keep_last=5", "keep_yearly=9"]);
        let was = Settings::of(&present);
        for ((when, ..), (keep, ..)) in SCHEDULES.iter().zip(PLANS.iter().cycle()) {
            let typed = Settings { when: (*when).into(), keep: (*keep).into(), ..was.clone() };
            let mut words = vec!["keep_last=5".to_owned(), "keep_yearly=9".to_owned()];
            words.extend(typed.arguments(&was, &present).unwrap());
            assert_eq!(Settings::of(&with(&words)), typed);
        }
    }

    #[test]
    fn the_plan_of_three_years_is_the_preset() {
        let (_, preset) = policy_text::PRESETS.iter().find(|(name, _)| *name == "retention").unwrap();
        assert_eq!(Settings::of(&resolve(policy_text::read(preset).unwrap())).keep, "years");
    }

    #[test]
    fn only_edits_become_arguments() {
        let present = with(&["sources=/a", "sources=/b ", "sources=/c", "schedule=every 7h", "keep_last=5"]);
        let was = Settings::of(&present);
        assert_eq!(was.plans().last().unwrap().label, "As now: keep_last=5");
        let typed = Settings { folders: "/b \r\n\r\n /d \r\n/a".into(), time: String::new(), ..was.clone() };
        assert_eq!(typed.arguments(&was, &present).unwrap(), ["sources-=/c", "sources+=/d"]);

        for wrong in [
            Settings { folders: " \n".into(), ..was.clone() },
            Settings { when: "sun".into(), time: String::new(), ..was.clone() },
            Settings { keep: "keep_last=1".into(), ..was.clone() },
        ] {
            assert!(wrong.arguments(&was, &present).is_err(), "{wrong:?}");
        }
    }
}
