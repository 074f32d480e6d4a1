//! Plays every accident of the directed scenarios with a fixed seed.
//!
//! A scenario's trace lists its episodes, and consecutive seeds begin with consecutive ones (`Director::play`). A new
//! episode therefore gets a seed without a change here.

use std::collections::BTreeSet;

use sim::scenario;

/// This seed and the twenty after it give the scenarios with copies one orchestrator, which every accident supports.
const FIRST_SEED: usize = 12;

/// The names of the episodes in one run's trace.
struct Episodes {
    offered: Vec<String>,
    played: Vec<String>,
}

/// Runs a seed, and fails unless all its checks pass.
fn replay(scenario: &str, seed: usize) -> Episodes {
    let output = crate::run(&["replay", &seed.to_string(), "--scenario", scenario, "--trace", "-"]);
    let summary = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{summary}Replay it: cargo run -p sim -- replay {seed} --scenario {scenario}");
    let trace = String::from_utf8_lossy(&output.stdout);
    let notes = |prefix: &str| {
        let rests = trace.split(prefix).skip(1);
        rests.filter_map(|rest| rest.lines().next()).map(str::to_owned).collect()
    };
    Episodes { offered: notes(" episode on offer: "), played: notes(" episode: ") }
}

/// Runs the seed of each episode, unless an earlier seed has played that episode too. Returns their number.
fn play_every_episode(scenario: &str) -> usize {
    let first = replay(scenario, FIRST_SEED);
    let mut played = BTreeSet::from_iter(first.played);
    for seed in (FIRST_SEED..).take(first.offered.len()) {
        let wanted = &first.offered[seed % first.offered.len()];
        if !played.contains(wanted) {
            let run = replay(scenario, seed);
            assert_eq!(run.offered, first.offered, "seed {seed} has other episodes: choose another FIRST_SEED");
            played.extend(run.played);
        }
        assert!(played.contains(wanted), "seed {seed} of {scenario} no longer plays {wanted:?}");
    }
    played.len()
}

#[test]
#[ignore = "variation"]
fn every_accident_of_the_copies_passes() {
    let names = scenario::ALL.iter().map(|scenario| scenario.name).filter(|name| name.starts_with("copy-"));
    let accidents: usize = names.map(play_every_episode).sum();
    assert!(accidents >= 15, "only {accidents} accidents were played");
}

#[test]
#[ignore = "variation"]
fn every_episode_of_prune_races_passes() {
    assert!(play_every_episode("prune-races") >= 9);
}

#[test]
#[ignore = "variation"]
fn every_episode_of_rewrite_races_passes() {
    assert!(play_every_episode("rewrite-races") >= 5);
}

#[test]
#[ignore = "variation"]
fn every_episode_of_erasure_passes() {
    assert!(play_every_episode("erasure") >= 4);
}

#[test]
#[ignore = "variation"]
fn every_episode_of_repack_passes() {
    assert!(play_every_episode("repack") >= 4);
}

#[test]
#[ignore = "variation"]
fn every_episode_of_drops_passes() {
    assert!(play_every_episode("drops") >= 6);
}

/// Every seed of these scenarios plays their whole story.
#[test]
#[ignore = "needs a minute of processor time"]
fn retention_a_rebuild_and_a_hostile_prune_pass() {
    for scenario in ["retention", "prune-rebuilds", "prune-hostile"] {
        replay(scenario, FIRST_SEED);
    }
}
