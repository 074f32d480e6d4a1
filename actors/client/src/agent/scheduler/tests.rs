//! Tests of the scheduler of an offline machine: its orders, and the reasons for which jobs wait.

use protocol::limits;

use super::*;
use crate::{
    runs::JobRuns,
    tests::{Machine, START, job_name, order, signed_policy},
};

/// Enrolls the machine, and returns its scheduler with the plan of this policy.
pub(super) fn scheduler(machine: &Machine, changes: &[&str]) -> (AgentScheduler, SchedulePlan) {
    let policy = Arc::new(signed_policy(changes));
    let (_, updates) = watch::channel(Some(policy.clone()));
    let link = machine.enroll().link().clone();
    let scheduler = AgentScheduler::new(machine.env.clone(), link, updates, CancellationToken::new(), None);
    (scheduler, SchedulePlan::reuse_or_resolve(None, policy))
}

fn with_orders(orders: &[Order]) -> SignedPolicy {
    let orders = orders.iter().map(|order| (order.clone(), PublicKey([0; 32]))).collect();
    SignedPolicy { orders, ..signed_policy(&[]) }
}

#[tokio::test(start_paused = true)]
async fn last_unexpired_order_to_pause_or_resume_counts_once() {
    let until = START.plus_secs(3600);
    let pause = |number| order(number, Task::Pause(until));
    for (orders, paused_until) in [
        (vec![pause(1), order(2, Task::Resume)], None),
        (vec![pause(2), order(1, Task::Resume)], Some(until)),
        (vec![order(1, Task::BackUp), order(2, Task::Resume), pause(3), order(4, Task::Diagnose)], Some(until)),
        (vec![Order { expires: START, ..pause(1) }], None),
        (vec![order(1, Task::Pause(UnixMillis(u64::MAX)))], Some(START.plus_secs(limits::ORDER_SECS_MAX))),
    ] {
        let machine = Machine::new();
        let (scheduler, _) = scheduler(&machine, &[]);
        let policy = with_orders(&orders);
        scheduler.execute_instant_orders(&policy).await;
        let log = RunLog::load(&machine.env);
        assert_eq!(log.paused_until, paused_until, "{orders:?}");
        assert!(orders.iter().all(|order| order.task != Task::BackUp || !log.has_begun(&order.id)));

        RunLog::change(&machine.env, |log| log.paused_until = None).await.unwrap();
        scheduler.execute_instant_orders(&policy).await;
        assert_eq!(RunLog::load(&machine.env).paused_until, None);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_new_order_to_resume_ends_the_pause_of_a_user() {
    for (task, is_log_lost, has_ended) in
        [(Task::Resume, false, true), (Task::Resume, true, false), (Task::Diagnose, false, false)]
    {
        let machine = Machine::new();
        let (scheduler, _) = scheduler(&machine, &[]);
        runs::save_user_pause(&machine.env, START.plus_secs(3600)).await.unwrap();
        if is_log_lost {
            RunLog::change(&machine.env, |log| *log = RunLog::after_loss()).await.unwrap();
        }
        scheduler.execute_instant_orders(&with_orders(&[order(1, task)])).await;
        assert_eq!(runs::user_pause(&machine.env).is_none(), has_ended, "{task:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn order_that_does_no_work_fails_or_stays_open() {
    let machine = Machine::new();
    let changes =
        ["sources=", "schedule@cron=manual", "sources@disk=/disk", "wait_for@disk=/disk", "sources@photos=/photos"];
    let (scheduler, plan) = scheduler(&machine, &changes);
    let back_up = |number, job| Order { job: Some(job_name(job).clone()), ..order(number, Task::BackUp) };
    for (order, answer) in [
        (back_up(1, "typo"), Some(Cause::NO_SUCH_JOB)),
        (back_up(2, "cron"), Some(Cause::NO_SUCH_JOB)),
        (back_up(3, "disk"), Some(Cause::WAITS_FOR_PATH)),
        (order(4, Task::Verify(1)), Some(Cause::UNREACHABLE)),
        // The job after the one that waits is tried, and cannot start.
        (order(5, Task::BackUp), None),
    ] {
        assert!(scheduler.record_order_start(&plan.policy, &order).await);
        Box::pin(scheduler.execute_order(&plan, &order)).await;
        let answers = RunLog::load(&machine.env).answers;
        let given = answers.iter().find(|answer| answer.order == order.id);
        assert_eq!(given.map(|answer| answer.run.failed), answer.map(Some), "{order:?}");
        assert_eq!(scheduler.record_order_start(&plan.policy, &order).await, answer.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_agent_answers_every_interrupted_order_and_tries_pending_hooks_once() {
    let machine = Machine::new();
    let (scheduler, _) = scheduler(&machine, &[]);
    let crash = |log: &mut RunLog| {
        log.mark_begun(&order(1, Task::BackUp));
        log.mark_begun(&order(2, Task::Restore));
        log.pending_hooks.names = vec!["bad".into(), "start".into()];
    };
    RunLog::change(&machine.env, crash).await.unwrap();
    tokio::time::timeout(3 * POLL_INTERVAL, Box::pin(scheduler.run_until_stopped(None))).await.unwrap_err();

    let causes: Vec<_> = RunLog::load(&machine.env).answers.iter().map(|answer| answer.run.failed).collect();
    assert_eq!(causes, [Some(Cause::INTERRUPTED); 2]);
    assert_eq!(machine.host.take_events(), ["bad main failed interrupted", "start main failed interrupted"]);
}

#[tokio::test(start_paused = true)]
async fn each_due_job_waits_by_its_own_settings() {
    let machine = Machine::new();
    *machine.host.battery.lock().unwrap() = Some(50);
    machine.host.is_metered.store(true, Relaxed);
    let changes = [
        ["sources@a=/a", "windows@a+=22:00-23:00"],
        ["sources@b=/b", "on_battery@b=wait"],
        ["sources@c=/c", "on_metered@c=false"],
        ["sources@d=/d", "wait_for@d=/d"],
        ["sources@e=/e", "schedule@e=manual"],
    ];
    let (scheduler, plan) = scheduler(&machine, changes.as_flattened());
    let waits = || JobRuns::load_all(&machine.env).iter().map(|(_, runs)| runs.outlook.waits).collect::<Vec<_>>();

    let survey = Box::pin(scheduler.survey_jobs(&plan, None)).await;
    assert!(survey.ready.is_empty() && survey.has_blocked_job);
    let causes = [Cause::UNREACHABLE, Cause::OUTSIDE_WINDOW, Cause::BATTERY, Cause::METERED, Cause::WAITS_FOR_PATH];
    assert_eq!(waits()[..5], causes.map(Some));
    assert_eq!(waits()[5], None);

    runs::save_user_pause(&machine.env, START.plus_secs(3600)).await.unwrap();
    for job in &plan.jobs {
        assert_eq!(scheduler.scheduling_obstacle(&plan.policy, &job.values).await, Some(Cause::PAUSED));
    }
}
