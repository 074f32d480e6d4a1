//! Planted faults: deliberate bugs which show that the scenarios find bugs.
//!
//! The product's source contains none of them. `copy` applies the `edits` to a copy of the workspace and runs the
//! simulator that is built from it. There, `Search` switches on one fault after the other, and plays seeds until one
//! of them fails.
//!
//! Invariant: a fault counts as found only if a run fails within its time limit, and the same seed passes without it.

pub mod copy;
pub mod edits;
pub mod list;
pub mod switch;

use std::{
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use anyhow::{Context, ensure};

use self::list::Fault;
use crate::{
    kernel::lock,
    process::{Run, TimedOut, run_apart},
    scenario::Scenario,
};

/// Whether this program was built from the copy. `sim/faults/switch.toml` sets it there.
pub const IS_COPY: bool = false;

/// The length at which a failure message is cut to fit the table.
const SUMMARY_CHARS: usize = 110;

/// A search for seeds that detect planted faults.
#[derive(Debug, Clone)]
pub struct Search {
    /// The fault to search for, or `None` for all.
    pub fault: Option<&'static Fault>,
    /// Seeds of each scenario after which a fault counts as not found.
    pub seeds_max: u64,
    /// The first seed.
    pub from: u64,
    /// The number of parallel processes.
    pub jobs: usize,
}

/// A run that failed with the fault enabled.
#[derive(Debug)]
struct Found {
    scenario: &'static Scenario,
    seed: u64,
    /// The run, counted over all scenarios of the fault.
    number: u64,
    failure: String,
    /// Whether the watchdog ended the run, rather than a failed check.
    is_timeout: bool,
}

/// The result of the search for one fault.
enum End {
    Found(Found),
    /// No run failed, although the fault's code was reached `struck` times.
    NotFound {
        struck: u64,
    },
}

/// Fails unless this program contains the faults. Without them, a run with a fault would pass.
pub fn check_present() -> anyhow::Result<()> {
    ensure!(IS_COPY, "this build has no planted faults: use `sim planted` or `sim replay --plant`, which build them");
    Ok(())
}

/// Prints the list of planted faults.
pub fn print_list() {
    for fault in list::all() {
        let scenarios: Vec<&str> = fault.scenarios.iter().map(|scenario| scenario.name).collect();
        println!("{:22} {:9} {}; {}", fault.name, fault.breaks, fault.wrong, scenarios.join(", "));
    }
}

impl Search {
    /// Searches for each fault and prints the result. Returns true if all were caught and no seed failed without one.
    pub fn run(&self) -> anyhow::Result<bool> {
        check_present()?;
        println!("{:22} {:9} {:>5} {:22} caught by", "fault", "breaks", "runs", "scenario, seed");
        let mut all = 0;
        let mut found = 0;
        for fault in list::all().filter(|fault| self.fault.is_none_or(|only| only.name == fault.name)) {
            all += 1;
            found += u64::from(self.search_for(fault)?);
        }
        println!("{found} of {all} planted faults were caught");
        Ok(found == all)
    }

    fn search_for(&self, fault: &'static Fault) -> anyhow::Result<bool> {
        let name = fault.name;
        let breaks = fault.breaks;
        let mut first = 0;
        let mut is_clean = true;
        loop {
            match self.search(fault, first)? {
                End::Found(Found { scenario, seed, number, is_timeout: true, .. }) => {
                    let run_name = format!("{}, {seed}", scenario.name);
                    println!("{name:22} {breaks:9} {:>5} {run_name:22} NOT CAUGHT; the run timed out", number + 1);
                    return Ok(false);
                }
                End::Found(Found { scenario, seed, number, failure, .. }) => {
                    let without = run_apart(scenario, &Run::of(seed));
                    let without = without.map_or_else(|error| Some(format!("{error:#}")), |report| report.failure);
                    let run_name = format!("{}, {seed}", scenario.name);
                    if let Some(failure) = without {
                        // The seed also fails without the planted fault, so this is a real bug.
                        println!(
                            "{name:22} {breaks:9} {:>5} {run_name:22} FAILS WITHOUT IT: {}",
                            number + 1,
                            summarize_failure(&failure)
                        );
                        first = number + 1;
                        is_clean = false;
                        continue;
                    }
                    println!("{name:22} {breaks:9} {:>5} {run_name:22} {}", number + 1, summarize_failure(&failure));
                    return Ok(is_clean);
                }
                End::NotFound { struck } => {
                    let runs = self.seeds_max * fault.scenarios.len() as u64;
                    println!("{name:22} {breaks:9} {runs:>5} {:22} NOT CAUGHT; it struck {struck} times", "");
                    return Ok(false);
                }
            }
        }
    }

    /// Runs the fault's scenarios in turn, starting with run number `first`, until one fails.
    fn search(&self, fault: &'static Fault, first: u64) -> anyhow::Result<End> {
        let scenarios = fault.scenarios;
        let end = self.seeds_max.checked_mul(scenarios.len() as u64).context("too many seeds")?;
        let next = AtomicU64::new(first);
        let struck = AtomicU64::new(0);
        let found: Mutex<Option<Found>> = Mutex::default();
        let play = || loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            // Runs in progress finish even after a failure, so that the lowest failing run is reported.
            if number >= end || lock(&found).is_some() {
                return;
            }
            let turn = number % scenarios.len() as u64;
            let scenario = scenarios[turn as usize];
            let seed = self.from + number / scenarios.len() as u64;
            let played = run_apart(scenario, &Run { plant: Some(fault), ..Run::of(seed) });
            let is_timeout = played.as_ref().is_err_and(|error| error.is::<TimedOut>());
            let failure = match played {
                Ok(report) => {
                    struck.fetch_add(report.struck, Ordering::Relaxed);
                    report.failure
                }
                Err(error) => Some(format!("{error:#}")),
            };
            if let Some(failure) = failure {
                let mut found = lock(&found);
                if found.as_ref().is_none_or(|found| number < found.number) {
                    *found = Some(Found { scenario, seed, number, failure, is_timeout });
                }
            }
        };
        thread::scope(|scope| {
            for _ in 0..self.jobs.max(1) {
                scope.spawn(play);
            }
        });
        let found = lock(&found).take();
        Ok(found.map_or(End::NotFound { struck: struck.into_inner() }, End::Found))
    }
}

/// The first line of a failure, cut to fit the table.
fn summarize_failure(failure: &str) -> String {
    let line = failure.lines().next().unwrap_or_default();
    line.chars().take(SUMMARY_CHARS).collect()
}
