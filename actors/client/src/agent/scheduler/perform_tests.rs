//! Tests of the result of several jobs, and of the reasons to stop a run.

use protocol::time::UnixMillis;

use super::*;
use crate::{
    agent::scheduler::tests::scheduler,
    tests::{Machine, START, finished_run, job_name},
};

#[test]
fn first_failure_among_several_jobs_stands() {
    let result = |failed, delay_secs| {
        let mut finished = finished_run(0, failed);
        finished.run.problems = 2;
        WorkResult { finished, next_delay: Duration::from_secs(delay_secs), has_yielded: false }
    };
    let refused = Some(Cause::REFUSED);
    for (causes, expected) in [
        ([None, None, None], None),
        ([refused, None, None], refused),
        ([None, refused, None], refused),
        ([None, None, refused], refused),
        ([refused, Some(Cause::INTERRUPTED), None], refused),
    ] {
        let mut total = result(causes[0], 0);
        total.add(&result(causes[1], 60));
        total.add(&result(causes[2], 0));
        let run = total.finished.run;
        assert_eq!((run.failed, run.files, run.problems), (expected, 3, 6), "{causes:?}");
        assert_eq!(total.next_delay, Duration::from_secs(60));
    }
}

#[tokio::test(start_paused = true)]
async fn requested_run_stops_only_for_a_new_pause() {
    let pause = Some(START.plus_secs(3600));
    for (job, is_scheduled, pause_before, pause_after, cause) in [
        ("main", true, None, None, None),
        ("night", true, None, None, Some(Cause::OUTSIDE_WINDOW)),
        ("night", false, None, None, None),
        ("main", true, pause, pause, Some(Cause::PAUSED)),
        ("main", false, pause, pause, None),
        ("main", false, None, pause, Some(Cause::PAUSED)),
        ("main", false, pause, None, None),
    ] {
        let machine = Machine::new();
        let (scheduler, _) = scheduler(&machine, &["sources@night=/a", "windows@night+=22:00-23:00"]);
        let set_pause = async |until: Option<UnixMillis>| {
            RunLog::change(&machine.env, |log| log.paused_until = until).await.unwrap();
        };
        set_pause(pause_before).await;

        let job = job_name(job);
        let progress = Arc::default();
        let work = AgentWork::Backup { job: &job, yields_after: 0, progress: &progress };
        let mut must_stop = Box::pin(scheduler.until_must_stop(work, is_scheduled));
        tokio::time::timeout(POLL_INTERVAL / 2, &mut must_stop).await.unwrap_err();
        set_pause(pause_after).await;
        assert_eq!(tokio::time::timeout(POLL_INTERVAL, must_stop).await.ok(), cause, "{job} {is_scheduled}");
    }
}
