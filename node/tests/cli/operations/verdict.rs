//! Puts one machine into each state, and finds the same verdict on every screen.

use std::{
    fs,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use crate::{
    emergencies::recovery_kits,
    operations::metrics::{scrape, serve_metrics},
    restore::my_backups::{SOCKET, start_agent, user_command},
    support::{
        agent::{eventually, polls_every},
        fleet::{Done, Fleet, Node, nuthatch, run},
        host::split_line,
        trees::put_noise,
        waits::poll_slowly,
    },
    web::fleet_page::Web,
};

const BACKED_UP: &str = "This computer is backed up";
const UNPROTECTED: &str = "This computer is not protected";

/// A state of the machine, and what the screens must say about it.
struct State {
    /// Leads from the previous state to this one.
    enter: fn(&Fleet),
    word: &'static str,
    tone: &'static str,
    badge: &'static str,
    /// The heading on the machine itself.
    title: &'static str,
    is_protected: bool,
    exit: i32,
}

const GOOD: State = State {
    enter: |fleet| write_and_back_up(fleet, 1),
    word: "good",
    tone: "neutral",
    badge: "Not scheduled",
    title: BACKED_UP,
    is_protected: true,
    exit: 0,
};
const CRITICAL: State = State { tone: "critical", title: UNPROTECTED, is_protected: false, ..GOOD };
const BLOCKED: State = State { exit: 1, ..CRITICAL };

impl State {
    /// The heading for the account that runs the tests, whose home is outside the source.
    fn users_title(&self) -> &'static str {
        if self.title == BACKED_UP { "home folder is" } else { self.title }
    }
}

const STATES: [State; 9] = [
    State {
        enter: |_| {},
        word: "new",
        badge: "No backup yet",
        title: "This computer has no backup yet",
        is_protected: false,
        ..GOOD
    },
    GOOD,
    State {
        enter: fail_a_backup,
        word: "failing",
        tone: "warning",
        badge: "Failing",
        title: "The last backup did not succeed",
        ..GOOD
    },
    GOOD,
    State {
        enter: |fleet| set(fleet, "overdue=1s"),
        word: "late",
        badge: "Late",
        title: "Backups are late",
        ..CRITICAL
    },
    State {
        enter: |fleet| set(fleet, "overdue=9d least_version=99.0.0"),
        word: "outdated",
        badge: "Outdated",
        ..BLOCKED
    },
    State { enter: |fleet| set(fleet, "least_version=0.1.0 quota=1MB"), word: "quota", badge: "Quota", ..BLOCKED },
    State { enter: encrypt_the_files, word: "held", badge: "Ransomware?", ..CRITICAL },
    State { enter: lose_the_repository, word: "storage_unreachable", badge: "Storage unreachable", ..BLOCKED },
];

fn set(fleet: &Fleet, changes: &str) {
    fleet.set("cluster", &split_line(changes));
}

fn write_and_back_up(fleet: &Fleet, seed: u8) {
    for number in 0..30 {
        put_noise(&fleet.path(&format!("source/{number}")), [seed, number], 40_000 + usize::from(seed));
    }
    assert!(fleet.client("c", &["backup"]).json()["snapshot"].is_string());
}

fn fail_a_backup(fleet: &Fleet) {
    fs::rename(fleet.path("source"), fleet.path("moved")).unwrap();
    assert_eq!(fleet.client("c", &["backup"]).code, 1);
    fs::rename(fleet.path("moved"), fleet.path("source")).unwrap();
}

fn encrypt_the_files(fleet: &Fleet) {
    set(fleet, "quota=1GB");
    write_and_back_up(fleet, 2);
    // A review measures the snapshots without waiting for the leader's next round.
    fleet.operator(&["snapshot", "retention", "c"]).well();
}

fn lose_the_repository(fleet: &Fleet) {
    fleet.operator(&["snapshot", "release-holds", "c", "--yes"]).well();
    fs::rename(fleet.path("storage/objects/buckets"), fleet.path("lost")).unwrap();
}

/// The name of a screen, its content, and what that must contain.
type Reading = (&'static str, String, String);

fn reading(screen: &'static str, found: impl ToString, expected: impl ToString) -> Reading {
    (screen, found.to_string(), expected.to_string())
}

fn verdict(screen: &'static str, machine: &Value, state: &State, last_good: &Value) -> Reading {
    let found = json!([machine["health"], machine["protected"], machine["last_good_ms"]]);
    reading(screen, found, json!([state.word, state.is_protected, last_good]))
}

fn exit_code(screen: &'static str, done: &Done, state: &State) -> Reading {
    reading(screen, json!([done.code, done.json()["ok"]]), json!([state.exit, state.exit == 0]))
}

/// Reads some screens until they agree, and returns those that never do. The agent and the pages reuse an answer for a
/// few seconds.
fn lasting_disagreements(deadline: Instant, read: impl Fn() -> Vec<Reading>) -> Vec<Reading> {
    let mut readings = Vec::new();
    for () in polls_every(Duration::from_secs(2), deadline.saturating_duration_since(Instant::now())) {
        readings = read();
        readings.retain(|(_, found, expected)| !found.contains(expected));
        if readings.is_empty() {
            break;
        }
    }
    readings
}

struct Screens {
    admins_pages: Web,
    my_backups: Web,
    agent: Node,
    fleet: Fleet,
}

impl Screens {
    fn new() -> Self {
        let mut fleet = Fleet::ready().with_source(&["schedule=manual", "keep_last=9"]);
        serve_metrics(&mut fleet);
        fleet.enroll("c", &fleet.token(&[])).well();
        // The fleet page calls no machine protected whose keys nobody has saved.
        recovery_kits::keep(&fleet, "c", "kit");
        fleet.install_hook("notify-send", &format!("echo \"$@\" >{:?}", fleet.path("notified")));
        let agent = start_agent(&fleet, SOCKET);
        let my_backups = Web::start_my_backups(user_command(&fleet, &["web", "--json"]));
        Self { admins_pages: Web::start(&fleet, "home"), my_backups, agent, fleet }
    }

    fn user(&self, args: &[&str]) -> Done {
        run(&mut user_command(&self.fleet, args))
    }

    fn root(&self, args: &[&str]) -> Done {
        run(user_command(&self.fleet, args).env("NUTHATCH_DATA_DIR", self.fleet.path("c")))
    }

    fn notification(&self) -> String {
        let _ = fs::remove_file(self.fleet.path("ada/.local/share/nuthatch-notified"));
        fs::write(self.fleet.path("notified"), "no notification").unwrap();
        self.user(&["status", "--notify"]);
        fs::read_to_string(self.fleet.path("notified")).unwrap()
    }

    fn metrics(&self, state: &State, last_good: &Value) -> Vec<Reading> {
        let metrics = scrape(&self.fleet.orchestrator.said[2]);
        let metric = |name: &'static str, expected: Option<u64>| {
            let line = metrics.lines().find(|line| line.starts_with(name));
            let found = line.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
            (name, format!("{found:?}"), format!("{expected:?}"))
        };
        vec![
            metric("nuthatch_client_protected", Some(state.is_protected.into())),
            metric("nuthatch_client_last_good_timestamp_seconds", last_good.as_u64().map(|ms| ms / 1000)),
        ]
    }

    fn admins_commands(&self, state: &State, last_good: &Value) -> Vec<Reading> {
        let admin = |args: &[&str]| self.fleet.operator(args);
        let status = admin(&["status"]);
        let text = run(nuthatch().args(["status", "--home", &self.fleet.file("home")])).stdout;
        vec![
            reading("status", &status.json()["clients"], json!({ state.word: 1 })),
            reading("the text of status", text, format!("protects {} of 1", u8::from(state.is_protected))),
            exit_code("the exit code of status", &status, state),
            verdict("client list", &admin(&["client", "list"]).well()["clients"][0], state, last_good),
            verdict("client show", &admin(&["client", "show", "c"]).well(), state, last_good),
            verdict("report", &admin(&["report"]).well()["machines"][0], state, last_good),
        ]
    }

    fn users_json(&self, state: &State, last_good: &Value) -> Vec<Reading> {
        let status = self.user(&["status", "--json"]);
        vec![
            verdict("a user's status", &status.json(), state, last_good),
            exit_code("the exit code of a user's status", &status, state),
        ]
    }

    fn users_texts(&self, state: &State) -> Vec<Reading> {
        let notified = if state.tone == "critical" { state.title } else { "no notification" };
        vec![
            reading("My backups", self.my_backups.get("/my-backups").between("<h1>", "</h1>"), state.users_title()),
            reading("the text of a user's status", self.user(&["status"]).stdout, state.users_title()),
            reading("the notification", self.notification(), notified),
        ]
    }

    fn roots_status(&self, state: &State, last_good: &Value) -> Vec<Reading> {
        let status = self.root(&["status", "--json"]);
        vec![
            verdict("root's status", &status.json(), state, last_good),
            exit_code("the exit code of root's status", &status, state),
            reading("the text of root's status", self.root(&["status"]).stdout, state.title),
        ]
    }

    fn fleet_pages(&self, state: &State) -> Vec<Reading> {
        let fleet = self.admins_pages.get("/fleet");
        let machine = self.admins_pages.get("/fleet/c");
        let report = self.admins_pages.get("/report");
        let badge = format!("badge {}\">{}<", state.tone, state.badge);
        let protection = if state.is_protected { "machine is protected" } else { "machine is not protected" };

        // The table of snapshots has the newest first, each with its time as a link.
        let snapshots = self.admins_pages.get("/fleet/c/snapshots");
        let mut times = snapshots.body.split("Restore from this snapshot\">").skip(1);
        let last_good =
            times.nth(usize::from(state.word == "held")).map_or("never", |it| it.split('<').next().unwrap());
        [
            ("the fleet's headline", fleet.between("<h1>", "</h1>"), protection),
            ("the fleet's table", fleet.between("<tbody>", "</td>"), &badge),
            ("the fleet's last good backup", fleet.between("data-label=\"Last good backup", "</td>"), last_good),
            ("the machine's page", machine.between("<h1>", "</div>"), &badge),
            ("the machine's last good backup", machine.between("Last good backup", "</dd>"), last_good),
            ("the report's page", report.between("class=\"headline", "</div>"), protection),
        ]
        .map(|(screen, found, expected)| (screen, found.to_owned(), expected.to_owned()))
        .to_vec()
    }

    /// Waits until the orchestrator has noticed a state, and returns the screens that disagree with it.
    fn disagreements(&self, state: &State) -> Vec<Reading> {
        let show = || self.fleet.operator(&["client", "show", "c"]).well();
        let shown = poll_slowly(show, |shown| shown["health"] == state.word);
        let mut newest_first = shown["snapshot_list"].as_array().unwrap().iter().rev();
        let last_good = newest_first.nth(usize::from(state.word == "held")).map_or(&Value::Null, |it| &it["taken_ms"]);

        let deadline = Instant::now() + Duration::from_secs(30);
        [
            lasting_disagreements(deadline, || self.metrics(state, last_good)),
            lasting_disagreements(deadline, || self.admins_commands(state, last_good)),
            lasting_disagreements(deadline, || self.users_json(state, last_good)),
            lasting_disagreements(deadline, || self.users_texts(state)),
            lasting_disagreements(deadline, || self.roots_status(state, last_good)),
            lasting_disagreements(deadline, || self.fleet_pages(state)),
        ]
        .concat()
    }
}

#[test]
fn every_screen_shows_the_same_verdict_in_every_state() {
    let mut screens = Screens::new();
    let mut failures = Vec::new();
    for state in STATES {
        (state.enter)(&screens.fleet);
        failures.extend(screens.disagreements(&state).into_iter().map(|reading| (state.word, reading)));
        if state.word == "held" {
            let ordered = screens.fleet.operator(&["order", "restore", "c", &screens.fleet.file("source")]);
            ordered.fails(1, "invalid", &["--at last-good"]);
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");

    // The last verdict outlasts the connection and the agent, and is shown with its age.
    screens.fleet.orchestrator.kill();
    screens.agent.kill();
    screens.agent = start_agent(&screens.fleet, SOCKET);
    let texts = [UNPROTECTED, "The server last reported on the backups"];
    screens.my_backups.get("/my-backups").is(200, &texts);
    for text in [screens.user(&["status"]).stdout, screens.root(&["status"]).stdout, screens.notification()] {
        assert!(texts.iter().all(|part| text.contains(part)), "{text}");
    }
}

#[test]
#[ignore = "variation"]
fn each_machine_receives_its_own_verdict() {
    let fleet = Fleet::ready().with_source(&[]);
    let token = fleet.token(&["--uses", "2"]);
    for name in ["a", "b"] {
        fleet.enroll(name, &token).well();
    }
    fleet.back_up("a").well();
    let word = |name: &str| {
        let mut status = user_command(&fleet, &["status", "--json"]);
        run(status.env("NUTHATCH_DATA_DIR", fleet.path(name))).well()["health"].clone()
    };
    eventually(|| ["a", "b"].map(word), |words| *words == ["good", "new"]);
}
