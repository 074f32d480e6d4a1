//! Tests of the `sim` binary: its output, its exit codes, and the determinism of each seed.

use crate::run as sim;

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A client enrolls, backs up while one of three orchestrators fails, and restores.
#[test]
fn a_simulated_backup_and_restore_is_the_same_twice() {
    let replay = || sim(&["replay", "2", "--scenario", "cluster", "--trace", "-"]);
    let output = replay();
    let again = replay();
    assert!(output.status.success(), "{}", text(&output.stderr));
    // Not `assert_eq`, which would print both traces.
    assert!(output.stdout == again.stdout, "the traces differ");
    let trace = text(&output.stdout);
    for what in ["backup 4: ", "fault ", "storage > Put", "failovers "] {
        assert!(trace.contains(what), "no line of the trace says {what:?}");
    }
}

#[test]
fn the_same_seed_twice_writes_the_same_trace() {
    let output = sim(&["meta", "--seeds", "3", "--from", "11", "--scenario", "network"]);
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    assert!(text(&output.stdout).contains("3 seeds, 0 failed"), "{}", text(&output.stdout));
}

#[test]
fn explain_prints_a_timeline() {
    let explanation = text(&sim(&["explain", "1", "--scenario", "network"]).stdout);
    assert!(explanation.contains("FAULT 0: ") && explanation.contains(" s  server0 "), "{explanation}");
    assert!(!explanation.lines().any(|line| line.contains(" s  ") && line.contains(" packet ")), "{explanation}");
}

#[test]
#[ignore = "variation"]
fn consecutive_seeds_run_different_scenarios_and_print_a_summary() {
    // These two scenarios are cheap.
    let said = text(&sim(&["run", "--seeds", "2", "--from", "13"]).stdout);
    for part in ["network", "upgrades", "paths taken", "2 seeds, 0 failed"] {
        assert!(said.contains(part), "{said}");
    }
}

#[test]
fn traces_of_different_seeds_differ_and_hold_what_happened() {
    let trace = |seed| {
        let output = sim(&["replay", seed, "--scenario", "network", "--trace", "-"]);
        assert!(output.status.success(), "{}", text(&output.stderr));
        text(&output.stdout)
    };
    let one = trace("1");
    let other = trace("2");
    let packets = |trace: &str| -> Vec<String> {
        trace.lines().filter(|line| line.contains(" packet ")).map(str::to_owned).collect()
    };
    assert!(packets(&one).len() > 1000, "only {} packets", packets(&one).len());
    assert_ne!(packets(&one), packets(&other));
    assert_ne!(one.lines().next(), other.lines().next(), "hashers have the same keys under two seeds");
    for what in ["fault ", "disk sync ", "storage < Put", "storage > Put", "was promised"] {
        assert!(one.contains(what), "no line of the trace says {what:?}");
    }
}

#[test]
fn network_scenario_passes_for_several_seeds() {
    let output = sim(&["run", "--seeds", "5", "--from", "100", "--scenario", "network"]);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stdout));
}

/// In this seed, the thief asks an orchestrator that was cut off during the revocation, just before the partition ends.
#[test]
fn token_that_was_revoked_during_a_partition_is_refused_after_it() {
    let output = sim(&["replay", "3", "--scenario", "leases"]);
    assert_eq!(output.status.code(), Some(0), "{}{}", text(&output.stdout), text(&output.stderr));
}

/// In these seeds, Raft recovers before gossip. The thief uses a recovery token in the first, and `separate` in the second.
#[test]
fn laptop_that_was_revoked_during_a_partition_gets_no_new_keys() {
    for seed in ["1", "13"] {
        let output = sim(&["replay", seed, "--scenario", "revocations"]);
        assert_eq!(output.status.code(), Some(0), "{}{}", text(&output.stdout), text(&output.stderr));
    }
}

#[test]
fn the_checks_see_disks_that_lose_what_they_synced() {
    let output = sim(&["run", "--seeds", "3", "--scenario", "lying-disks"]);
    let said = text(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(
        said.contains("3 seeds, 3 failed")
            && said.contains(" replay 1 --scenario lying-disks")
            && said.contains(" shrink 1 "),
        "{said}"
    );
}

#[test]
fn wrong_usage_exits_with_two_and_says_why() {
    let unknown = sim(&["run", "--seeds", "1", "--scenario", "nonsense"]);
    assert_eq!(unknown.status.code(), Some(2));
    assert!(
        text(&unknown.stderr).contains("there are: ") && text(&unknown.stderr).contains("network"),
        "{}",
        text(&unknown.stderr)
    );
    assert_eq!(sim(&["run"]).status.code(), Some(2));
    assert_eq!(sim(&["run", "--seeds", "0"]).status.code(), Some(2));
}
