//! Backups while real programs rename and compact their files. Each restore is judged as the program would judge it.

use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    process::Command,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    thread,
    time::Duration,
};

use crate::support::fleet::{Fleet, put};

const MESSAGES: usize = 400;
/// The messages that are renamed between two pauses.
const BURST: usize = 50;

/// Backs up `source` repeatedly while `write` runs in a loop. `judge` gets the restore of each complete backup, and the
/// number of writes that had ended before it began.
fn back_up_beside(backups: usize, set_up: fn(&Path), write: fn(&Path, usize), judge: fn(&Path, usize)) {
    let fleet = Fleet::ready();
    fleet.enroll("laptop", &fleet.token(&[])).well();
    let source = fleet.path("source");
    set_up(&source);
    let writes = AtomicUsize::new(0);
    let is_done = AtomicBool::new(false);
    let back_up_and_judge = || {
        let mut complete_count = 0;
        for _ in 0..backups {
            let writes_before = writes.load(SeqCst);
            let backup = fleet.client("laptop", &["backup", &fleet.file("source")]);
            if backup.code == 3 {
                continue;
            }
            backup.well();
            complete_count += 1;
            let address = format!("latest:{}", fleet.file("source"));
            fleet.client("laptop", &["restore", &address, &fleet.file("restored")]).well();
            judge(&fleet.path("restored"), writes_before);
            fs::remove_dir_all(fleet.path("restored")).unwrap();
        }
        complete_count
    };

    let complete_count = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(SeqCst) {
                write(&source, writes.load(SeqCst));
                writes.fetch_add(1, SeqCst);
            }
        });
        let result = scope.spawn(back_up_and_judge).join();
        is_done.store(true, SeqCst);
        result.unwrap()
    });
    println!("{complete_count} of {backups} backups were complete, beside {} writes", writes.load(SeqCst));
    assert!(complete_count > backups / 2, "the program pauses, but only {complete_count} backups were complete");
}

fn create_maildir(maildir: &Path) {
    for number in 0..MESSAGES {
        put(&maildir.join(format!("cur/{number}.host:2,")), &format!("message {number}"));
    }
    for folder in ["new", "tmp", ".Archive/cur"] {
        fs::create_dir_all(maildir.join(folder)).unwrap();
    }
}

/// Delivers a message, marks and archives old ones in a burst, and then pauses as a mail program does.
fn use_maildir(maildir: &Path, step: usize) {
    let rename = |from: String, to: String| fs::rename(maildir.join(from), maildir.join(to)).unwrap();
    let new = MESSAGES + step;
    put(&maildir.join(format!("tmp/{new}.host")), &format!("message {new}"));
    rename(format!("tmp/{new}.host"), format!("new/{new}.host"));
    for change in step * BURST..(step + 1) * BURST {
        let names = ["cur/N.host:2,", "cur/N.host:2,S", ".Archive/cur/N.host:2,S"];
        let name = |turn: usize| names[turn % names.len()].replace('N', &(change % MESSAGES).to_string());
        rename(name(change / MESSAGES), name(change / MESSAGES + 1));
        thread::sleep(Duration::from_millis(2));
    }
    rename(format!("new/{new}.host"), format!("cur/{new}.host:2,"));
    thread::sleep(Duration::from_millis(300));
}

fn judge_maildir(maildir: &Path, writes_before: usize) {
    let mut numbers = BTreeSet::new();
    for folder in ["cur", "new", ".Archive/cur"] {
        for entry in fs::read_dir(maildir.join(folder)).unwrap() {
            let message = fs::read_to_string(entry.unwrap().path()).unwrap();
            numbers.insert(message.strip_prefix("message ").unwrap().parse::<usize>().unwrap());
        }
    }
    let lost: Vec<usize> = (0..MESSAGES + writes_before).filter(|number| !numbers.contains(number)).collect();
    assert_eq!(lost, [0; 0]);
}

fn git(repository: &Path, args: &[&str]) -> String {
    let mut command = Command::new("git");
    command.envs([("GIT_CONFIG_GLOBAL", "/dev/null"), ("GIT_CONFIG_SYSTEM", "/dev/null")]);
    command.args(["-c", "user.name=Test", "-c", "user.email=test@example.org", "-c", "gc.auto=0", "-C"]);
    let output = command.arg(repository).args(args).output().unwrap();
    assert!(output.status.success(), "git {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn create_repository(repository: &Path) {
    for number in 0..200 {
        put(&repository.join(format!("file{number}")), &format!("file {number}"));
    }
    git(repository, &["init", "--quiet"]);
    git(repository, &["add", "."]);
    git(repository, &["commit", "--quiet", "--message", "First"]);
}

/// Commits, and moves all objects and references into new packs after every other commit.
fn commit_and_repack(repository: &Path, step: usize) {
    put(&repository.join(format!("file{}", step % 200)), &format!("step {step}"));
    git(repository, &["commit", "--quiet", "--all", "--message", "Next"]);
    if step % 2 == 1 {
        git(repository, &["repack", "-a", "-d", "--quiet"]);
        git(repository, &["pack-refs", "--all"]);
        thread::sleep(Duration::from_millis(200));
    }
}

fn judge_repository(repository: &Path, writes_before: usize) {
    git(repository, &["fsck", "--full", "--strict"]);
    let commits: usize = git(repository, &["rev-list", "--count", "HEAD"]).trim().parse().unwrap();
    assert!(commits > writes_before, "{commits} commits after {writes_before} writes");
}

#[test]
#[ignore = "needs much time"]
fn fifty_backups_of_a_busy_maildir_lose_no_message() {
    back_up_beside(50, create_maildir, use_maildir, judge_maildir);
}

#[test]
#[ignore = "needs git and much time"]
fn fifty_backups_of_a_repository_that_is_being_repacked_pass_fsck() {
    back_up_beside(50, create_repository, commit_and_repack, judge_repository);
}
