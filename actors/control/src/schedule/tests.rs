use proptest::prelude::*;

use super::*;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

fn berlin() -> TimeZone {
    time_zone("Europe/Berlin").unwrap().unwrap()
}

fn at(text: &str) -> UnixMillis {
    first_instant(&berlin(), text.parse().unwrap()).unwrap()
}

fn timetable(schedule: &str, windows: &[&str], jitter_secs: u64, client: u8) -> Timetable {
    let schedule = Schedule::parse(schedule).unwrap();
    let windows = windows.iter().map(|text| TimeWindow::parse(text).unwrap());
    let client = ClientId(blake3::hash(&[client]).as_bytes()[..16].try_into().unwrap());
    Timetable::new(schedule, berlin(), windows.collect(), Duration::from_secs(jitter_secs), &client)
}

fn slots(timetable: &Timetable, after: UnixMillis) -> impl Iterator<Item = UnixMillis> {
    std::iter::successors(timetable.slot_after(after), |last| timetable.slot_after(*last))
}

/// The next `count` slots in local time.
fn shown(schedule: &str, after: &str, count: usize) -> String {
    let timetable = timetable(schedule, &[], 0, 0);
    let shown = slots(&timetable, at(after))
        .take(count)
        .map(|slot| local_time(&berlin(), slot).strftime("%m-%d %H:%M").to_string());
    shown.collect::<Vec<_>>().join(", ")
}

#[test]
fn schedules_match_systemd_and_cron() {
    // A Friday.
    for (schedule, expected) in [
        ("daily", "01-02 00:00, 01-03 00:00, 01-04 00:00"),
        ("08:00, 20:30", "01-01 20:30, 01-02 08:00, 01-02 20:30"),
        ("8,20:30", "01-01 20:30, 01-02 08:30, 01-02 20:30"),
        ("mon..fri 8..17,22:0/30", "01-01 17:30, 01-01 22:00, 01-01 22:30, 01-04 08:00"),
        ("sat *-1..7 15:00", "01-02 15:00, 02-06 15:00, 03-06 15:00"),
        ("*-02~01", "02-28 00:00, 02-29 00:00, 02-28 00:00"),
        ("Mon *-05~07/1", "05-31 00:00, 05-29 00:00"),
        ("weekly; quarterly", "01-04 00:00, 01-11 00:00"),
        ("cron */20 2 * * *", "01-02 02:00, 01-02 02:20, 01-02 02:40, 01-03 02:00"),
        ("cron 0 3 5 * SUN", "01-03 03:00, 01-05 03:00, 01-10 03:00"),
        ("cron 0 3 * feb sat-sun", "02-06 03:00, 02-07 03:00, 02-13 03:00"),
        ("cron 0 3 * * 0", "01-03 03:00, 01-10 03:00"),
    ] {
        assert_eq!(shown(schedule, "2027-01-01 17:10", expected.split(", ").count()), expected, "{schedule}");
    }
    assert_eq!(shown("manual", "2027-01-01", 1), "");
}

#[test]
fn invalid_schedules_are_refused() {
    for text in [
        "",
        "daily;",
        "dayly",
        "25:00",
        "2am",
        "every 0s",
        "every 4",
        "cron * *",
        "*-02-30",
        "17..8:00",
        "*:0/0",
        "02:00 UTC",
    ] {
        Schedule::parse(text).unwrap_err();
    }
    for text in ["", "22-06", "22:00-22:00", "24:00-06:00", "22:60-23:00", "someday"] {
        TimeWindow::parse(text).unwrap_err();
    }
}

#[test]
fn summer_time_neither_drops_a_run_nor_doubles_one() {
    assert_eq!(shown("02:30", "2027-03-27", 3), "03-27 02:30, 03-28 03:00, 03-29 02:30");
    assert_eq!(shown("02:30", "2027-10-30", 3), "10-30 02:30, 10-31 02:30, 11-01 02:30");
    let night = timetable("02:30", &[], 0, 0);
    let second_time = UnixMillis(at("2027-10-31 02:10").0 + HOUR);
    assert_eq!(night.slot_after(second_time), Some(at("2027-11-01 02:30")));
}

#[test]
fn fleet_start_times_are_staggered() {
    let midnight = at("2027-01-01");
    for (schedule, spread) in [("daily", HOUR), ("every 4h", 4 * HOUR)] {
        let mut quarters = [0; 4];
        for client in 0..=u8::MAX {
            let slot = timetable(schedule, &[], 3599, client).slot_after(UnixMillis(midnight.0 - 1)).unwrap();
            quarters[(slot.millis_since(midnight) * 4 / spread) as usize] += 1;
        }
        assert!(quarters.iter().all(|count| *count > 40), "{schedule}: {quarters:?}");
    }
}

#[test]
fn a_window_may_go_through_the_night() {
    let nights = timetable("hourly", &["mon..fri 22:00-06:00"], 0, 0);
    let open = ["2027-01-01 21:59", "2027-01-01 22:00", "2027-01-02 05:59", "2027-01-02 06:00", "2027-01-02 23:00"];
    assert_eq!(open.map(|moment| nights.is_in_window(at(moment))), [false, true, true, false, false]);
    assert_eq!(nights.next_allowed_time(at("2027-01-02 06:00")), at("2027-01-04 22:00"));
}

#[test]
fn gaps_know_of_weekends_and_windows() {
    let hours = |schedule, windows| timetable(schedule, windows, 0, 0).longest_gap().map(|gap| gap.as_secs() / 3600);
    assert!(hours("*-*-1..25 *:0/15", &[]) >= Some(5 * 24));
    assert_eq!(hours("*:0,15:00", &[]), Some(0), "45 minutes");
    assert_eq!(
        [hours("every 4h", &[]), hours("daily", &[]), hours("mon..fri 12:00", &[])],
        [Some(4), Some(25), Some(73)]
    );
    assert_eq!(
        [hours("hourly", &["22:00-06:00"]), hours("yearly", &[]), hours("manual", &[])],
        [Some(17), Some(366 * 24), None]
    );
}

#[test]
fn failed_run_is_retried_with_backoff() {
    let weekly = timetable("weekly", &[], 0, 0);
    let mut runs = ScheduleProgress::default();
    let mut now = at("2027-01-04 01:00");
    let pauses = [(); 7].map(|()| {
        weekly.record_run(&mut runs, (now, now), Some(Duration::from_secs(900)));
        let due = weekly.next_due(&runs, now).unwrap();
        due.millis_since(std::mem::replace(&mut now, due)) / MINUTE
    });
    assert_eq!(pauses, [15, 30, 60, 120, 240, 360, 360]);
    weekly.record_run(&mut runs, (now, now), None);
    assert_eq!(weekly.next_due(&runs, now), Some(at("2027-01-11")));
}

/// A machine that checks its clock occasionally, and starts any due run.
struct Laptop {
    timetable: Timetable,
    runs: ScheduleProgress,
    /// The true time of each run, and the number of missed slots that it reported.
    made: Vec<(UnixMillis, u32)>,
}

impl Laptop {
    fn poll(&mut self, real: UnixMillis, clock: UnixMillis) {
        self.timetable.replan(&mut self.runs, || None, clock);
        if self.timetable.next_due(&self.runs, clock).is_some_and(|due| due <= clock)
            && self.timetable.is_in_window(clock)
        {
            self.made.push((real, self.timetable.record_run(&mut self.runs, (clock, clock), None)));
        }
    }
}

#[test]
fn laptop_runs_each_due_slot_once_and_reports_missed_ones() {
    let first = at("2027-01-01 08:00");
    let last = at("2027-12-31 20:00");
    let away = at("2027-07-01")..at("2027-08-01");
    for schedule in ["02:30", "12:30", "every 4h", "mon..fri 9..17:00", "cron 0 */6 * * *"] {
        let mut laptop = Laptop {
            timetable: timetable(schedule, &[], 1800, 7),
            runs: ScheduleProgress::default(),
            made: Vec::new(),
        };
        let is_awake =
            |real: &UnixMillis| (8..22).contains(&local_time(&berlin(), *real).hour()) && !away.contains(real);
        let polls: Vec<UnixMillis> =
            (first.0..=last.0).step_by(5 * MINUTE as usize).map(UnixMillis).filter(is_awake).collect();
        for real in polls.iter() {
            laptop.poll(*real, *real);
        }

        // Each slot is covered by the first check at or after it.
        let mut expected = std::collections::BTreeMap::<UnixMillis, u32>::new();
        for slot in slots(&laptop.timetable, first).take_while(|slot| *slot <= last) {
            *expected.entry(polls[polls.partition_point(|poll| *poll < slot)]).or_default() += 1;
        }
        let expected = expected.into_iter().map(|(poll, slots)| (poll, slots - 1));
        assert_eq!(laptop.made, [(first, 0)].into_iter().chain(expected).collect::<Vec<_>>(), "{schedule}");
        assert!(laptop.made.iter().any(|(_, missed)| *missed >= 30), "{schedule}: a month away");
    }
}

#[test]
fn a_wrong_clock_costs_a_run_too_many_at_most() {
    let first = at("2027-02-01 08:00").0;
    let wrong_from = at("2027-02-10 13:00").0;
    for (off, lasts, more) in
        [(3650 * DAY as i64, MINUTE, 2), (-(first as i64), 3 * DAY, 2), (-(HOUR as i64), 30 * DAY, 0)]
    {
        let mut laptop =
            Laptop { timetable: timetable("12:30", &[], 0, 0), runs: ScheduleProgress::default(), made: Vec::new() };
        for real in (first..first + 20 * DAY).step_by(MINUTE as usize) {
            let is_wrong = (wrong_from..wrong_from + lasts).contains(&real);
            laptop.poll(UnixMillis(real), UnixMillis(real.saturating_add_signed(if is_wrong { off } else { 0 })));
        }
        assert!((21..=21 + more).contains(&laptop.made.len()), "{off}: {:?}", laptop.made);
        assert!(laptop.made.windows(2).all(|pair| pair[1].0.millis_since(pair[0].0) <= DAY + HOUR), "{off}");
    }
}

#[test]
fn slots_of_another_schedule_were_not_missed() {
    let mut runs = ScheduleProgress::default();
    let then = at("2027-01-01");
    let now = at("2027-01-01 20:00");
    timetable("daily", &[], 0, 0).record_run(&mut runs, (then, then), None);
    assert_eq!(timetable("hourly", &[], 0, 0).record_run(&mut runs, (now, now), None), 0);
}

/// The record of a run at 02:00 on 1 January, under this schedule.
fn after_night_run(schedule: &str, retry: Option<Duration>) -> ScheduleProgress {
    let mut runs = ScheduleProgress::default();
    let night = at("2027-01-01 02:00");
    timetable(schedule, &[], 0, 0).record_run(&mut runs, (night, night), retry);
    runs
}

fn due_after_change(timetable: &Timetable, runs: &mut ScheduleProgress, now: &str) -> Option<UnixMillis> {
    timetable.replan(runs, || None, at(now));
    timetable.next_due(runs, at(now))
}

#[test]
fn new_schedule_starts_no_run_that_was_not_missed() {
    for (old, new, expected) in [
        ("02:00", "03:00", "2027-01-02 03:00"),
        ("02:00", "01:00", "2027-01-02 01:00"),
        ("02:00", "18:00", "2027-01-01 18:00"),
        ("02:00", "hourly", "2027-01-01 13:00"),
        ("02:00", "weekly", "2027-01-04 00:00"),
        ("manual", "03:00", "2027-01-02 03:00"),
    ] {
        let mut runs = after_night_run(old, None);
        let new_timetable = timetable(new, &[], 0, 0);
        // The announced time holds until it has come, and after that.
        for now in ["2027-01-01 12:10", expected, "2027-01-09"] {
            assert_eq!(due_after_change(&new_timetable, &mut runs, now), Some(at(expected)), "{old}, {new}, {now}");
        }
    }

    let with_jitter = timetable("02:00", &[], 1800, 7);
    let due = due_after_change(&with_jitter, &mut after_night_run("02:00", None), "2027-01-01 12:00");
    assert_eq!(due, Some(at("2027-01-02 02:00").plus_secs(with_jitter.jitter_delay().as_secs())));
}

#[test]
fn new_schedule_starts_a_run_if_waiting_would_make_the_machine_late() {
    let overdue = || Some(Duration::from_secs(36 * 3600));
    for (old, now, expected) in
        [("02:00", "2027-01-01 12:00", "2027-01-02 03:00"), ("weekly", "2027-01-03 12:00", "2027-01-01 03:00")]
    {
        let mut runs = after_night_run(old, None);
        let nightly = timetable("03:00", &[], 0, 0);
        nightly.replan(&mut runs, overdue, at(now));
        assert_eq!(nightly.next_due(&runs, at(now)), Some(at(expected)));
    }
}

#[test]
fn change_of_the_timetable_drops_no_missed_run_and_no_retry() {
    let weekly = timetable("weekly", &[], 0, 0);
    let missed = due_after_change(&weekly, &mut after_night_run("02:00", None), "2027-01-02 12:00");
    assert_eq!(missed, Some(at("2027-01-02 02:00")));

    let mut failed = after_night_run("02:00", Some(Duration::from_secs(900)));
    assert_eq!(due_after_change(&weekly, &mut failed, "2027-01-01 02:05"), Some(at("2027-01-01 02:15")));

    // A flight to the east moves tonight's run into the past.
    let tokyo = Timetable { zone: time_zone("Asia/Tokyo").unwrap().unwrap(), ..timetable("02:00", &[], 0, 0) };
    let moved = due_after_change(&tokyo, &mut after_night_run("02:00", None), "2027-01-01 20:00");
    assert_eq!(moved, Some(at("2027-01-01 18:00")));

    let mut of_older_release = ScheduleProgress { planned: None, ..after_night_run("02:00", None) };
    let missed = due_after_change(&timetable("02:00", &[], 0, 0), &mut of_older_release, "2027-01-02 12:00");
    assert_eq!(missed, Some(at("2027-01-02 02:00")));
}

#[test]
fn only_a_failed_run_is_retried_early() {
    let now = at("2027-01-01 02:05");
    for (retry, expected) in [(Some(Duration::from_secs(900)), now), (None, at("2027-01-02 02:00"))] {
        let mut runs = after_night_run("02:00", retry);
        runs.retry_now(now);
        assert_eq!(timetable("02:00", &[], 0, 0).next_due(&runs, now), Some(expected));
    }
}

#[test]
fn announced_start_is_after_the_pause_and_within_a_window() {
    let nights = timetable("hourly", &["22:00-06:00"], 0, 0);
    for (due, paused_until, now, expected) in [
        ("01 23:00", None, "01 22:30", "01 23:00"),
        ("01 23:00", None, "01 23:30", "01 23:00"),
        ("01 05:00", None, "01 12:00", "01 22:00"),
        ("01 23:00", Some("01 22:45"), "01 22:30", "01 23:00"),
        ("01 23:00", Some("02 01:30"), "01 22:30", "02 01:30"),
        ("01 23:00", Some("02 09:00"), "01 23:30", "02 22:00"),
    ] {
        let time = |text: &str| at(&format!("2027-01-{text}"));
        assert_eq!(
            nights.announced_start(time(due), paused_until.map(time), time(now)),
            time(expected),
            "{due} at {now}"
        );
    }
}

proptest! {
    #[test]
    fn next_slot_is_always_in_the_future(
        text in "(cron |every |mon,sat )?[0-9*]{1,2}([-:,/~ ]|\\.\\.)[0-9*]{1,2}([-:,/~ d][0-9*]{0,2}){0,4}",
        now in prop_oneof![0..4_000_000_000_000_u64, any::<u64>()],
    ) {
        if Schedule::parse(&text).is_ok() {
            let slot = timetable(&text, &["22:00-06:00"], 60, 1).slot_after(UnixMillis(now));
            prop_assert!(slot.is_none_or(|slot| slot.0 > now));
        }
    }
}
