//! `nuthatch enroll --web`, over plain HTTP.

use std::{
    io::{BufRead as _, BufReader},
    process::Stdio,
};

use serde_json::Value;
use testkit::Process;

use crate::{
    support::fleet::{Fleet, nuthatch},
    web::fleet_page::{Reply, send},
};

/// A running `enroll --web`, with one session.
struct Page {
    child: Process,
    host: String,
    base: String,
    cookie: String,
}

impl Page {
    fn open(data_dir: &str) -> Self {
        let mut command = nuthatch();
        command.args(["enroll", "--web", "--json", "--data-dir", data_dir]).stdout(Stdio::piped());
        let mut child = Process(command.spawn().unwrap());
        let line = BufReader::new(child.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
        let printed: Value = serde_json::from_str(&line).unwrap();
        let (host, link) = printed["url"].as_str().unwrap().trim_start_matches("http://").split_once('/').unwrap();
        let opened = send(host, &format!("GET /{link}"), &[("host", host)], "").is(303, &[]);
        let base = opened.header("location").trim_end_matches('/').into();
        let cookie = opened.header("set-cookie").split(';').next().unwrap().into();
        Self { child, host: host.into(), base, cookie }
    }

    fn request(&self, method: &str, path: &str, cookie: &str, form: &[(&str, &str)]) -> Reply {
        let origin = format!("http://{}", self.host);
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
        let headers = [("host", &*self.host), ("cookie", cookie), ("origin", &*origin)];
        send(&self.host, &format!("{method} {}{path}", self.base), &headers, &body)
    }

    fn get(&self, path: &str) -> Reply {
        self.request("GET", path, &self.cookie, &[])
    }

    fn post(&self, path: &str, form: &[(&str, &str)]) -> Reply {
        self.request("POST", path, &self.cookie, form)
    }
}

#[test]
fn the_page_enrolls_once_and_shows_the_kit_until_its_copy_is_checked() {
    let fleet = Fleet::ready();
    let token = fleet.token(&["--uses", "2"]);
    let revoked = fleet.token(&["--name", "old"]);
    fleet.operator(&["token", "revoke", "old", "--yes"]).well();
    let clients = || fleet.operator(&["client", "list"]).well()["clients"].as_array().unwrap().len();
    let form = |token| [("token", token), ("name", "laptop"), ("custody", "kit")];

    let mut page = Page::open(&fleet.file("a"));
    page.get("/enroll").is(200, &["Paste the line"]);
    page.request("POST", "/enroll", "nuthatch=wrong", &form(&*token)).is(401, &[]);
    page.post("/enroll", &form(&*token)[..2]).is(400, &["Choose who can recover"]);
    page.post("/enroll", &form(&*revoked)).is(400, &["revoked", "Paste the line", "value=\"laptop\""]);
    assert_eq!(clients(), 0);

    for _ in 0..2 {
        page.post("/enroll", &form(&*token)).is(303, &[]);
    }
    assert_eq!(clients(), 1);
    let exported = fleet.client("a", &["key", "export"]).well();
    let words: Vec<&str> = exported["words"].as_array().unwrap().iter().map(|word| word.as_str().unwrap()).collect();
    page.get("/enroll").is(200, &words).is(200, &["enrolled as laptop, but makes no backups yet"]);

    page.post("/enroll/check", &[("words", &words[1..].join(" "))]).is(400, &["Type the fifteen words"]);
    page.post("/enroll/check", &[("words", &words.join("\r\n"))]).is(303, &[]);
    page.get("/enroll").is(200, &["The kit is no longer on this computer"]);
    page.post("/enroll/finish", &[]).is(200, &["You can close this page"]);
    assert!(page.child.0.wait().unwrap().success());
}

#[test]
#[ignore = "variation"]
fn the_page_shows_no_kit_to_a_machine_that_accepts_the_recovery_key() {
    let fleet = Fleet::ready();
    crate::emergencies::recovery_key::set_recovery_key(&fleet);
    let token = fleet.token(&[]);

    let page = Page::open(&fleet.file("a"));
    page.post("/enroll", &[("token", &*token), ("name", "laptop"), ("custody", "escrow")]).is(303, &[]);
    page.get("/enroll").is(200, &["This computer is set up", "You have nothing else to keep"]);
}
