//! Tests of `nuthatch web` over plain HTTP: the security layer, roles, and the operator's actions.

use std::{
    io::{BufRead as _, BufReader, Lines, Read as _, Write as _},
    net::TcpStream,
    process::{ChildStdout, Command, Stdio},
};

use serde_json::{Value, json};
use testkit::Process;

use crate::{
    operations::roles::key_of,
    support::{
        agent::eventually,
        fleet::{Fleet, nuthatch, put, run},
        trees::{Noise, put_noise_files},
    },
};

#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    head: String,
    pub body: String,
}

impl Reply {
    pub fn header(&self, name: &str) -> &str {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap_or_default()
    }

    /// The text between two marks in the body.
    #[track_caller]
    pub fn between(&self, before: &str, after: &str) -> &str {
        let rest = self.body.split_once(before).unwrap_or_else(|| panic!("no {before:?} in {self:?}")).1;
        rest.split_once(after).unwrap().0
    }

    #[track_caller]
    pub fn is(self, status: u16, texts: &[&str]) -> Self {
        assert!(self.status == status && texts.iter().all(|text| self.body.contains(text)), "{texts:?}: {self:?}");
        self
    }
}

/// Sends one request with a form as its body.
pub fn send(socket: &str, request: &str, headers: &[(&str, &str)], body: &str) -> Reply {
    let (method, target) = request.split_once(' ').unwrap();
    let target = target.replace(' ', "%20");
    let mut text = format!("{method} {target} HTTP/1.1\r\nconnection: close\r\ncontent-length: {}\r\n", body.len());
    text.extend(headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
    text += &format!("content-type: application/x-www-form-urlencoded\r\n\r\n{body}");
    let mut stream = TcpStream::connect(socket).unwrap();
    let mut reply = Vec::new();
    stream.write_all(text.as_bytes()).unwrap();
    stream.read_to_end(&mut reply).unwrap();
    let reply = String::from_utf8_lossy(&reply);
    let (head, body) = reply.split_once("\r\n\r\n").unwrap();
    Reply { status: head.split(' ').nth(1).unwrap().parse().unwrap(), head: head.into(), body: body.into() }
}

#[derive(PartialEq)]
enum Pages {
    Fleet,
    MyBackups,
}

/// A running `nuthatch web` for an operator's directory, with one session.
pub struct Web {
    child: Process,
    lines: Lines<BufReader<ChildStdout>>,
    host: String,
    base: String,
    cookie: String,
    has_fleet: bool,
}

impl Web {
    pub fn start(fleet: &Fleet, home: &str) -> Self {
        let mut command = nuthatch();
        command.args(["web", "--json", "--home", &fleet.file(home), "--data-dir", &fleet.file("not-enrolled")]);
        Self::start_fleet_page(command)
    }

    /// Runs a `web --json` command that must serve the fleet pages.
    pub fn start_fleet_page(command: Command) -> Self {
        Self::start_as(command, Pages::Fleet)
    }

    /// Runs a `web --json` command that must serve only My backups.
    pub fn start_my_backups(command: Command) -> Self {
        Self::start_as(command, Pages::MyBackups)
    }

    fn start_as(mut command: Command, pages: Pages) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut web = Self {
            child: Process(child),
            lines,
            host: String::new(),
            base: String::new(),
            cookie: String::new(),
            has_fleet: pages == Pages::Fleet,
        };
        let link = web.read_link();
        let opened = web.send(&format!("GET {link}"), &[("host", &web.host)], "").is(303, &[]);
        web.base = opened.header("location").trim_end_matches('/').into();
        web.cookie = opened.header("set-cookie").split(';').next().unwrap().into();
        web
    }

    /// Returns the path of the next link that the server prints.
    fn read_link(&mut self) -> String {
        let report: Value = serde_json::from_str(&self.lines.next().unwrap().unwrap()).unwrap();
        assert_eq!([&report["ok"], &report["fleet"]], [&json!(true), &json!(self.has_fleet)]);
        assert!(!self.has_fleet || report["restore"] == false, "{report}");
        self.host = format!("127.0.0.1:{}", report["port"]);
        report["url"].as_str().unwrap().strip_prefix(&format!("http://{}", self.host)).unwrap().into()
    }

    fn send(&self, request: &str, headers: &[(&str, &str)], body: &str) -> Reply {
        send(&self.host, request, headers, body)
    }

    pub fn get(&self, path: &str) -> Reply {
        self.send(&format!("GET {}{path}", self.base), &[("host", &self.host), ("cookie", &self.cookie)], "")
    }

    /// The bytes of a download. HTTP/1.0 has no chunks.
    pub fn download(&self, path: &str) -> Vec<u8> {
        let mut stream = TcpStream::connect(&self.host).unwrap();
        write!(stream, "GET {}{path} HTTP/1.0\r\nhost: {}\r\ncookie: {}\r\n\r\n", self.base, self.host, self.cookie)
            .unwrap();
        let mut reply = Vec::new();
        stream.read_to_end(&mut reply).unwrap();
        assert!(reply.starts_with(b"HTTP/1.0 200"), "{}", String::from_utf8_lossy(&reply));
        reply.split_off(reply.windows(4).position(|bytes| bytes == b"\r\n\r\n").unwrap() + 4)
    }

    pub fn post(&self, path: &str, form: &[(&str, &str)]) -> Reply {
        let origin = format!("http://{}", self.host);
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
        let headers = [("host", &*self.host), ("cookie", &*self.cookie), ("origin", &*origin)];
        self.send(&format!("POST {}{path}", self.base), &headers, &body)
    }

    /// A field's input `was` in the editor for the cluster's policy.
    fn digest_of(&self, field: &str) -> String {
        self.get("/policies/edit?who=cluster")
            .is(200, &[])
            .between(&format!("name=\"was.{field}\" value=\""), "\"")
            .into()
    }
}

fn token_count(fleet: &Fleet) -> usize {
    fleet.operator(&["token", "list"]).well()["tokens"].as_array().unwrap().len()
}

#[test]
fn only_the_browser_that_opened_the_link_is_served() {
    let fleet = Fleet::ready();
    let nowhere = ["web", "--json", "--home", &fleet.file("none"), "--data-dir", &fleet.file("none")];
    run(nuthatch().args(nowhere)).fails(1, "not_found", &["nothing to show"]);

    let mut web = Web::start(&fleet, "home");
    web.child.0.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
    let link = format!("GET {}", web.read_link());
    let host = ("host", &*web.host);
    let cookie = ("cookie", &*web.cookie);
    let opened = web.send(&link, &[host], "").is(303, &[]);
    assert!(opened.header("set-cookie").contains(&format!("; Path={}/; HttpOnly", web.base)));

    let page = web.get("/fleet").is(200, &["No machine is enrolled yet"]);
    let policy = page.header("content-security-policy");
    assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
    assert_eq!([page.header("x-content-type-options"), page.header("cache-control")], ["nosniff", "no-store"]);

    let show = format!("GET {}/fleet", web.base);
    let create = format!("POST {}/tokens", web.base);
    let form = "domain=laptops";
    for (refused, status) in [
        (web.send(&link, &[host], ""), 401),
        (web.send("GET /", &[host, cookie], ""), 401),
        (web.send("GET /fleet", &[host, cookie], ""), 401),
        (web.send(&show, &[host], ""), 401),
        (web.send(&show, &[host, ("cookie", "nuthatch=wrong")], ""), 401),
        (web.send(&show, &[("host", "rebound.example"), cookie], ""), 403),
        (web.send(&show, &[host, cookie, ("sec-fetch-site", "same-site"), ("sec-fetch-dest", "iframe")], ""), 403),
        (web.send(&create, &[host, cookie], form), 403),
        (web.send(&create, &[host, cookie, ("origin", "http://127.0.0.1:1")], form), 403),
    ] {
        assert!(refused.status == status && !format!("{refused:?}").contains(&web.base), "{refused:?}");
    }
    assert_eq!(token_count(&fleet), 0);
    // An SSH tunnel may use another port.
    web.send(&create, &[("host", "localhost:1"), cookie, ("origin", "http://localhost:1")], form).is(303, &[]);
    assert_eq!(token_count(&fleet), 1);
}

#[test]
fn limited_roles_see_and_do_only_their_part() {
    let fleet = Fleet::ready();
    fleet.set("cluster", &["sources=/a", "schedule=manual"]);
    let token = fleet.token(&["--uses", "2"]);
    for name in ["a", "b"] {
        fleet.enroll(name, &token).well();
    }
    let people = [("viewer", &[][..]), ("operator", &[]), ("owner", &["--client", "a"])].map(|(role, more)| {
        fleet.operator(&[&["person", "add", role, &key_of(&fleet, role), "--role", role], more].concat()).well();
        Web::start(&fleet, role)
    });
    each_role_has_the_rights_of_its_commands(&fleet, &people);
    super::forms::a_limited_role_is_refused_and_gets_the_complete_command(&fleet, &people);
}

fn each_role_has_the_rights_of_its_commands(fleet: &Fleet, people: &[Web; 3]) {
    for (path, statuses) in [
        ("/fleet", [200, 200, 200]),
        ("/fleet/a", [200, 200, 200]),
        ("/fleet/b", [200, 200, 404]),
        ("/storage", [200, 200, 403]),
        ("/orchestrators", [200, 200, 403]),
        ("/alerts", [200, 200, 403]),
        ("/report", [200, 200, 403]),
        ("/report.csv", [200, 200, 403]),
        ("/audit", [403, 403, 403]),
        ("/tokens", [200, 200, 403]),
    ] {
        assert_eq!(people.each_ref().map(|web| web.get(path).status), statuses, "{path}");
    }
    for (path, form, statuses) in [
        ("/fleet/a", ("action", "backup"), [403, 303, 303]),
        ("/fleet/b", ("action", "pause"), [403, 303, 404]),
        ("/fleet/a", ("action", "silence"), [403, 403, 403]),
        ("/fleet/a", ("action", "tag"), [403, 403, 403]),
        ("/fleet/a", ("action", "revoke"), [403, 403, 403]),
        ("/tokens", ("domain", "laptops"), [403, 403, 403]),
    ] {
        assert_eq!(people.each_ref().map(|web| web.post(path, &[form]).status), statuses, "{path} {form:?}");
    }
    assert_eq!(fleet.operator(&["order", "list"]).well()["orders"].as_array().unwrap().len(), 3);

    let pages = people.each_ref().map(|web| web.get("/fleet/a").body);
    for (control, is_shown) in [
        ("value=\"backup\"", [false, true, true]),
        ("value=\"silence\"", [false; 3]),
        ("value=\"revoke\"", [false; 3]),
        (">Storage</a>", [true, true, false]),
        (">Audit log</a>", [false; 3]),
        (">Orchestrators</a>", [false; 3]),
        ("<dt>Domain</dt>", [false; 3]),
        ("<code>/a</code>", [true, true, false]),
    ] {
        assert_eq!(pages.each_ref().map(|page| page.contains(control)), is_shown, "{control}");
    }

    // A viewer cannot read the targets, but must still learn that there is none.
    let is_missing = || people[0].get("/fleet").body.contains("an alert target");
    eventually(is_missing, |is_missing| *is_missing);

    let edit = |action| people[1].post("/policies/edit", &[("set.nice", "1"), ("action", action)]);
    edit("preview").is(200, &["Affects 2 machines"]);
    edit("save").is(403, &["Only admins can change policies."]);
}

#[test]
fn an_admin_previews_and_saves_a_policy_and_manages_tokens() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    let web = Web::start(&fleet, "home");
    let form = [("name", "<i>new</i>"), ("domain", "laptops"), ("uses", "2"), ("tags", "<u>x</u>")];
    web.post("/tokens", &form).is(303, &[]);
    let created = web.get("/tokens").is(200, &["nuthatch token create", "| sudo nuthatch enroll"]);
    assert!(!web.get("/tokens").body.contains("new-token"));
    fleet.enroll("a", created.between("id=\"new-token\">", "<")).well();
    web.post("/tokens", &[("domain", "laptops"), ("expires", "soon")]).is(400, &["value=\"soon\""]);
    let id = fleet.operator(&["token", "list"]).well()["tokens"][0]["id"].as_str().unwrap().to_owned();
    web.post("/tokens/revoke", &[("token", &id)]).is(303, &[]);
    assert_eq!(fleet.operator(&["token", "list"]).well()["tokens"][0]["state"], "revoked");

    fleet.set("client:a", &[&format!("sources={}", fleet.file("source"))]);
    for number in 0..3 {
        put(&fleet.path("source/note"), &number.to_string());
        fleet.client("a", &["backup"]).well();
    }
    let [keep_was, nice_was] = ["keep_last", "nice"].map(|field| web.digest_of(field));
    // A colleague changes another field while the form is open.
    fleet.set("cluster", &["nice=3"]);
    let edit_at_stake = |keep: &str, action: &str, at_stake: &str| {
        web.post(
            "/policies/edit",
            &[
                ("was.nice", &nice_was),
                ("set.nice", ""),
                ("was.keep_last", &keep_was),
                ("set.keep_last", keep),
                ("action", action),
                ("at_stake", at_stake),
            ],
        )
    };
    let edit = |keep: &str, action: &str| edit_at_stake(keep, action, "2");
    let settings = || fleet.operator(&["policy", "get", "cluster"]).well()["settings"].to_string();
    edit("many", "preview").is(400, &["keep_last cannot be", "value=\"many\""]);
    let texts = ["Affects 1 machine", "2 snapshots would be forgotten", "nuthatch policy set cluster keep_last=1"];
    edit("1", "preview").is(200, &texts);
    edit_at_stake("1", "save", "1").is(400, &["2 snapshots would expire", "Preview the change again"]);
    assert!(!settings().contains("keep_last"));
    edit("1", "save").is(303, &[]);
    let saved = settings();
    assert!(["keep_last=1", "schedule=manual", "nice=3"].iter().all(|setting| saved.contains(setting)), "{saved}");
    // The form is now out of date, and must not overwrite the newer policy.
    edit("2", "save").is(409, &["keep_last=1", "name=\"set.keep_last\" value=\"2\""]);
    web.get("/policies/history").is(200, &["+ keep_last=1"]);

    for path in ["/report", "/audit"] {
        assert_eq!(web.get(path).body.matches("cluster version raised").count(), 1, "{path}");
    }
    for path in [
        "/fleet",
        "/fleet/a",
        "/storage",
        "/audit",
        "/policies/edit?who=client:a",
        "/tokens",
        "/report",
        "/report.html",
    ] {
        let body = web.get(path).is(200, &[]).body;
        assert!(!body.contains("<i>") && !body.contains("<u>"), "{path}");
    }
}

#[test]
#[ignore = "needs root"]
fn on_a_full_disk_the_page_prunes_an_unfinished_backup_into_the_trash() {
    let (fleet, _disk) = crate::storage::trash::fleet_on_small_disk();
    put_noise_files(&fleet.path("source"), Noise { mebibytes: 52, seed: 1 });
    assert_eq!(fleet.client("c", &["backup", "--retry-for", "1s", &fleet.file("source")]).code, 1);
    fleet.operator(&["storage", "usage"]).well();
    let web = Web::start(&fleet, "home");
    web.get("/storage").is(200, &["Unfinished backups"]);

    eventually(|| web.get("/fleet").body, |page| page.contains("is full") && page.contains("Make space"));
    web.post("/storage/free", &[("action", "measure")]).is(303, &[]);
    eventually(|| web.get("/storage/free").body, |page| page.contains("Prune up to"));
    web.post("/storage/free", &[("action", "prune")]).is(303, &[]);
    let trash_bytes = || {
        let config = fleet.file("storage.toml");
        fleet.operator(&["storage", "free", "--config", &config]).well()["bytes_used"]["trash"].as_u64().unwrap()
    };
    eventually(trash_bytes, |bytes| *bytes > 10_000_000);
}

#[test]
#[ignore = "variation"]
fn an_admin_diagnoses_tags_and_revokes_a_failing_machine() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.set("cluster", &[&format!("sources={}", fleet.file("unplugged"))]);
    fleet.enroll("a", &fleet.token(&[])).well();
    let web = Web::start(&fleet, "home");
    web.get("/storage").is(200, &["no second copy"]);
    web.get("/alerts").is(200, &["Nobody is notified"]);
    fleet.operator(&["alert", "add", "ops", "--command", "page"]).well();
    assert!(!web.get("/alerts").is(200, &["<strong>ops</strong>"]).body.contains("Nobody is notified"));

    let _agent = fleet.start_agent("a");
    for (action, shown) in [("backup", "Last failure"), ("diagnose", "unplugged")] {
        web.post("/fleet/a", &[("action", action)]).is(303, &[]);
        eventually(|| web.get("/fleet/a").body, |page| page.contains(shown));
    }
    let client = || fleet.operator(&["client", "show", "a"]).well();
    for (action, tags) in [("tag", json!(["sales"])), ("untag", json!([]))] {
        web.post("/fleet/a", &[("action", action), ("tag", "sales")]).is(303, &[]);
        eventually(client, |client| client["tags"] == tags);
    }
    web.post("/fleet/a", &[("action", "revoke"), ("confirm", "b")]).is(400, &["Nothing was revoked"]);
    assert_eq!(client()["revoked"], false);
    web.post("/fleet/a", &[("action", "revoke_keys"), ("confirm", "a")]).is(303, &[]);
    let shown = client();
    assert_eq!([&shown["revoked"], &shown["recoverable"]], [true, true]);
}
