//! The pages about ransomware and a stolen machine, followed in the household and checked 60 days later.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{
    read, root,
    terminal::converse,
    transcripts::{Step, steps},
};
use crate::support::{
    household::{AWAY_DISK, DESK_JOBS, HOME_DISK, Household},
    waits::poll_slowly,
};

pub const RANSOMWARE: &str = "docs/emergencies/ransomware.md";
pub const STOLEN: &str = "docs/emergencies/stolen-machine.md";

const AGENT_CONFIG: &str = "/var/lib/nuthatch/client.toml";
const DESK_SOURCES: [&str; 2] = ["etc", "home"];

/// Types a page's commands, and returns all their output.
fn follow(home: &Household, page: &str) -> String {
    let mut answers = BTreeMap::from([("(the fifteen words)", home.words.clone())]);
    let mut all_output = String::new();
    for step in steps(&read(&root().join(page))) {
        let Step::Type { machine, command, shown } = step else { panic!("{step:?}") };
        let mut script = home.machine(&machine).command("script");
        script.args(["-c", &command]);
        let (said, failure) = converse(script, &home.path("screen"), &shown, &answers, None);
        println!("{machine}$ {command}\n{said}");
        assert_eq!(failure, None, "{machine}$ {command}\n{said}");
        if let Some(line) = said.lines().find(|line| line.starts_with("nuthatch-recovery")) {
            answers.insert("(the line)", line.into());
        }
        all_output += &said;
    }
    all_output
}

fn snapshots_of_desk(home: &Household) -> Vec<Value> {
    home.machine("server").json("snapshot retention desk")["snapshots"].as_array().unwrap().clone()
}

/// The old machine is locked out, and the agent of the replacement backs up every job without an alert.
fn assert_backups_resume(home: &mut Household, output: &str) {
    home.assert_desk_restored("spare", "/recovered", &["etc"]);
    home.assert_desk_restored("spare", "/", &["home"]);
    let owners = |machine| home.machine(machine).sh("stat -c '%U %n' /home/*");
    assert_eq!(owners("spare"), owners("desk"));
    assert_eq!(home.machine("desk").run("nuthatch snapshots --json").json()["code"], "denied");

    assert!(output.contains(&format!("nuthatch node run --config {AGENT_CONFIG}")), "{output}");
    let spare = home.machine("spare");
    let newest = |job| spare.json(&format!("snapshot show latest --job {job}"))["id"].clone();
    let before = DESK_JOBS.map(newest);
    home.pass_days(1);
    let _agent = spare.start_node(AGENT_CONFIG, &["client "]);
    for (job, earlier) in DESK_JOBS.into_iter().zip(before) {
        poll_slowly(|| newest(job), |id| *id != earlier);
    }
    assert_status_is_healthy(home);
}

fn assert_status_is_healthy(home: &Household) {
    for machine in ["server", "laptop"] {
        home.machine(machine).json("backup");
    }
    for disk in [HOME_DISK, AWAY_DISK] {
        home.server_with(disk).sh(&format!("nuthatch storage copy run {disk}"));
    }
    // The free space of the host's disk may cause a warning about the storage.
    let is_healthy = |text: &str| text.contains("it protects 3 of 3 machines") && !text.contains("desk");
    poll_slowly(
        || home.machine("server").run("nuthatch status"),
        |status| status.code == 0 && is_healthy(&status.stdout),
    );
}

/// Lets 60 days pass under rules that keep only the newest snapshot. The state at `time` restores after the first prune.
fn assert_good_state_outlasts_prunes(home: &mut Household, time: &str) {
    let server = home.machine("server");
    let oldest = snapshots_of_desk(home)[0]["id"].as_str().unwrap().to_owned();
    let rules = "keep_last=1 keep_within=none keep_daily=0 keep_weekly=0 keep_monthly=0 keep_yearly=0";
    server.json(&format!("policy set client:desk {rules} --yes"));
    server.json("policy set client:desk --job work keep_within=none keep_last=1 --yes");
    // Retention pauses for 30 days after a recovery, and that counts only days on which the cluster does something.
    for day in 1..=60 {
        home.pass_days(1);
        if day % 20 == 0 {
            home.work_on("spare");
            home.back_up_jobs("spare");
            server.json("storage prune --now --max-unused 0");
        } else {
            home.machine("laptop").json("backup");
        }
        if day == 20 {
            home.machine("spare").sh(&format!("nuthatch restore latest:/ /later --at '{time}'"));
            home.assert_desk_restored("spare", "/later", &DESK_SOURCES);
        }
    }
    let undeletion = server.run(&format!("nuthatch snapshot undelete --client desk {oldest}"));
    assert!(undeletion.stderr.contains("purged"), "{undeletion:?}\n{}", server.sh("nuthatch snapshot retention desk"));

    let _agent = home.machine("spare").start_node(AGENT_CONFIG, &["client "]);
    server.json("order verify client:desk");
    assert_status_is_healthy(home);
}

/// The household's time, as `--at` takes it.
fn now(home: &Household) -> String {
    home.machine("server").sh("date +%FT%TZ").trim().to_owned()
}

#[test]
#[ignore = "needs root, libfaketime and script"]
fn the_steps_after_ransomware_bring_back_every_job() {
    let mut home = Household::new();
    home.remember_desk();
    let before_attack = now(&home);
    home.pass_days(1);
    home.encrypt_desk();
    home.back_up_jobs("desk");
    home.install_replacement("spare");

    let advice = || home.machine("server").run("nuthatch snapshot retention desk; nuthatch status --verbose").stdout;
    poll_slowly(advice, |text| text.contains("nuthatch client revoke desk --compromised"));
    let output = follow(&home, RANSOMWARE);
    assert!(!output.contains("release-holds"), "{output}");
    assert_backups_resume(&mut home, &output);
    assert_good_state_outlasts_prunes(&mut home, &before_attack);
}

#[test]
#[ignore = "needs root, libfaketime and script"]
fn the_steps_after_a_theft_bring_back_every_job_without_the_thiefs_changes() {
    let mut home = Household::new();
    home.remember_desk();
    let before_theft = now(&home);
    // The page names yesterday, and these changes are too small for a hold.
    home.pass_days(1);
    home.work_on("desk");
    home.back_up_jobs("desk");
    home.install_replacement("spare");

    let output = follow(&home, STOLEN);
    assert_backups_resume(&mut home, &output);
    assert_good_state_outlasts_prunes(&mut home, &before_theft);
}
