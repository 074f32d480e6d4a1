//! The schedule of the sweeps after the first one.

use protocol::{
    limits,
    replicated::{CopySweep, LocationState},
    time::UnixMillis,
};

use super::{CopyScheduleInputs, DueCopyWork};
use crate::testing::storage_named;

const DAY_SECS: u64 = 86_400;
const LAST_SWEEP: UnixMillis = UnixMillis(100 * DAY_SECS * 1000);

fn after_sweep(problem: Option<&str>) -> LocationState {
    let sweep = CopySweep { at: LAST_SWEEP, problem: problem.map(Into::into), ..CopySweep::default() };
    LocationState { sweep: Some(sweep), ..LocationState::default() }
}

fn is_due(state: &LocationState, secs_later: u64) -> bool {
    let facts = CopyScheduleInputs { now: LAST_SWEEP.plus_secs(secs_later), ..CopyScheduleInputs::default() };
    DueCopyWork::of(&storage_named("copy").primary(), state, facts).sweep
}

#[test]
fn a_sweep_is_repeated_after_its_interval_or_a_day_after_a_problem() {
    for (problem, secs) in [(None, limits::COPY_SWEEP_INTERVAL_SECS), (Some("damage"), DAY_SECS)] {
        let state = after_sweep(problem);
        assert_eq!([0, secs - 1, secs].map(|secs| is_due(&state, secs)), [false, false, true], "{problem:?}");
    }
}

#[test]
fn a_requested_round_repeats_only_a_sweep_that_had_a_problem() {
    for problem in [None, Some("damage")] {
        let state = LocationState { requested: 1, ..after_sweep(problem) };
        assert_eq!(is_due(&state, 0), problem.is_some());
    }
}
