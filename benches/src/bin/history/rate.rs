//! The backups that the leader completes each second, their latency, and the requests and CPU time of each.

use std::time::Duration;

use benches::error::BenchError;
use protocol::{record::Trust, time::UnixMillis};

use crate::{
    Trial,
    progress::{Progress, Times},
    stage::{Stage, WARM_UP_BACKUPS},
    table::{Column, Row},
};

pub async fn measure(trial: &Trial<'_>, trust: Trust, column: &mut Column) -> Result<(), BenchError> {
    let arguments = trial.arguments;
    let is_trusting = trust == Trust::Trusting;
    let mut stage = Stage::found(trial, &trial.work, trust, arguments.clients).await?;
    column.log(format_args!("{} clients are enrolled", arguments.clients));
    let first = stage.clients.back_up_each(WARM_UP_BACKUPS).await?;
    column.log(format_args!("{} first backups are committed", first.len()));
    stage.start_retention(first).await?;
    column.log("the first backups are complete");
    // An hourly backup finds nothing of its predecessor in the orchestrators' caches.
    stage.site.restart().await?;
    stage.await_quiet().await?;
    stage.relay.set_round_trip(Duration::from_millis(arguments.delay_ms));

    let rate = if is_trusting { arguments.offered } else { arguments.offered_strangers };
    let count = rate * arguments.seconds;
    column.log(format_args!("offering {count} backups, {rate} a second"));
    let leader = stage.site.await_ready().await?;
    let mut progress = Progress::new(&stage.site)?;
    stage.relay.take_requests();
    let cpu_before = stage.site.reading(&leader)?.cpu;
    let began = stage.site.env.clock.now();
    progress.watch(stage.clients.offer(count, rate)).await?;
    let backlog = progress.drain(Duration::from_secs(arguments.drain)).await?;
    let run = Run { began, ended: stage.site.env.clock.now(), times: progress.times().collect() };

    let mut cell = format!("{:.1} of {rate} offered", run.attested_rate().min(run.measured_rate()));
    if backlog > 0 {
        cell += &format!("; {backlog} of {count} not done {} s after the load", arguments.drain);
    }
    column.set(if is_trusting { Row::Rate } else { Row::StrangersRate }, cell);
    column.note(format!(
        "Each second in the {} domain: {:.1} backups committed, {:.1} attested, {:.1} measured. Latency: {}. Failed \
         attempts: {}.",
        if is_trusting { "ordinary" } else { "strangers'" },
        run.rate(|times| Some(times.committed)),
        run.attested_rate(),
        run.measured_rate(),
        run.latency(),
        progress.retries(),
    ));
    if !is_trusting {
        let requests = stage.relay.take_requests().breakdown(run.times.len());
        column.note(format!("Requests so far for each backup among strangers: {requests}."));
        return Ok(());
    }
    column.set(Row::Latency, run.latency());

    // Costs for each backup are only right once all are complete, so a backlog is worked off without the delay.
    stage.relay.set_round_trip(Duration::ZERO);
    progress.await_all(trial.timeout).await?;
    let requests = stage.relay.take_requests();
    column.set(Row::RequestsUnderLoad, format!("{:.0}", requests.total() as f64 / f64::from(count)));
    column.note(format!("Requests for each backup under load: {}.", requests.breakdown(run.times.len())));
    let cpu = stage.leader_cpu(&leader).await?.saturating_sub(cpu_before);
    column.set(Row::Cpu, format!("{:.1} ms", cpu.as_secs_f64() * 1000.0 / f64::from(count)));
    Ok(())
}

/// The times of all backups of a load.
struct Run {
    began: UnixMillis,
    /// The end of the observation.
    ended: UnixMillis,
    times: Vec<Times>,
}

impl Run {
    /// The backups a second that reached a step: from the start until the last did, or else until the end.
    fn rate(&self, step: impl Fn(&Times) -> Option<UnixMillis>) -> f64 {
        let reached = self.times.iter().filter_map(&step).count();
        let last = self.times.iter().map(|times| step(times).unwrap_or(self.ended)).max().unwrap_or(self.ended);
        reached as f64 * 1000.0 / last.millis_since(self.began) as f64
    }

    fn attested_rate(&self) -> f64 {
        self.rate(|times| times.attested)
    }

    fn measured_rate(&self) -> f64 {
        self.rate(|times| times.measured)
    }

    /// The 99th percentile of the time from commit to attestation. It is a lower bound if any is not attested.
    fn latency(&self) -> String {
        let waited = |times: &Times| times.attested.unwrap_or(self.ended).millis_since(times.committed);
        let mut all_ms: Vec<u64> = self.times.iter().map(waited).collect();
        all_ms.sort_unstable();
        let rank = (all_ms.len() * 99).div_ceil(100);
        let seconds = all_ms.get(rank.saturating_sub(1)).map_or(f64::NAN, |ms| *ms as f64 / 1000.0);
        let is_bound = self.times.iter().any(|times| times.attested.is_none());
        format!("{}{seconds:.1} s", if is_bound { "more than " } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten backups, one a second, each attested ten seconds later unless the observation has ended.
    fn run(ended_seconds: u64) -> Run {
        let began = UnixMillis(0);
        let ended = began.plus_secs(ended_seconds);
        let times = (1..=10).map(|second| {
            let committed = began.plus_secs(second);
            Times { committed, attested: Some(committed.plus_secs(10)).filter(|at| *at <= ended), measured: None }
        });
        Run { began, ended, times: times.collect() }
    }

    #[test]
    fn rate_counts_completed_backups_up_to_the_last_one() {
        let run = run(60);
        assert_eq!(run.attested_rate(), 0.5);
        assert_eq!(run.measured_rate(), 0.0);
        assert_eq!(run.latency(), "10.0 s");
    }

    #[test]
    fn backlog_lowers_the_rate_and_makes_the_latency_a_bound() {
        let run = run(16);
        assert_eq!(run.attested_rate(), 6.0 / 16.0);
        assert_eq!(run.latency(), "more than 10.0 s");
    }
}
