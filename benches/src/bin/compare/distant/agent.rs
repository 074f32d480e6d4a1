//! Measures what a machine costs on a quiet day: an unchanged backup by policy, and an agent that waits for the next one.

use std::{thread, time::Duration};

use benches::{
    error::BenchError,
    process::{Reading, mib, read_all},
    target::Target,
};

use super::{
    lab::{Lab, Link},
    row::{Figure, Row},
    sources,
    subject::Subject,
};
use crate::{contender::Contender as _, nuthatch::CLIENT};

const FILES: u64 = 20_000;
const UNCHANGED_BACKUPS: usize = 7;
const IDLE_SECONDS: u64 = 300;
/// The time in which a new agent connects and reports.
const SETTLE: Duration = Duration::from_secs(10);
/// The highest ratio to the earlier release that counts as noise.
const RATIO_MAX: f64 = 1.1;

pub fn run(lab: &Lab<'_>) -> Result<Vec<Target>, BenchError> {
    let source = lab.path("source");
    sources::corpus(&source, lab.scaled(FILES))?;
    sources::settle();

    let mut subjects = Vec::new();
    for tool in lab.arguments.tools().into_iter().filter(|tool| !tool.is_peer()) {
        let subject = lab.subject(tool)?;
        let sources = format!("sources={}", source.display());
        subject.cluster()?.operator(&["policy", "set", "cluster", &sources, "schedule=every 7d", "verify=manual"])?;
        back_up(&subject, "first backup")?;
        subjects.push(subject);
    }

    // The programs take turns, so that a change of the machine's load affects both.
    let mut rows: Vec<Vec<Row>> = subjects.iter().map(|_| Vec::new()).collect();
    for _ in 0..UNCHANGED_BACKUPS {
        for (subject, rows) in subjects.iter().zip(&mut rows) {
            rows.push(back_up(subject, "unchanged backup")?);
        }
    }
    let idle = watch_agents(&subjects, lab.scaled(IDLE_SECONDS))?;

    let ([current, earlier], [current_idle, earlier_idle]) = (&rows[..], &idle[..]) else { return Ok(Vec::new()) };
    let target = |name: &str, ratio| Target::new(format!("{name} / earlier release's"), ratio, RATIO_MAX);
    let ratio = |figure: Figure| median(current, figure) / median(earlier, figure);
    Ok(vec![
        target("unchanged: CPU time", ratio(Row::cpu_seconds)),
        target("unchanged: peak memory", ratio(|row| mib(row.usage.peak_bytes))),
        target("unchanged: requests", ratio(Row::requests)),
        target("idle agent: CPU time", current_idle.cpu.div_duration_f64(earlier_idle.cpu)),
        target("idle agent: memory", mib(current_idle.resident) / mib(earlier_idle.resident)),
    ])
}

fn back_up(subject: &Subject, step: &str) -> Result<Row, BenchError> {
    subject.back_up_with(step, subject.cluster()?.client(CLIENT, &["snapshot", "create"]), Link::DIRECT)
}

/// Runs all agents at once. Returns the CPU time that each has used in so many seconds, and its memory at their end.
fn watch_agents(subjects: &[Subject], seconds: u64) -> Result<Vec<Reading>, BenchError> {
    let mut agents = Vec::new();
    for subject in subjects {
        agents.push(subject.cluster()?.start_scheduled_agent()?);
    }
    thread::sleep(SETTLE);

    let mut before = Vec::new();
    for (subject, agent) in subjects.iter().zip(&agents) {
        subject.relay.take_counts();
        before.push((read_all(&[agent.id()])?, read_all(&subject.cluster()?.servers())?));
    }
    thread::sleep(Duration::from_secs(seconds));

    let mut readings = Vec::new();
    for ((subject, agent), (agent_before, server_before)) in subjects.iter().zip(&agents).zip(before) {
        let mut reading = read_all(&[agent.id()])?;
        reading.cpu -= agent_before.cpu;
        let server_cpu = read_all(&subject.cluster()?.servers())?.cpu - server_before.cpu;
        println!(
            "{:8} idle for {seconds} s: the agent used {:.2} CPU s, {:.0} MiB and {} requests, its orchestrator {:.2} CPU s",
            subject.tool.name(),
            reading.cpu.as_secs_f64(),
            mib(reading.resident),
            subject.relay.take_counts().client.requests.total(),
            server_cpu.as_secs_f64(),
        );
        readings.push(reading);
    }
    Ok(readings)
}

fn median(rows: &[Row], figure: Figure) -> f64 {
    let mut figures: Vec<f64> = rows.iter().map(figure).collect();
    figures.sort_by(f64::total_cmp);
    if rows.iter().all(Row::is_finished) { figures[figures.len() / 2] } else { f64::NAN }
}
