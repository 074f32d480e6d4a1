//! The value of `--at`, and the cautions about a moment.

use control::snapshots::{DataLoss, Moment};
use jiff::tz::TimeZone;
use protocol::time::UnixMillis;

use super::{CautionLevel, CautionWording, wording::alarm_evidence};
use crate::{error::CliError, options::period::TypedTime, terminal::input};

const LAST_GOOD: &str = "last-good";
const NOW: &str = "now";

/// The value of `--at`, as the user has typed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TypedMoment(TypedValue);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TypedValue {
    Word(Moment),
    Time(TypedTime),
}

impl TypedMoment {
    /// Parses the value of `--at`.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            NOW => Ok(Self(TypedValue::Word(Moment::Now))),
            LAST_GOOD => Ok(Self(TypedValue::Word(Moment::LastGood))),
            _ => TypedTime::parse(text)
                .map(|time| Self(TypedValue::Time(time)))
                .map_err(|advice| format!("{advice}; --at also takes {LAST_GOOD} and {NOW}")),
        }
    }

    /// The moment that it means now, on this machine.
    pub fn resolve(self) -> Result<Moment, CliError> {
        match self.0 {
            TypedValue::Word(moment) => Ok(moment),
            TypedValue::Time(time) => Ok(Moment::At(bounds(time, "--at")?.1)),
        }
    }
}

/// The first and the last millisecond of the value of `option`.
#[allow(clippy::disallowed_methods, reason = "`yesterday` is relative to the clock that the user sees")]
pub(super) fn bounds(period: TypedTime, option: &str) -> Result<(UnixMillis, UnixMillis), CliError> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    let now = UnixMillis(u64::try_from(now.as_millis()).unwrap_or(u64::MAX));
    let zone = TimeZone::try_system().unwrap_or(TimeZone::UTC);
    period.bounds(now, &zone).ok_or_else(|| CliError::usage(format!("the time of {option} is out of range")))
}

/// The value of `--at` that means a moment. Now needs none.
pub fn at_value(moment: Moment) -> Option<String> {
    match moment {
        Moment::Now => None,
        Moment::At(time) => Some(time.utc()),
        Moment::LastGood => Some(LAST_GOOD.into()),
    }
}

/// Has a person choose between the last good state and the newest one, which has this loss. Fails unless `may_ask`.
pub async fn choose_after_alarm(loss: &DataLoss, may_ask: bool) -> Result<Moment, CliError> {
    let evidence = alarm_evidence(loss);
    if !may_ask {
        return Err(CliError::invalid("nothing was restored, because the newest files may not be the wanted ones")
            .hint(format!(
                "{evidence} For the files from before that, repeat this command with --at {LAST_GOOD}. For the newest \
                 ones, repeat it with --at {NOW}."
            )));
    }
    let question = format!("{evidence} Restore the last good state, from before that, instead of the newest one?");
    Ok(if input::confirm_or_stop(&question).await? { Moment::LastGood } else { Moment::Now })
}

/// The reason for the choice of `last-good`, given the largest loss since then.
pub fn last_good_caution(loss: Option<&DataLoss>) -> CautionWording {
    let Some(loss) = loss else {
        let text = "No loss or replacement of files is known, so the last good state is the newest one. If its files are \
                    damaged, give --at a time before that happened.";
        return CautionWording { kind: "no_hold", level: CautionLevel::Warning, text: text.into(), alternative: None };
    };
    let text = format!("{} The last good state is from before that.", alarm_evidence(loss));
    CautionWording { kind: "last_good", level: CautionLevel::Note, text, alternative: None }
}
