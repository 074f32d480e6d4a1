//! Backup schedules, and the computation of a machine's next run.
//!
//! A schedule has *slots*: the moments at which a run is due. A run covers all slots before its start.
//!
//! Invariant: no slot runs twice, and no slot within the windows is skipped silently: one run catches up on all missed
//! slots and reports their number. An unreliable clock causes an extra run rather than a missed one. A change of the
//! schedule creates no slots in the past.

mod calendar;
pub(crate) mod spelling;
#[cfg(test)]
mod tests;
mod window;

use std::time::Duration;

use jiff::{
    Timestamp,
    civil::DateTime,
    tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase},
};
use protocol::{backoff::Backoff, ids::ClientId, time::UnixMillis};
use serde::{Deserialize, Serialize};

use self::calendar::CalendarEvent;
pub use self::window::TimeWindow;
use crate::units::stored;

/// A clock that steps back by at most this much causes no extra run. It allows for drift and daylight saving errors.
const STEP_BACK_MS: u64 = 2 * 3600 * 1000;
/// The limit on the retry backoff of a failing run.
const RETRY_MAX: Duration = Duration::from_secs(6 * 3600);
/// The limit on the slots that are counted as missed, or sampled for gaps.
const SLOTS_MAX: usize = 2000;
/// The start of the period that is sampled for gaps: 2027-01-01, a Friday.
const SAMPLE_START: UnixMillis = UnixMillis(1_798_761_600_000);
/// The length of that period, which covers every month of a year.
const SAMPLE_SECS: u64 = 400 * 86_400;

/// A parsed schedule from a policy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Schedule {
    text: String,
    /// Empty for a manual schedule.
    rules: Vec<ScheduleRule>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum ScheduleRule {
    /// A fixed interval in milliseconds.
    Every(u64),
    At(CalendarEvent),
}

impl ScheduleRule {
    /// Parses one part of a schedule. A list of times gives one rule for each.
    fn parse(part: &str) -> Result<Vec<Self>, String> {
        if part.is_empty() {
            return Err("the schedule is empty: to disable scheduled runs, write manual".into());
        }
        // A calendar event can have a comma too, as in `*:0,15:00`.
        if part.contains(',') && part.split(',').all(is_plain_time) {
            return part.split(',').map(|time| CalendarEvent::parse_systemd(time).map(Self::At)).collect();
        }

        let rule = match part.split_once(' ') {
            Some(("every", span)) => match u64::try_from(stored::duration(span)?.as_millis()) {
                Ok(millis @ 1000..) => Self::Every(millis),
                _ => return Err(format!("the interval {span} is out of range: the minimum is 1s")),
            },
            Some(("cron", line)) => Self::At(CalendarEvent::parse_cron(line)?),
            _ => Self::At(CalendarEvent::parse_systemd(part).map_err(|why| format!("{why}. {SCHEDULE_EXAMPLES}"))?),
        };
        Ok(vec![rule])
    }

    /// Whether it names a date that does not exist, such as February 30.
    fn never_occurs(&self) -> bool {
        let Self::At(calendar) = self else { return false };
        let occurs_after = |start: UnixMillis| calendar.next_after(local_time(&TimeZone::UTC, start)).is_some();
        !occurs_after(UnixMillis(0)) && !occurs_after(SAMPLE_START)
    }
}

/// Whether a text has the form `8:00` or `20:00:30`, without ranges or wildcards.
fn is_plain_time(text: &str) -> bool {
    let is_digits = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_digit());
    let Some((hour, rest)) = text.trim().split_once(':') else { return false };
    is_digits(hour) && rest.split(':').all(|part| part.len() == 2 && is_digits(part))
}

impl Schedule {
    /// Parses `manual`, or rules separated by `;` such as `every 4h`, `02:00`, `08:00, 20:00`, `cron 0 2 * * *`,
    /// `mon..fri 8..17:0/15` and `daily`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut rules = Vec::new();
        if text != "manual" {
            for part in text.split(';').map(str::trim) {
                rules.extend(ScheduleRule::parse(part)?);
            }
        }
        if rules.iter().any(ScheduleRule::never_occurs) {
            return Err("this date never occurs".into());
        }
        Ok(Self { text: text.into(), rules })
    }

    /// Whether runs are made by hand only.
    pub fn is_manual(&self) -> bool {
        self.rules.is_empty()
    }

    /// The text that it was parsed from.
    pub fn text(&self) -> &str {
        &self.text
    }
}

const SCHEDULE_EXAMPLES: &str = "Examples of schedules: daily, 02:00, every 4h, mon..fri 12:30, cron 0 2 * * *, manual";

/// The time zone of this name; none for `local`, which is the machine's.
pub fn time_zone(name: &str) -> Result<Option<TimeZone>, String> {
    let named = || TimeZoneDatabase::bundled().get(name);
    let zone = (name != "local").then(named).transpose();
    zone.map_err(|_| format!("{name:?} is not a time zone: write local, UTC, or a name like Europe/Berlin"))
}

/// The local date and time of an instant.
pub fn local_time(zone: &TimeZone, at: UnixMillis) -> DateTime {
    let at = i64::try_from(at.0).ok().and_then(|millis| Timestamp::from_millisecond(millis).ok());
    zone.to_datetime(at.unwrap_or(Timestamp::MAX))
}

/// The first instant with this local time. A time that daylight saving skips maps to the end of the gap.
fn first_instant(zone: &TimeZone, local: DateTime) -> Option<UnixMillis> {
    let ambiguous = zone.to_ambiguous_timestamp(local);
    let is_left_out = matches!(ambiguous.offset(), AmbiguousOffset::Gap { .. });
    let earlier = ambiguous.earlier().ok()?;
    let at = if is_left_out { zone.following(earlier).next()?.timestamp() } else { earlier };
    Some(UnixMillis(at.as_millisecond().try_into().unwrap_or(0)))
}

/// A machine's persistent state for one schedule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleProgress {
    /// The slots up to this time need no run. It is the start of the last run, or a later change of the timetable.
    covered: Option<UnixMillis>,
    /// The schedule that `planned` is from. After a change, past slots do not count as missed.
    schedule: String,
    /// The number of consecutive failures.
    failures: u32,
    /// The due time of the next run, if one was recorded.
    planned: Option<UnixMillis>,
}

impl ScheduleProgress {
    /// Whether no run has been recorded yet.
    pub fn is_new(&self) -> bool {
        self.covered.is_none()
    }

    /// Whether the last run has failed, so that the next one is a retry.
    pub fn is_retrying(&self) -> bool {
        self.failures > 0
    }

    /// Makes the retry of a failed run due now.
    pub fn retry_now(&mut self, now: UnixMillis) {
        if self.is_retrying() {
            self.planned = self.planned.map(|planned| planned.min(now));
        }
    }
}

/// A schedule as one machine follows it.
#[derive(Debug, Clone)]
pub struct Timetable {
    schedule: Schedule,
    zone: TimeZone,
    /// The windows in which runs are allowed. An empty list allows them at any time.
    windows: Vec<TimeWindow>,
    /// A stable number from the client's id, which staggers the runs of a fleet.
    jitter_seed: u64,
    /// The delay of this client's slots after the calendar's times, in milliseconds.
    jitter_ms: u64,
}

impl Timetable {
    /// The timetable of a client, whose slots are up to `jitter` after the calendar's times.
    pub fn new(
        schedule: Schedule,
        zone: TimeZone,
        windows: Vec<TimeWindow>,
        jitter: Duration,
        client: &ClientId,
    ) -> Self {
        let seed = client.0.iter().take(8).fold(0, |seed, byte| seed << 8 | u64::from(*byte));
        let offset_secs = seed % jitter.as_secs().saturating_add(1);
        Self { schedule, zone, windows, jitter_seed: seed, jitter_ms: offset_secs * 1000 }
    }

    /// This client's delay for work that the whole fleet would otherwise start at once.
    pub fn jitter_delay(&self) -> Duration {
        Duration::from_millis(self.jitter_ms)
    }

    /// The first slot after this moment.
    pub fn slot_after(&self, at: UnixMillis) -> Option<UnixMillis> {
        let after = |rule: &ScheduleRule| match rule {
            ScheduleRule::Every(period) => {
                // Slots lie at the multiples of the period, shifted by this client's seed.
                let since_last = (at.0 % period + (period - self.jitter_seed % period)) % period;
                at.0.checked_add(period - since_last)
            }
            ScheduleRule::At(calendar) => {
                let at = UnixMillis(at.0.saturating_sub(self.jitter_ms));
                let local_times = std::iter::successors(calendar.next_after(local_time(&self.zone, at)), |last| {
                    calendar.next_after(*last)
                });
                // In the repeated hour of a daylight saving change, a later local time can be an earlier instant.
                let slot = local_times
                    .map_while(|local_times| first_instant(&self.zone, local_times))
                    .find(|slot| *slot > at)?;
                slot.0.checked_add(self.jitter_ms)
            }
        };
        self.schedule.rules.iter().filter_map(after).min().map(UnixMillis)
    }

    /// Whether a run may be under way at this moment.
    pub fn is_in_window(&self, at: UnixMillis) -> bool {
        self.windows.is_empty() || self.windows.iter().any(|window| window.contains(local_time(&self.zone, at)))
    }

    /// The first moment at or after `at` at which a run is allowed.
    pub fn next_allowed_time(&self, at: UnixMillis) -> UnixMillis {
        if self.windows.is_empty() || self.is_in_window(at) {
            return at;
        }
        let opening = |window: &TimeWindow| first_instant(&self.zone, window.opens_after(local_time(&self.zone, at))?);
        let first_opening = self.windows.iter().filter_map(opening).min();
        first_opening.map_or(at, |opening| opening.max(at))
    }

    /// The due time of the next run, if any, which may be in the past. The first run is due immediately. So is one
    /// whose predecessor is dated more than `STEP_BACK_MS` in the future, because the clock is unreliable.
    pub fn next_due(&self, runs: &ScheduleProgress, now: UnixMillis) -> Option<UnixMillis> {
        let slot = match runs.covered.filter(|covered| covered.millis_since(now) <= STEP_BACK_MS) {
            _ if self.schedule.is_manual() => return None,
            Some(covered) => self.slot_after(covered),
            None => return Some(UnixMillis(0)),
        };
        slot.into_iter().chain(runs.planned).min()
    }

    /// The time to announce for a run that is due at `due`: its start after any pause and within a window. It stays
    /// `due` if neither keeps the run from starting now.
    pub fn announced_start(&self, due: UnixMillis, paused_until: Option<UnixMillis>, now: UnixMillis) -> UnixMillis {
        let earliest = due.max(now).max(paused_until.unwrap_or(now));
        let start = self.next_allowed_time(earliest);
        if start > now { start } else { due }
    }

    /// Plans the next run by this timetable, which may differ from that of the last run. A run that is due stays due.
    /// So does a past slot if the next one is more than `overdue` after the last run, because the machine would be
    /// late.
    pub fn replan(&self, runs: &mut ScheduleProgress, overdue: impl Fn() -> Option<Duration>, now: UnixMillis) {
        let Some(covered) = runs.covered else { return };
        if runs.planned.is_some_and(|planned| planned <= now) {
            return;
        }

        let mut slot = self.slot_after(covered);
        let is_too_late = || {
            let next = self.slot_after(now).map(|next| self.next_allowed_time(next));
            next.zip(overdue()).is_some_and(|(next, overdue)| next > covered.plus_secs(overdue.as_secs()))
        };
        // A change of the timetable creates no slots in the past.
        let skips_past_slot = slot.is_some_and(|slot| slot <= now && !self.is_missed(slot, runs) && !is_too_late());
        if skips_past_slot {
            runs.covered = Some(now);
            slot = self.slot_after(now);
        }
        let retry = if runs.failures > 0 { runs.planned } else { None };
        runs.planned = [slot, retry].into_iter().flatten().min();
        runs.schedule.clone_from(&self.schedule.text);
    }

    /// Whether a past slot needs a run, although the planned run is still ahead. Another time zone or jitter can move
    /// that very run into the past, and skipping it would leave a gap of two periods.
    fn is_missed(&self, slot: UnixMillis, runs: &ScheduleProgress) -> bool {
        let is_nearest = |planned: UnixMillis| {
            self.slot_after(slot).is_none_or(|next| planned.millis_since(slot) < next.millis_since(planned))
        };
        runs.schedule == self.schedule.text && runs.planned.is_none_or(is_nearest)
    }

    /// Records a run, and returns the number of missed slots that it catches up on. A failed run passes `retry`, the
    /// initial backoff, which doubles with each failure.
    pub fn record_run(
        &self,
        runs: &mut ScheduleProgress,
        (began, ended): (UnixMillis, UnixMillis),
        retry: Option<Duration>,
    ) -> u32 {
        let missed = self.slots_passed(runs, began).saturating_sub(1);

        let covered = match runs.covered {
            // A small step back of the clock must not make a slot due again.
            Some(covered) if covered.millis_since(began) <= STEP_BACK_MS => covered.max(began),
            _ => began,
        };
        let retry_at = retry.map(|first_backoff| {
            let backoff = Backoff::new(first_backoff, RETRY_MAX.max(first_backoff)).delay(runs.failures.min(16));
            // Bound the end time, in case the clock jumped during the run.
            let ended = ended.min(began.plus_secs(7 * 86_400));
            ended.plus_secs(backoff.as_secs())
        });
        *runs = ScheduleProgress {
            covered: Some(covered),
            schedule: self.schedule.text.clone(),
            failures: if retry.is_some() { runs.failures.saturating_add(1) } else { 0 },
            planned: [self.slot_after(covered), retry_at].into_iter().flatten().min(),
        };
        u32::try_from(missed).unwrap_or(u32::MAX)
    }

    /// The number of allowed slots after the last run, up to `until`. It is 0 if the schedule has changed since that
    /// run.
    fn slots_passed(&self, runs: &ScheduleProgress, until: UnixMillis) -> usize {
        let Some(covered) = runs.covered else { return 0 };
        if runs.schedule != self.schedule.text {
            return 0;
        }
        let slots = std::iter::successors(self.slot_after(covered), |last| self.slot_after(*last)).take(SLOTS_MAX);
        slots.take_while(|slot| *slot <= until).filter(|slot| self.is_in_window(*slot)).count()
    }

    /// The longest gap between runs on a machine that is always on, or `None` if runs do not recur.
    pub fn longest_gap(&self) -> Option<Duration> {
        let next = |last: &UnixMillis| Some(self.next_allowed_time(self.slot_after(*last)?));
        let sample_end = SAMPLE_START.plus_secs(SAMPLE_SECS);
        let mut runs = Vec::new();
        let mut runs_after_sample = 0;
        for run in std::iter::successors(next(&SAMPLE_START), next).take(SLOTS_MAX) {
            // Two runs after the sample period are included, so that even a rare schedule has a gap.
            if run > sample_end {
                runs_after_sample += 1;
            }
            if runs_after_sample > 2 {
                break;
            }
            runs.push(run);
        }

        let mut gaps: Vec<u64> = runs.windows(2).map(|pair| pair[1].millis_since(pair[0])).collect();
        // A frequent schedule reaches `SLOTS_MAX` before the days that it skips, so sample each day too.
        if runs.len() == SLOTS_MAX {
            let days = (0..SAMPLE_SECS).step_by(86_400).map(|secs| SAMPLE_START.plus_secs(secs));
            gaps.extend(days.filter_map(|day| Some(next(&day)?.millis_since(day))));
        }
        gaps.into_iter().max().map(Duration::from_millis)
    }
}
