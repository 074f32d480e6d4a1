//! The value of `--at`, and the cautions about a moment.

use control::snapshots::Moment;
use jiff::tz::TimeZone;
use protocol::{job::JobName, time::UnixMillis};

use super::{CautionLevel, CautionWording};
use crate::{error::CliError, options::period::TypedTime};

const LAST_GOOD: &str = "last-good";

/// A time or `last-good`, as the user has typed it. `None` stands for the latter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TypedMoment(Option<TypedTime>);

impl TypedMoment {
    /// Parses the value of `--at`.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.trim().eq_ignore_ascii_case(LAST_GOOD) {
            return Ok(Self(None));
        }
        let time = TypedTime::parse(text).map_err(|advice| format!("{advice}; --at also takes {LAST_GOOD}"))?;
        Ok(Self(Some(time)))
    }

    /// The moment that it means now, on this machine.
    pub fn resolve(self) -> Result<Moment, CliError> {
        let Some(time) = self.0 else { return Ok(Moment::LastGood) };
        let (_, end) = bounds(time, "--at")?;
        Ok(Moment::At(end))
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

/// The refusal of `last-good` by a reader that would otherwise take the newest snapshots for good ones.
pub fn unknown_holds_error() -> CliError {
    CliError::usage("only the orchestrators know the last good state, and this command reads the storage without them")
        .hint("Give --at a time before the loss. Without --at, a warning names the last snapshot before it.")
}

/// The warning for `last-good` on a machine that has no loss on record.
pub fn no_loss_warning() -> CautionWording {
    let text = "No hold for lost or replaced files is open, so the last good state is the newest one. If its files are \
                damaged, give --at a time before that happened.";
    CautionWording { kind: "no_hold", level: CautionLevel::Warning, text: text.into(), alternative: None }
}

/// The warning for a job that has snapshots, but none at the moment.
pub fn absent_job_warning(job: &JobName) -> CautionWording {
    let text = format!(
        "The job {job} has no snapshot from that moment or before, so the files that only it backs up are missing."
    );
    CautionWording { kind: "job_absent", level: CautionLevel::Warning, text, alternative: None }
}
