//! Tests of alerts: a missed backup is reported by mail and HTTP, by whichever orchestrator survives.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use serde_json::Value;

use crate::{
    operations::cluster::Cluster,
    support::{
        agent::eventually,
        fleet::{Fleet, put},
        host::reserve_port,
        waits::poll_slowly,
    },
};

/// The HTTP receiver refuses every message with this word.
pub const REFUSED: &str = "unwelcome";

/// A local server that records incoming messages until the tests end.
#[derive(Clone)]
pub struct Receiver {
    pub address: String,
    pub got: Arc<Mutex<Vec<String>>>,
    /// Whether it takes what arrives, and never answers.
    hangs: Arc<AtomicBool>,
    /// Whether the mailbox of `gone` exists again.
    is_repaired: Arc<AtomicBool>,
}

impl Receiver {
    pub fn new(serve: fn(&Self, &TcpStream) -> std::io::Result<()>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let receiver = Self {
            address: listener.local_addr().unwrap().to_string(),
            got: Arc::default(),
            hangs: Arc::default(),
            is_repaired: Arc::default(),
        };
        let serving = receiver.clone();
        std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| _ = serve(&serving, &stream)));
        receiver
    }

    /// Waits for `count` messages that contain all `words`, and returns the last.
    #[track_caller]
    pub fn wait_for(&self, words: &[&str], count: usize) -> String {
        let fitting = || {
            self.got
                .lock()
                .unwrap()
                .iter()
                .filter(|got| words.iter().all(|word| got.contains(word)))
                .cloned()
                .collect::<Vec<_>>()
        };
        eventually(fitting, |all| all.len() >= count).swap_remove(count - 1)
    }

    pub fn http(&self, mut stream: &TcpStream) -> std::io::Result<()> {
        let mut reader = BufReader::new(stream);
        let mut request = String::new();
        while reader.read_line(&mut request)? > 2 {}
        let len = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        reader.by_ref().take(len.unwrap_or(0)).read_to_string(&mut request)?;
        let hangs = self.hangs.load(Relaxed) && request.starts_with("POST");
        let is_refused = request.contains(REFUSED);
        self.got.lock().unwrap().push(request);
        if is_refused {
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n")
        } else if hangs {
            reader.read_to_end(&mut Vec::new()).map(drop)
        } else {
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
        }
    }

    fn smtp(&self, mut stream: &TcpStream) -> std::io::Result<()> {
        let mut lines = BufReader::new(stream).lines();
        let mut mail = String::new();
        stream.write_all(b"220 here\r\n")?;
        while let Some(line) = lines.next().transpose()? {
            mail += &format!("{line}\n");
            if line.starts_with("RCPT TO:<gone@") && !self.is_repaired.load(Relaxed) {
                stream.write_all(b"550 user unknown\r\n")?;
                continue;
            }
            if line == "DATA" {
                stream.write_all(b"354 go on\r\n")?;
                mail.extend(
                    lines.by_ref().map_while(Result::ok).take_while(|line| line != ".").map(|line| line + "\n"),
                );
                self.got.lock().unwrap().push(std::mem::take(&mut mail).replace("=\n", ""));
            }
            stream.write_all(if line == "QUIT" { b"221 bye\r\n" } else { b"250 yes\r\n" })?;
        }
        Ok(())
    }
}

fn alert_in(request: &str) -> Value {
    serde_json::from_str::<Value>(request.split_once("\r\n\r\n").unwrap().1).unwrap()["alerts"][0].clone()
}

#[test]
fn late_alert_and_its_resolution_survive_a_leader_crash() {
    let mut cluster = Cluster::of_three();
    let web = Receiver::new(Receiver::http);
    let mail = Receiver::new(Receiver::smtp);
    let fleet = &cluster.fleet;
    let url = |path: &str| format!("http://{}/{path}", web.address);
    let add = |args: &[&str]| fleet.operator(&[&["alert", "add"], args].concat());
    put(&fleet.path("headers"), "Authorization: Bearer hush\n");
    add(&["hook", "--webhook", &url("hook"), "--header-file", &fleet.file("headers"), "--kind", "late"]).well();
    add(&["others", "--webhook", &url("others"), "--tag", "web"]).well();
    add(&["room", "--webhook", &url("room/{id}"), "--template", "matrix", "--only-named"]).well();
    add(&["alive", "--heartbeat", &url("alive"), "--every", "1s"]).well();
    let server = format!("smtp://{}", mail.address);
    let add_mail = |name, recipient| add(&[name, "--mail", recipient, "--from", "n@example.org", "--smtp", &server]);
    add_mail("ops", "ops@example.org").well();
    add_mail("wrong", "ops").fails(2, "usage", &["invalid email address"]);
    let unused = format!("http://127.0.0.1:{}", reserve_port());
    add(&["gone", "--webhook", &format!("{unused}/hush")]).well();
    let unsent = fleet.operator(&["alert", "test", "gone"]);
    unsent.fails(1, "invalid", &[&format!("no answer from {unused}")]);
    assert!(!(unsent.stdout + &fleet.operator(&["alert", "targets"]).stdout).contains("hush"));
    fleet.operator(&["alert", "test", "ops"]).well();
    mail.wait_for(&["RCPT TO:<ops@example.org>", "This is a test alert from"], 3);

    web.hangs.store(true, Relaxed);
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet.set("cluster", &["overdue=1s", "notify+=room"]);
    let first = alert_in(&web.wait_for(&["POST /hook", "Bearer hush"], 1));
    let status = cluster.wait_status(|status| status["ok"] == true);
    let leader = status["orchestrators"].as_array().unwrap().iter().find(|node| node["leader"] == true).unwrap();
    web.hangs.store(false, Relaxed);
    cluster.stop(leader["name"].as_str().unwrap());
    assert_eq!(alert_in(&web.wait_for(&["POST /hook"], 2)), first);
    let is_reported =
        |status: &Value| status["warnings"].to_string().contains("Alerts cannot be delivered to \\\"gone");
    cluster.wait_status(is_reported);
    cluster.fleet.operator(&["alert", "remove", "gone"]).well();
    cluster.wait_status(|status| !is_reported(status));
    assert_eq!([&first["about"], &first["kind"], &first["state"]], ["a", "late", "open"]);
    let id = first["id"].as_str().unwrap();
    mail.wait_for(&["The backup of a is late", id], 1);
    web.wait_for(&["PUT /room/", "m.text", id], 1);
    let beats = web.got.lock().unwrap().iter().filter(|got| got.starts_with("GET /alive")).count();
    web.wait_for(&["GET /alive"], beats + 1);

    let fleet = &cluster.fleet;
    fleet.set("cluster", &["overdue=1h"]);
    assert_eq!(alert_in(&web.wait_for(&["POST /hook", "\"over\""], 1))["id"], id);
    mail.wait_for(&["Resolved: The backup of a is late", id], 1);
    assert!(web.got.lock().unwrap().iter().all(|got| !got.contains("/others")));
}

#[test]
#[ignore = "variation"]
fn a_refused_alert_blocks_no_other_and_is_not_hidden_by_a_test() {
    let fleet = Fleet::ready();
    let chat = Receiver::new(Receiver::http);
    let url = format!("http://{}/", chat.address);
    let add = ["alert", "add", "chat", "--webhook", &url, "--template", "discord", "--kind", "late"];
    assert_eq!(fleet.operator(&add).well()["weekly_report"], false);
    fleet.set("cluster", &["overdue=1s"]);
    fleet.enroll(REFUSED, &fleet.token(&[])).well();
    chat.wait_for(&["POST /?wait=true", REFUSED], 1);

    fleet.enroll("laptop", &fleet.token(&[])).well();
    let next = chat.wait_for(&["allowed_mentions", "The backup of laptop is late"], 1);
    assert!(!next.contains(REFUSED), "{next}");
    poll_slowly(|| fleet.operator(&["alert", "test", "chat"]).well(), |tested| tested["waiting"] == 1);
}

#[test]
#[ignore = "variation"]
fn a_rejected_recipient_is_reported_and_the_others_get_each_alert_once() {
    let fleet = Fleet::ready();
    let mail = Receiver::new(Receiver::smtp);
    let server = format!("smtp://{}", mail.address);
    let add = |second: &str| {
        let recipients = ["--mail", "ada@example.org", "--mail", second];
        let channel = ["--from", "n@example.org", "--smtp", &server, "--kind", "late"];
        fleet.operator(&[&["alert", "add", "ops"], &recipients[..], &channel].concat()).well();
    };
    let wait_until_reported = |is_reported: bool| {
        let warnings = || fleet.operator(&["status"]).json()["warnings"].to_string();
        poll_slowly(warnings, |warnings| warnings.contains("rejected gone@example.org") == is_reported);
    };
    add("gone@example.org");
    fleet.set("cluster", &["overdue=1s"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    mail.wait_for(&["The backup of a is late"], 1);
    wait_until_reported(true);

    // A message that counted as failed would be repeated with the next alert.
    fleet.enroll("b", &fleet.token(&[])).well();
    mail.wait_for(&["The backup of b is late"], 1);
    assert_eq!(mail.got.lock().unwrap().len(), 2);

    mail.is_repaired.store(true, Relaxed);
    fleet.operator(&["alert", "test", "ops"]).well();
    wait_until_reported(false);

    mail.is_repaired.store(false, Relaxed);
    fleet.operator(&["alert", "test", "ops"]).fails(1, "invalid", &["the others got the email", "gone@example.org"]);
    wait_until_reported(true);
    add("bob@example.org");
    wait_until_reported(false);
}

#[test]
fn unusable_options_of_a_target_are_refused() {
    let fleet = Fleet::ready();
    let add = |args: &[&str]| fleet.operator(&[&["alert", "add", "ops"], args].concat());
    let url = "http://127.0.0.1:9/";
    put(&fleet.path("ca.pem"), "no certificate");
    add(&["--webhook", url, "--template", "telegram"]).fails(2, "usage", &["chat_id=CHAT"]);
    add(&["--webhook", url, "--ca-file", &fleet.file("ca.pem")]).fails(2, "usage", &["without TLS"]);
    add(&["--webhook", "https://127.0.0.1:9/", "--ca-file", &fleet.file("ca.pem")]).fails(1, "invalid", &["ca.pem"]);
    assert_eq!(fleet.operator(&["alert", "targets"]).well()["targets"], serde_json::json!([]));
}

/// The detection of the forgery is tested in the simulator, with a planted fault.
#[test]
#[ignore = "variation"]
pub fn forged_ledger_alert_lasts_until_it_is_cleared() {
    let mut cluster = Cluster::of_three();
    let web = Receiver::new(Receiver::http);
    cluster.fleet.operator(&["alert", "add", "hook", "--webhook", &format!("http://{}/", web.address)]).well();
    let noted = [&[2], &protocol::codec::encode(&(None::<u64>, 1u64, "the client \"a\" is gone", 3u64))[..]].concat();
    let file = cluster.fleet.path("two/forgery");
    std::fs::write(&file, [&noted[..], blake3::hash(&noted).as_bytes()].concat()).unwrap();
    cluster.restart("two");
    let alert = alert_in(&web.wait_for(&["unfounded"], 1));
    assert!(alert["about"] == "two" && alert.to_string().contains("is gone, and 2 more"), "{alert}");
    cluster.wait_status(|status| status["ok"] == false && status["problems"].to_string().contains("contradicts"));
    std::fs::remove_file(file).unwrap();
    cluster.restart("two");
    cluster.wait_status(|status| status["ok"] == true);
}
