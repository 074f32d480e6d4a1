//! The retention settings of a policy. `retention` applies them to snapshots.

use std::time::Duration;

use jiff::tz::TimeZone;

use super::{JobKey, Values};
use crate::units::duration_text;

/// The policy field that turns holds off.
pub const HOLDS_FIELD: &str = "retention_holds";

/// A client's retention rules. A count of 0 keeps nothing by that rule, and `u32::MAX` has no limit.
#[derive(Debug, Clone)]
pub struct KeepRules {
    /// The number of newest snapshots.
    pub last: u32,
    /// The number of hours, days, weeks, months and years whose newest snapshot is kept.
    pub periods: [u32; 5],
    /// The span before the newest snapshot in which all are kept.
    pub within: Option<Duration>,
    /// The time zone of the periods.
    pub zone: TimeZone,
}

impl KeepRules {
    /// The rules of a resolved policy. Orchestrators do not know a machine's local time zone, so that means UTC.
    pub fn of(values: &Values) -> Self {
        Self {
            last: values.keep_last,
            periods: [
                values.keep_hourly,
                values.keep_daily,
                values.keep_weekly,
                values.keep_monthly,
                values.keep_yearly,
            ],
            within: values.keep_within,
            zone: values.time_zone.clone().unwrap_or(TimeZone::UTC),
        }
    }

    /// The longer of each two rules.
    pub fn longest(self, other: Self) -> Self {
        let periods = std::array::from_fn(|index| self.periods[index].max(other.periods[index]));
        Self { last: self.last.max(other.last), periods, within: self.within.max(other.within), ..self }
    }

    /// Whether no rule is set. Then nothing expires.
    pub fn is_off(&self) -> bool {
        self.last == 0 && self.periods == [0; 5] && self.within.is_none()
    }

    /// The rules that are set, as `field=value`.
    pub fn texts(&self) -> Vec<String> {
        let mut counts = vec![("keep_last", self.last)];
        counts.extend(
            ["keep_hourly", "keep_daily", "keep_weekly", "keep_monthly", "keep_yearly"].into_iter().zip(self.periods),
        );

        let mut texts = Vec::new();
        for (field, count) in counts {
            match count {
                0 => {}
                u32::MAX => texts.push(format!("{field}=unlimited")),
                _ => texts.push(format!("{field}={count}")),
            }
        }
        if let Some(within) = self.within {
            texts.push(format!("keep_within={}", duration_text(within)));
        }
        texts
    }
}

/// Whether a field is one of retention.
pub fn is_keep_field(name: &str) -> bool {
    name.starts_with("keep_")
}

/// Whether a field, which may be that of a job, has an effect on which snapshots expire.
pub fn depends_on(name: &str) -> bool {
    is_keep_field(name) || name == "time_zone" || JobKey::field_of(name) == HOLDS_FIELD
}
