//! A user without the machine's keys sees, starts and pauses its backups through the agent's socket.

use std::{
    fs,
    io::{Read as _, Write as _},
    os::{fd::AsRawFd as _, unix::net::UnixStream},
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    thread,
    time::Duration,
};

use protocol::{
    limits,
    local::{Request, frame},
};
use serde_json::{Value, json};
use testkit::Process;

use crate::{
    support::{
        agent::eventually,
        fleet::{Done, Fleet, Node, nuthatch, put, run},
        trees::noise,
    },
    web::fleet_page::send,
};

/// The path of a socket has at most 107 bytes, so it is relative to the fleet's directory.
pub const SOCKET: &str = "run/agent.sock";

/// A fleet with the enrolled machine `c`, which backs up only when it is asked to.
fn fleet(policy: &[&str]) -> Fleet {
    let fleet = Fleet::ready().with_source(&[&["schedule=manual"], policy].concat());
    fleet.enroll("c", &fleet.token(&[])).well();
    fleet
}

pub fn start_agent(fleet: &Fleet, socket: &str) -> Node {
    let config = fleet.path("c.toml");
    put(&config, &format!("data_dir = {:?}\nroles = [\"client\"]\n[client]\nrefresh = \"1s\"\n", fleet.path("c")));
    let mut program = nuthatch();
    program.current_dir(&fleet.dir).env("NUTHATCH_SOCKET", socket);
    Node::start_as(program, &config, &["client "])
}

/// A command of a user who has no keys. The test's hooks stand in for the desktop's programs.
pub fn user_command(fleet: &Fleet, args: &[&str]) -> Command {
    fs::create_dir_all(fleet.path("ada")).unwrap();
    let mut command = nuthatch();
    command.args(args).env_remove("XDG_CONFIG_HOME").env_remove("XDG_DATA_HOME");
    command.env("HOME", fleet.path("ada")).env("PATH", fleet.path("actions"));
    command.current_dir(&fleet.dir).env("NUTHATCH_SOCKET", SOCKET);
    command
}

fn user(fleet: &Fleet, args: &[&str]) -> Done {
    run(user_command(fleet, args).arg("--json"))
}

#[track_caller]
fn status_once(fleet: &Fleet, is_so: impl Fn(&Value) -> bool) -> Value {
    eventually(|| user(fleet, &["status"]).json(), is_so)
}

#[test]
fn user_sees_starts_and_pauses_backups_as_far_as_the_policy_allows() {
    let fleet = fleet(&[]);
    user(&fleet, &["status"]).fails(1, "retry", &["agent", "not running"]);
    user(&fleet, &["key", "export"]).fails(1, "invalid", &["keys", "sudo"]);

    let _agent = start_agent(&fleet, SOCKET);
    let status = status_once(&fleet, |status| status["folders"] == json!([fleet.file("source")]));
    assert_eq!((&status["allowed"], &status["last_complete_ms"]), (&json!(["status"]), &Value::Null));
    for command in ["run", "pause", "resume"] {
        user(&fleet, &["schedule", command]).fails(1, "denied", &["local_users"]);
    }

    fleet.set("cluster", &["local_users=backup,pause"]);
    status_once(&fleet, |status| status["allowed"] == json!(["status", "backup", "pause"]));
    eventually(|| user(&fleet, &["schedule", "run"]).code, |code| *code == 0);
    status_once(&fleet, |status| status["last_complete_ms"].is_u64());
    assert_eq!(fleet.stored("c"), ["note"]);
    eventually(|| user(&fleet, &["schedule", "run"]).stdout, |said| said.contains("one backup in 15 minutes"));

    // The admin sees a user's pause.
    user(&fleet, &["schedule", "pause", "--for", "2d"]).fails(1, "invalid", &["24 hours"]);
    user(&fleet, &["schedule", "pause"]).well();
    fleet.shown_once("c", |shown| shown["concerns"].to_string().contains("paused"));

    let paused = fleet.client("c", &["schedule", "pause"]).well();
    user(&fleet, &["schedule", "resume"]).fails(1, "denied", &["an admin has paused"]);
    assert_eq!(user(&fleet, &["schedule", "status"]).well()["paused_ms"], paused["paused_ms"]);

    // An order ends both pauses.
    user(&fleet, &["schedule", "pause"]).well();
    fleet.operator(&["order", "resume", "client:c"]).well();
    status_once(&fleet, |status| status["ok"] == true && status["paused_ms"].is_null());

    fleet.set("cluster", &["local_users="]);
    status_once(&fleet, |status| status["code"] == "denied");
}

#[test]
#[ignore = "variation"]
fn users_pause_holds_back_a_due_backup_until_the_page_resumes_it() {
    let fleet = fleet(&["local_users=pause"]);
    let _agent = start_agent(&fleet, SOCKET);
    eventually(|| user(&fleet, &["schedule", "pause"]).code, |code| *code == 0);
    fleet.set("cluster", &["schedule=daily"]);
    assert_eq!(status_once(&fleet, |status| status["waits"] == "it is paused")["backup"], Value::Null);

    fleet.install_hook("xdg-open", &format!("echo \"$@\" >{:?}", fleet.path("opened")));
    let _web = Process(user_command(&fleet, &["web", "--open"]).stderr(Stdio::null()).spawn().unwrap());
    let opened = eventually(|| fs::read_to_string(fleet.path("opened")).unwrap_or_default(), |it| it.ends_with('\n'));
    let file = std::path::Path::new(opened.trim());
    assert!(node_host::os::is_private(file).unwrap());
    let html = fs::read_to_string(file).unwrap();
    let link = html.split_once("url=http://").unwrap().1.split_once('"').unwrap().0;
    let (host, path) = link.split_at(link.find('/').unwrap());

    let session = send(host, &format!("GET {path}"), &[("host", host)], "").is(303, &[]);
    let origin = format!("http://{host}");
    let cookie = session.header("set-cookie").split(';').next().unwrap();
    let request = |method: &str, path: &str| {
        let line = format!("{method} {}my-backups{path}", session.header("location"));
        send(host, &line, &[("host", host), ("cookie", cookie), ("origin", &origin)], "")
    };
    request("GET", "").is(200, &["no backup yet", "Backups are paused until", "Resume backups", &fleet.file("source")]);
    eventually(|| file.exists(), |exists| !exists);
    request("POST", "/run").is(409, &["local_users"]);
    request("POST", "/resume").is(303, &[]);
    status_once(&fleet, |status| status["last_complete_ms"].is_u64());
    request("GET", "").is(200, &["The last complete backup of this computer", "Pause for 4 hours"]);
}

#[test]
#[ignore = "variation"]
fn offline_machine_warns_once_about_late_backups_without_naming_files() {
    let mut fleet = fleet(&["overdue=1s"]);
    fleet.install_hook("notify-send", &format!("echo \"$@\" >>{:?}", fleet.path("notified")));
    let mut agent = start_agent(&fleet, SOCKET);
    fleet.client("c", &["schedule", "run"]).well();
    let complete = status_once(&fleet, |status| status["late"] == true)["last_complete_ms"].as_u64().unwrap();
    // A later failure, whose details name a file, must not replace the time of the complete backup.
    fs::rename(fleet.path("source"), fleet.path("moved")).unwrap();
    assert_eq!(fleet.client("c", &["schedule", "run"]).code, 1);
    eventually(|| fleet.path("c/local-users").exists(), |exists| *exists);
    fleet.orchestrator.kill();
    agent.kill();

    let mut agent = start_agent(&fleet, SOCKET);
    let status = user(&fleet, &["status"]).well();
    assert_eq!((&status["late"], &status["connected"]), (&json!(true), &json!(false)));
    assert_eq!(status["last_complete_ms"], complete);
    assert!(status["backup"]["failed"].is_string() && status["backup"]["details"].is_null(), "{status}");
    assert_eq!([(); 2].map(|()| user(&fleet, &["status", "--notify"]).well()["notified"] == true), [true, false]);

    agent.kill();
    fs::remove_file(fleet.path("ada/.local/share/nuthatch-notified")).unwrap();
    user(&fleet, &["status", "--notify"]).well();
    let notified = fs::read_to_string(fleet.path("notified")).unwrap();
    let [late, absent] = notified.lines().collect::<Vec<_>>()[..] else { panic!("{notified}") };
    assert!(late.contains("Backups are late") && absent.contains("not running"), "{notified}");
}

#[test]
#[ignore = "variation"]
fn agent_that_cannot_listen_still_backs_up() {
    let fleet = fleet(&["schedule=daily"]);
    let _agent = start_agent(&fleet, "source/note/agent.sock");
    fleet.shown_once("c", |shown| shown["newest_ms"].is_u64());
}

/// Ends the flood also if the test panics.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
#[ignore = "variation"]
fn flood_on_the_socket_does_not_disturb_a_backup() {
    let fleet = fleet(&["local_users=pause"]);
    fs::write(fleet.path("source/large"), noise("", 4 << 20)).unwrap();
    let agent = start_agent(&fleet, SOCKET);
    // An agent that kept every connection would run out of descriptors.
    let files = rustix::process::Rlimit { current: Some(200), maximum: Some(200) };
    let pid = rustix::process::Pid::from_raw(agent.id().try_into().unwrap());
    rustix::process::prlimit(pid, rustix::process::Resource::Nofile, files).unwrap();
    let directory = fs::File::open(&fleet.dir).unwrap();
    let connect = || UnixStream::connect(format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd())).unwrap();

    let is_answered = |stream: &mut UnixStream| {
        stream.write_all(&frame(&Request::Hello)).is_ok() && stream.read_exact(&mut [0; 5]).is_ok()
    };
    let mut held: Vec<UnixStream> = Vec::new();
    for _ in 0..250 {
        let mut stream = connect();
        if is_answered(&mut stream) {
            held.push(stream);
        }
    }
    assert_eq!(held.len(), limits::LOCAL_CONNECTIONS_PER_USER_MAX);

    // Half of the connections send requests and read no answer. The others make room for garbage.
    held.truncate(held.len() / 2);
    let requests = [Request::Status, Request::Pause { secs: 60 }, Request::Resume].map(|it| frame(&it)).concat();
    for stream in &mut held {
        stream.write_all(&requests.repeat(1000)).unwrap();
    }
    let garbage = [vec![0xff; 100], noise("", 1000), frame(&[0xff_u8; 20]), vec![0, 0, 0xff, 0xff, 1], Vec::new()];
    let is_over = AtomicBool::new(false);
    let sent = AtomicUsize::new(0);
    thread::scope(|scope| {
        let _end = SetOnDrop(&is_over);
        scope.spawn(|| {
            while !is_over.load(Relaxed) {
                for bytes in garbage.iter().cycle().take(50) {
                    // The agent may have closed the connection.
                    let _ = connect().write_all(bytes);
                }
                sent.fetch_add(50, Relaxed);
                // This leaves the processor to the tests that run beside this one.
                thread::sleep(Duration::from_millis(10));
            }
        });
        eventually(|| sent.load(Relaxed), |sent| *sent >= 500);
        fleet.operator(&["order", "back-up", "client:c"]).well();
        let status = eventually(|| fleet.client("c", &["schedule", "status"]).well(), |it| it["backup"].is_object());
        assert_eq!((&status["backup"]["failed"], &status["backup"]["files"]), (&Value::Null, &json!(2)), "{status}");
    });

    drop(held);
    status_once(&fleet, |status| status["last_complete_ms"].is_u64());
    fleet.client("c", &["restore", "latest", &fleet.file("out")]).well();
    fleet.assert_restored("source", "out");
}
