//! Retention rules as a sentence.

use control::policy::Values;
use node_host::human;

use crate::fleet::widgets::to_label;

const KEEPS_FOREVER: &str = "Every snapshot, forever";

/// Says which snapshots the rules keep, such as "The last 5 snapshots and one a day for 14 days".
pub(super) fn retention_words(values: &Values) -> String {
    let mut parts = Vec::new();
    if let Some(within) = values.keep_within {
        parts.push(format!("every snapshot for {}", exact_span(within.as_secs())));
    }
    match values.keep_last {
        0 => {}
        u32::MAX => return KEEPS_FOREVER.into(),
        1 => parts.push("the last snapshot".into()),
        count => parts.push(format!("the last {count} snapshots")),
    }
    for (count, rate, unit) in [
        (values.keep_hourly, "an hour", "hour"),
        (values.keep_daily, "a day", "day"),
        (values.keep_weekly, "a week", "week"),
        (values.keep_monthly, "a month", "month"),
        (values.keep_yearly, "a year", "year"),
    ] {
        match count {
            0 => {}
            u32::MAX => parts.push(format!("one {rate} forever")),
            count => parts.push(format!("one {rate} for {}", human::counted(count.into(), unit))),
        }
    }

    let Some(last) = parts.pop() else { return KEEPS_FOREVER.into() };
    to_label(&if parts.is_empty() { last } else { format!("{} and {last}", parts.join(", ")) })
}

/// A duration in the largest unit that needs no rounding.
fn exact_span(secs: u64) -> String {
    let units = [(365 * 86_400, "year"), (86_400, "day"), (3600, "hour"), (60, "minute")];
    let (length, unit) = units.into_iter().find(|(length, _)| secs.is_multiple_of(*length)).unwrap_or((1, "second"));
    human::counted(secs / length, unit)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_rule_is_said_in_words() {
        let within = |hours: u64| Some(Duration::from_secs(hours * 3600));
        let none = Values::default;
        for (values, words) in [
            (none(), KEEPS_FOREVER),
            (Values { keep_last: u32::MAX, keep_daily: 3, ..none() }, KEEPS_FOREVER),
            (Values { keep_last: 1, ..none() }, "The last snapshot"),
            (Values { keep_within: within(36), ..none() }, "Every snapshot for 36 hours"),
            (Values { keep_last: 5, keep_hourly: 1, ..none() }, "The last 5 snapshots and one an hour for 1 hour"),
            (
                Values { keep_within: within(48), keep_weekly: 8, keep_yearly: u32::MAX, ..none() },
                "Every snapshot for 2 days, one a week for 8 weeks and one a year forever",
            ),
        ] {
            assert_eq!(retention_words(&values), words);
        }
    }
}
