//! Runs the page on jobs as it is printed, with a real PostgreSQL, for 40 days on a movable clock.
//!
//! The test starts itself again in new mount, network and process namespaces, where the page's paths are its own.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;

use super::{
    read, root,
    transcripts::{Step, form, steps},
};
use crate::support::{
    agent::eventually,
    fleet::{Done, FAKETIME, Node, nuthatch, put, run},
    host::isolated,
};

pub const PAGE: &str = "docs/backup/jobs.md";
/// The variable that marks the run inside the namespaces.
const INSIDE: &str = "JOBS_PAGE_IN_NAMESPACES";
const DUMP: &str = "/var/backups/databases/postgresql.sql";

/// The state that the page assumes: a server with a database, which is enrolled in a cluster.
const MACHINE: &str = "\
for directory in /run /srv /mnt /var/backups /var/lib /var/log /etc/postgresql; do
    mount -t tmpfs -o mode=755 none $directory
done
ip link set lo up
install -d -o postgres /run/postgresql /var/lib/postgresql /var/log/postgresql /etc/postgresql
pg_createcluster $(ls /usr/lib/postgresql | tail -n 1) main --start -- --no-sync
mkdir /srv/files /mnt/usb";
const CLUSTER: [(&str, &str); 4] = [
    ("nas", "nuthatch enroll --token-file token --name nas --no-start"),
    ("nas", "nuthatch key export --output nas.kit"),
    ("nas", "cat nas.kit | nuthatch key check"),
    ("you", "nuthatch policy set cluster time_zone=UTC on_battery=run fs_snapshot=off verify=manual"),
];

struct Story {
    dir: PathBuf,
    page: String,
    /// The hours by which the clock is ahead.
    hours: u64,
    server: Option<Node>,
    leaps: u32,
}

impl Story {
    fn on(&self, machine: &str, mut command: Command) -> Command {
        let library = FAKETIME.iter().find(|path| Path::new(path).exists()).expect("libfaketime is installed");
        let programs = Path::new(env!("CARGO_BIN_EXE_nuthatch")).parent().unwrap();
        command.current_dir(&self.dir).env("PATH", format!("{}:{}", programs.display(), env::var("PATH").unwrap()));
        command.env("LD_PRELOAD", library).env("FAKETIME_TIMESTAMP_FILE", self.dir.join("clock")).env("TZ", "UTC");
        command.envs(["FAKETIME_NO_CACHE", "NO_FAKE_STAT", "FAKETIME_DONT_FAKE_MONOTONIC"].map(|name| (name, "1")));
        command.env("NUTHATCH_HOME", self.dir.join(if machine == "you" { "home" } else { "absent" }));
        command.env("NUTHATCH_DATA_DIR", self.dir.join(machine)).env("NUTHATCH_ACTIONS_DIR", self.dir.join("actions"));
        command
    }

    fn type_in(&self, machine: &str, line: &str) -> Done {
        run(self.on(machine, isolated("sh")).args(["-c", line]))
    }

    #[track_caller]
    fn succeed(&self, machine: &str, line: &str) -> Done {
        let done = self.type_in(machine, line);
        assert_eq!(done.code, 0, "{machine}$ {line}\n{}{}", done.stdout, done.stderr);
        done
    }

    /// Types the commands under a heading, and checks the output that the page shows.
    fn follow(&self, heading: &str) {
        let (_, rest) = self.page.split_once(&format!("## {heading}\n")).unwrap();
        let steps = steps(rest.split("\n## ").next().unwrap());
        assert!(!steps.is_empty(), "{heading:?} has no transcript");
        for step in steps {
            let Step::Type { machine, command, shown } = step else { continue };
            let done = self.type_in(&machine, &format!("exec 2>&1; {}", command.replace("nas:7300", "127.0.0.1:7300")));
            println!("{machine}$ {command}\n{}", done.stdout);
            // `status` reports a broken job by its exit code.
            assert!(done.code == 0 || command == "nuthatch status", "the exit code is {}", done.code);
            // `recover` lists the newest snapshot first, and jobs that are due together run in any order.
            let printed: Vec<_> = done.stdout.lines().map(form).collect();
            for line in shown {
                assert!(printed.contains(&form(&line)), "{line:?} is not printed");
            }
        }
    }

    fn restart_server(&mut self) {
        self.server = None;
        let config = self.dir.join("home/server.toml");
        self.server = Some(Node::start_as(self.on("you", nuthatch()), &config, &["serving ", "listening on "]));
    }

    fn set_clock(&mut self, hours: u64) {
        self.hours = hours;
        put(&self.dir.join("clock.new"), &format!("+{hours}h\n"));
        fs::rename(self.dir.join("clock.new"), self.dir.join("clock")).unwrap();
    }

    /// Changes the data, moves the clock, and waits until the agent has nothing more to run.
    fn pass(&mut self, hours: u64) {
        // The rate limit of a client follows the monotonic clock, which does not move. A restart resets it.
        self.leaps += 1;
        if self.leaps.is_multiple_of(15) {
            self.restart_server();
        }
        let then = self.hours + hours;
        sql(&format!("INSERT INTO orders VALUES ({then})"));
        put(Path::new("/srv/files/diary"), &then.to_string());
        self.set_clock(then);
        self.settle();
    }

    fn settle(&self) {
        let now: u64 = self.succeed("nas", "date +%s000").stdout.trim().parse().unwrap();
        let has_disk = Path::new("/mnt/usb/photo").exists();
        let is_idle = |job: &Value| {
            let has_run = !job["backup"].is_null() && job["next_run_ms"].as_u64() > Some(now);
            has_run || (job["name"] == "usb" && !has_disk)
        };
        let status = || self.succeed("nas", "nuthatch schedule status --json").json();
        eventually(status, |status| is_idle(status) && status["jobs"].as_array().unwrap().iter().all(is_idle));
    }

    /// The ages in hours of a job's snapshots, newest first.
    fn ages(&self, job: &str) -> Vec<u64> {
        let listed = self.succeed("nas", &format!("nuthatch snapshot list --job {job} --json")).json();
        let now: u64 = self.succeed("nas", "date +%s000").stdout.trim().parse().unwrap();
        let age = |snapshot: &Value| (now + 1_800_000 - snapshot["at_ms"].as_u64().unwrap()) / 3_600_000;
        listed["snapshots"].as_array().unwrap().iter().rev().map(age).collect()
    }

    /// Waits until `status` names exactly this job.
    fn expect_named(&self, job: &str) {
        let names =
            |text: &String| ["main", "db", "usb"].map(|name| text.to_lowercase().contains(&format!("job {name}")));
        let status = || self.type_in("you", "nuthatch status 2>&1").stdout;
        eventually(status, |text| names(text) == ["main", "db", "usb"].map(|name| name == job));
    }
}

fn system(script: &str) -> String {
    let done = run(Command::new("sh").args(["-ec", script]).current_dir("/"));
    assert_eq!(done.code, 0, "{script}\n{}", done.stderr);
    done.stdout
}

fn sql(statement: &str) -> String {
    system(&format!("runuser -u postgres -- psql -qAtc '{statement}'")).trim().to_owned()
}

#[test]
#[ignore = "needs root, libfaketime, Debian's postgresql and ten minutes"]
fn page_on_jobs_works_for_forty_days() {
    if env::var_os(INSIDE).is_none() {
        let mut again = Command::new("unshare");
        again.args(["--mount", "--net", "--pid", "--fork", "--mount-proc"]).arg(env::current_exe().unwrap());
        again.args(["--ignored", "--nocapture", "--exact", "manual::jobs::page_on_jobs_works_for_forty_days"]);
        let done = run(again.env(INSIDE, "1"));
        println!("{}", done.stdout);
        assert!(done.code == 0 && done.stdout.contains(" 1 passed"), "{}", done.stderr);
        return;
    }

    let dir = tempfile::tempdir().unwrap();
    let mut story = Story { dir: dir.path().into(), page: read(&root().join(PAGE)), hours: 0, server: None, leaps: 0 };
    story.set_clock(0);
    system(MACHINE);
    sql("CREATE TABLE orders (hour integer)");
    put(Path::new("/srv/files/diary"), "0");
    put(Path::new("/mnt/usb/photo"), "0");
    let setup = "mkdir disk && umask 077 && echo correct horse battery staple >passphrase && nuthatch setup --dir disk \
                 --no-service --no-run --address 127.0.0.1 --source /srv/files --passphrase-file passphrase --json";
    put(&story.dir.join("token"), story.succeed("you", setup).json()["token"].as_str().unwrap());
    story.restart_server();
    for (machine, line) in CLUSTER {
        story.succeed(machine, line);
    }

    story.follow("A server with three jobs");
    // libfaketime fails in a process that changes its user, as the hook does.
    story.succeed("nas", "sed -i '1a unset LD_PRELOAD' actions/dump-databases");
    let agent = Node::start_as(story.on("nas", nuthatch()), &story.dir.join("nas/client.toml"), &["client "]);
    story.settle();

    // The disk is connected every tenth day. The last days pass hour by hour.
    for day in 1..=38 {
        let photo = Path::new("/mnt/usb/photo");
        if day % 10 == 0 {
            put(photo, &day.to_string());
        } else if photo.exists() {
            fs::remove_file(photo).unwrap();
        }
        story.pass(24);
    }
    for _ in 0..50 {
        story.pass(1);
    }

    // A dump that is two days old by a second has expired.
    let dumps = eventually(|| story.ages("db"), |ages| ages.iter().all(|age| *age <= 48));
    assert!((0..48).all(|age| dumps.contains(&age)), "{dumps:?}");
    let nights = story.ages("main");
    assert!(nights[0] < 24 && nights.len() >= 40 && nights.last() == Some(&story.hours), "{nights:?}");
    assert_eq!(story.ages("usb"), [30, 20, 10, 0].map(|day| story.hours - 24 * day));
    story.follow("See their state");

    story.follow("Restore a job");
    let last_hour = story.hours.to_string();
    let load = |dump: &Path| {
        sql("DROP TABLE orders");
        system(&format!("runuser -u postgres -- psql -q <{}", dump.display()));
        assert_eq!(sql("SELECT count(*), max(hour) FROM orders"), format!("88|{last_hour}"));
    };
    load(&story.dir.join(format!("dumps{DUMP}")));

    // Each job breaks in turn, and is repaired.
    system("mv /var/backups/databases /var/backups/saved && touch /var/backups/databases");
    story.pass(1);
    story.expect_named("db");
    story.follow("When a job breaks");
    system("rm /var/backups/databases && mv /var/backups/saved /var/backups/databases && mv /srv/files /srv/moved");
    story.set_clock(story.hours + 24);
    story.settle();
    story.expect_named("main");
    system("mv /srv/moved /srv/files");
    story.pass(21 * 24);
    story.expect_named("usb");

    drop(agent);
    story.follow("Recover the machine");
    let recovered = |path: &str| read(&story.dir.join(format!("recovered{path}")));
    assert_eq!(recovered("/srv/files/diary"), story.hours.to_string());
    assert!(recovered(DUMP).contains(&format!("\n{}\n", story.hours)));
    assert_eq!(recovered("/mnt/usb/photo"), "30");
}
