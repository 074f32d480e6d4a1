//! A prune while backups and a restore are under way, with real processes. A proxy holds the run in each phase.
//!
//! Most tests are slow: `cargo test --workspace --test cli -- --ignored prune_under_load::`. They use the built-in
//! storage, or the S3 that `NUTHATCH_TEST_S3` and the variables of `.ci/rgw start` name. `NUTHATCH_TEST_OLD_CLIENT`
//! names the program of an earlier release.

mod first_rule;
mod machine;
mod proxy;
mod site;

use std::{collections::BTreeSet, ffi::OsString, process::Command, time::Duration};

use rustix::process::Signal;

use self::{
    machine::{FILE_BYTES, Machine},
    proxy::{Request, Rule},
    site::{Background, Site, TIMEOUT, poll},
};
use crate::backup::deduplication::{number, published};

/// The snapshots that each of the three clients takes before the prune.
const ROUNDS: usize = 10;
/// The time in which the status shows the activity of a held run. The leader reports it every two seconds.
const REPORT_TIMEOUT: Duration = Duration::from_secs(8);
/// The bytes that a mark reads first from the end of a pack.
const TABLE_READ_LEN: usize = 2 << 10;

/// A point at which a run can be held.
struct Phase {
    name: &'static str,
    /// A request that the run cannot get past.
    rule: Rule,
    /// The words of `cluster status` meanwhile.
    activity: &'static str,
}

fn reads_table(request: &Request) -> bool {
    request.is("get", "pack") && request.range_len() == Some(TABLE_READ_LEN)
}

/// An open lease holds this phase. Its rule is that of the next one, which must not begin yet.
const WAIT: &str = "wait";

const PHASES: [Phase; 9] = [
    Phase { name: "purge", rule: |it| it.is("put", "pruned"), activity: "purging" },
    Phase { name: "mark", rule: reads_table, activity: "reading the tables" },
    Phase { name: "repack", rule: |it| it.is("put", "pack") && it.is_of_orchestrator(), activity: "repacking" },
    Phase { name: "retire", rule: |it| it.is("put", "index") && it.is_of_orchestrator(), activity: "from the index" },
    Phase { name: WAIT, rule: reads_table, activity: "waiting for 1 running backup" },
    Phase { name: "mark again", rule: reads_table, activity: "reading the tables" },
    Phase { name: "condemn", rule: |it| it.is("put", "pruned"), activity: "needed" },
    Phase { name: "delete segments", rule: |it| it.is("delete", "index"), activity: "deleting" },
    Phase { name: "delete packs", rule: |it| it.is("delete", "pack"), activity: "deleting" },
];

/// Waits until the run is held in this phase. Matching requests of the leader's other jobs are let through.
fn reach(site: &Site, phase: &Phase) {
    let shows = |timeout| poll(timeout, || site.activity().contains(phase.activity).then_some(())).is_some();
    let is_reached = match phase.name {
        WAIT => shows(TIMEOUT),
        _ => (0..10).take_while(|_| site.proxy.wait_held(TIMEOUT)).any(|_| {
            let is_shown = shows(REPORT_TIMEOUT);
            if !is_shown {
                site.proxy.hold(Some(phase.rule));
            }
            is_shown
        }),
    };
    assert!(is_reached, "the run was not held in the phase {:?}: {}", phase.name, site.activity());
    eprintln!("held in the phase {:?}", phase.name);
}

/// Starts a command, and stops its process in the middle of a request that matches.
fn start_and_stop(site: &Site, name: &str, mut command: Command, rule: Rule) -> Background {
    site.proxy.hold(Some(rule));
    let background = site.spawn(name, &mut command);
    assert!(site.proxy.wait_held(TIMEOUT), "the {name} was not held: {:?}", background.finish());
    background.signal(Signal::STOP);
    site.proxy.hold(None);
    background
}

/// Takes snapshots of files that never change, shared files that last four rounds, and one own file for each round.
fn make_history(site: &Site, machines: &mut [Machine]) {
    for machine in machines.iter_mut() {
        for number in 0..24 {
            let file = format!("lasting-{number}");
            machine.write(&file, &file);
        }
    }
    for round in 0..ROUNDS {
        for machine in machines.iter_mut() {
            machine.write(&format!("shared-{}", round % 4), &format!("shared in round {round}"));
            machine.write("own", &format!("{} in round {round}", machine.name));
            machine.back_up();
            if round == 0 {
                // The lasting files must be stored once, or a pack that the prune has to spare may be large.
                published(&site.fleet);
            }
        }
    }
}

/// Keeps a snapshot from expiring when later ones are taken.
fn pin(site: &Site, machine: &Machine, snapshot: &str) {
    site.admin(&format!("snapshot pin --client {} {snapshot}", machine.name)).well();
}

/// Lets the retention policy forget most snapshots. Returns their number.
fn forget(site: &Site, machines: &mut [Machine]) -> u64 {
    site.admin("policy set cluster keep_last=2").well();
    site.admin("snapshot forget --all-clients --expired --now --yes").well();
    let mut forgotten = 0;
    for machine in machines {
        let listed = machine.listed();
        // If midnight has passed, the last snapshot of yesterday stays as well.
        let has_newest = machine.snapshots[ROUNDS - 2..].iter().all(|(id, _)| listed.contains(id));
        assert!(has_newest && listed.len() <= 3, "{listed:?}");
        machine.snapshots.retain(|(id, _)| listed.contains(id));
        for id in listed.iter() {
            pin(site, machine, id);
        }
        forgotten += (ROUNDS - listed.len()) as u64;
    }
    forgotten
}

/// The bytes of the distinct files in all kept snapshots, by the test's own record.
fn live_bytes(machines: &[Machine]) -> u64 {
    let snapshots = machines.iter().flat_map(|machine| &machine.snapshots);
    let seeds: BTreeSet<&String> = snapshots.flat_map(|(_, files)| files.values()).collect();
    (seeds.len() * FILE_BYTES) as u64
}

struct Conditions {
    /// Whether the leader is killed in each phase.
    kills_leader: bool,
    /// An earlier release, for the machine whose backup is stopped during the prune.
    old_program: Option<OsString>,
}

fn prune_under_load(Conditions { kills_leader, old_program }: Conditions) {
    let mut site = Site::start();
    let mut machines = [("sleeper", old_program), ("restorer", None), ("busy", None)]
        .map(|(name, program)| Machine::enroll(&site, name, program));
    make_history(&site, &mut machines);
    published(&site.fleet);
    let forgotten = forget(&site, &mut machines);
    let before = site.stored_bytes();
    assert!(before * 10 > live_bytes(&machines) * 15, "there is too little to prune in {before} bytes");

    // This backup reuses a chunk that only forgotten snapshots need, and commits after that chunk's pack is retired.
    let [sleeper, restorer, busy] = &mut machines;
    sleeper.write("revived", "sleeper in round 1");
    sleeper.write("own", "sleeper during the prune");
    let uploads: Rule = |it| it.is("put", "pack");
    let backup = start_and_stop(&site, "backup", sleeper.backup_command(), uploads);
    let (snapshot, files) = &restorer.snapshots[0];
    let downloads: Rule = |it| it.is("get", "pack") && it.range_len() >= Some(FILE_BYTES);
    let restore = start_and_stop(&site, "restore", restorer.restore_command(snapshot), downloads);
    let mut stopped = Some((backup, restore));

    site.proxy.hold(Some(PHASES[0].rule));
    let prune = site.spawn("prune", &mut site.admin_command("storage prune --now --max-unused 5 --json"));
    for (position, phase) in PHASES.iter().enumerate() {
        reach(&site, phase);
        busy.write("own", &format!("busy in the phase {}", phase.name));
        let id = busy.back_up();
        pin(&site, busy, &id);
        let killed = kills_leader.then(|| site.kill_leader());
        site.proxy.hold(PHASES.get(position + 1).map(|next| next.rule));
        if let Some(killed) = killed {
            site.restart_after_election(killed);
        }
        if let Some((backup, restore)) = stopped.take_if(|_| phase.name == WAIT) {
            // With `--now`, only the open lease keeps the retired packs for the restore.
            restorer.assert_restored(&restore.finish(), files);
            let backup = backup.finish();
            sleeper.record(&backup);
            assert!(number(&backup.json(), "bytes_stored") < 2 * FILE_BYTES as u64, "{backup:?}");
        }
    }
    let pruned = prune.finish().well();
    assert_eq!(number(&pruned, "snapshots_purged"), forgotten, "{pruned}");

    let stored = site.stored_bytes();
    let live = live_bytes(&machines);
    eprintln!("{before} bytes before the prune, {stored} after it, and {live} live");
    for machine in &machines {
        machine.assert_intact();
    }
    site.kill_orchestrators();
    for machine in &machines {
        machine.assert_intact_by_kit(&site);
    }
    assert!(stored * 100 <= live * 115, "{stored} bytes are stored for {live} live ones: {pruned}");
}

#[test]
#[ignore = "needs minutes"]
fn kept_snapshots_survive_a_prune_during_backups_and_a_restore() {
    prune_under_load(Conditions { kills_leader: false, old_program: None });
}

#[test]
#[ignore = "needs minutes"]
fn kept_snapshots_survive_a_killed_leader_in_each_phase() {
    prune_under_load(Conditions { kills_leader: true, old_program: None });
}

#[test]
#[ignore = "needs minutes and an earlier release"]
fn an_old_client_keeps_working_while_the_cluster_prunes() {
    let program = std::env::var_os("NUTHATCH_TEST_OLD_CLIENT").expect("NUTHATCH_TEST_OLD_CLIENT is set");
    prune_under_load(Conditions { kills_leader: true, old_program: Some(program) });
}
