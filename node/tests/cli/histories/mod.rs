//! Plays the history of a household through the real commands, and checks every claim of the program against a model.
//!
//! `docs/development/histories.md` explains how to run, replay and extend these tests.

mod advice;
mod alarms;
mod claims;
mod disasters;
mod disks;
mod draw;
mod files;
mod holdings;
mod household;
mod jobs;
mod machine;
mod overlaps;
mod policies;
mod previews;
mod promotion;
mod recovery;
mod rewrites;
mod rollback;
mod rules;
mod secrets;
mod shell;
mod steps;

use std::{
    env, fs, iter,
    path::{Path, PathBuf},
    sync::Mutex,
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

use self::{household::Household, rules::Fault, shell::Shell, steps::Step};

const SHORT_STEPS: u64 = 5;
const LONG_STEPS: u64 = 24;
const CASES_AT_ONCE: usize = 3;
/// Ends the search for seeds with a step whose name is mistyped.
const SEEDS_DRAWN_MAX: usize = 100_000;

/// This seed draws ransomware in the same backup as an exclusion, under a short retention.
const RANSOMWARE_SEED: u64 = 146_083;
/// This one draws a fire, a recovery and a new kit.
const FIRE_SEED: u64 = 60_331;

#[test]
#[ignore = "needs root and libfaketime"]
fn a_short_history_keeps_every_rule() {
    assert_keeps_rules(&draw::history(RANSOMWARE_SEED, SHORT_STEPS));
}

#[test]
#[ignore = "needs root and libfaketime"]
fn another_short_history_keeps_every_rule() {
    assert_keeps_rules(&draw::history(FIRE_SEED, SHORT_STEPS));
}

/// A change in `draw.rs` gives each seed another history, so these two must then be chosen again.
#[test]
fn the_short_histories_draw_their_steps() {
    let ransomware = ["keep", "exclude-and encrypt", "days"];
    let fire = ["fire", "recover", "replace-kit"];
    for (seed, steps) in [(RANSOMWARE_SEED, ransomware), (FIRE_SEED, fire)] {
        let history = draw::history(seed, SHORT_STEPS);
        let mut lines = history.iter();
        assert!(steps.iter().all(|step| lines.any(|line| line.starts_with(step))), "{history:?}");
    }
}

#[test]
#[ignore = "takes minutes"]
pub fn fixed_cases_keep_every_rule() {
    let cases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli/histories/cases");
    let mut files = env::var_os("NUTHATCH_HISTORY_CASE")
        .map_or_else(|| crate::support::trees::files_below(&cases), |file| vec![cases.join(file)]);
    assert!(!files.is_empty());

    // A history mostly waits, so several run at once. The longest start first.
    files.sort_by_key(|file| fs::read_to_string(file).unwrap().lines().count());
    let unplayed = Mutex::new(files);
    let next = || unplayed.lock().unwrap().pop();
    let play_some = || iter::from_fn(next).filter(|file| !play_case(file)).collect::<Vec<_>>();
    let failed: Vec<PathBuf> = thread::scope(|scope| {
        let players: Vec<_> = (0..CASES_AT_ONCE).map(|_| scope.spawn(play_some)).collect();
        players.into_iter().flat_map(|player| player.join().unwrap()).collect()
    });
    assert!(failed.is_empty(), "{failed:#?}");
}

/// Plays the case in a file, and returns whether it keeps every rule.
fn play_case(file: &Path) -> bool {
    eprintln!("{}", file.display());
    let text = fs::read_to_string(file).unwrap();
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let played = play(&lines.map(str::to_owned).collect::<Vec<_>>());
    played.inspect_err(|failure| eprintln!("{} fails:\n{}", file.display(), failure.report())).is_ok()
}

#[test]
#[ignore = "searches for new faults; run `just histories`"]
fn fresh_seeds_keep_every_rule() {
    let first = setting("FROM").unwrap_or_else(|| SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs());
    let wanted = env::var("NUTHATCH_HISTORY_WITH").unwrap_or_default();
    let has_wanted_step =
        |history: &[String]| wanted.split(',').any(|step| history.iter().any(|line| line.starts_with(step)));
    let drawn = (first..).map(|seed| (seed, draw::history(seed, setting("STEPS").unwrap_or(LONG_STEPS))));
    let chosen = drawn.take(SEEDS_DRAWN_MAX).filter(|(_, history)| has_wanted_step(history));
    let count = setting("SEEDS").unwrap_or(10) as usize;
    let chosen: Vec<_> = chosen.take(count).collect();
    assert_eq!(chosen.len(), count, "too few seeds draw one of the steps {wanted:?}");

    let mut failed = Vec::new();
    for (seed, history) in chosen {
        eprintln!("Seed {seed}: {}.", history.join("; "));
        let Err(mut failure) = play(&history) else {
            eprintln!("Seed {seed} passes.");
            continue;
        };

        eprintln!("Seed {seed} breaks {}.", failure.fault.rule);
        shrink(failure.history.clone(), setting("SHRINK").unwrap_or(20), |shorter| match play(shorter) {
            Err(again) if again.fault.rule == failure.fault.rule => {
                failure = again;
                true
            }
            _ => false,
        });
        eprintln!("{}", failure.report());
        failed.push(format!("seed {seed} breaks {}", failure.fault.rule));
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

fn setting(name: &str) -> Option<u64> {
    let name = format!("NUTHATCH_HISTORY_{name}");
    let value = env::var(&name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {value:?}")))
}

/// A history that has broken a rule.
struct Failure {
    fault: Fault,
    /// The steps up to the fault.
    history: Vec<String>,
    transcript: String,
}

impl Failure {
    fn report(&self) -> String {
        let Fault { rule, finding } = &self.fault;
        format!("{}\nThis breaks {rule}: {finding}\n\nThe case:\n{}\n", self.transcript, self.history.join("\n"))
    }
}

#[track_caller]
fn assert_keeps_rules(history: &[String]) {
    play(history).unwrap_or_else(|failure| panic!("{}", failure.report()));
}

fn play(history: &[String]) -> Result<(), Failure> {
    let steps: Vec<Step> = history.iter().map(|line| Step::from_line(line)).collect();
    let mut household = Household::new(Shell::new());
    let mut played = Vec::new();
    let mut live = || {
        household.set_up()?;
        for (line, step) in history.iter().zip(&steps) {
            played.push(line.clone());
            household.shell.comment(line);
            household.take(step)?;
            household.check_claims()?;
        }
        household.shell.comment("the end");
        household.conclude()
    };

    match live() {
        Ok(()) => Ok(()),
        Err(fault) if fault.rule.is_tolerated() => {
            eprintln!("The history ends after {} steps at the tolerated {}.", played.len(), fault.rule);
            Ok(())
        }
        Err(fault) => Err(Failure { fault, history: played, transcript: household.shell.transcript() }),
    }
}

/// Drops ever shorter runs of steps while the history still fails, within a number of attempts.
fn shrink<T: Clone>(mut history: Vec<T>, mut attempts: u64, mut fails: impl FnMut(&[T]) -> bool) -> Vec<T> {
    let mut run_len = history.len().div_ceil(2);
    while run_len > 0 {
        let mut start = 0;
        while start < history.len() && attempts > 0 {
            attempts -= 1;
            let mut shorter = history.clone();
            shorter.drain(start..history.len().min(start + run_len));
            if fails(&shorter) {
                history = shorter;
            } else {
                start += run_len;
            }
        }
        run_len /= 2;
    }
    history
}

#[test]
fn shrinking_leaves_the_steps_that_cause_the_fault() {
    let fails = |steps: &[u8]| steps.contains(&3) && steps.contains(&17);
    assert_eq!(shrink((0..24).collect(), 20, fails), [3, 17]);
    assert_eq!(shrink((0..24).collect(), 0, fails).len(), 24);
}
