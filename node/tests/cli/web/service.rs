//! Tests of the fleet page as a service: the login, the sessions, and the limits of its key.

use std::{
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

use serde_json::Value;
use testkit::Process;

use crate::{
    support::fleet::{Done, Fleet, nuthatch, put, run},
    web::fleet_page::{Reply, send},
};

pub const URL: &str = "https://fleet.test";
pub const PASSWORD: &str = "correct-horse";

/// Starts `web serve`, and returns it with the socket on which it listens.
pub fn serve(directory: &str) -> (Process, String) {
    serve_as(nuthatch(), directory)
}

pub fn serve_as(mut command: Command, directory: &str) -> (Process, String) {
    command.args(["web", "serve", "--json", "--dir", directory]).stdout(Stdio::piped());
    let mut child = Process(command.spawn().unwrap());
    let line = BufReader::new(child.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    let ready: Value = serde_json::from_str(&line).unwrap();
    (child, ready["listen"].as_str().unwrap_or_else(|| panic!("{line}")).to_owned())
}

/// A running service, to which the test talks as its reverse proxy.
pub struct Service {
    _child: Process,
    pub socket: String,
}

impl Service {
    pub fn start(fleet: &Fleet) -> Self {
        Self::start_as(nuthatch(), fleet)
    }

    pub fn start_as(command: Command, fleet: &Fleet) -> Self {
        let (_child, socket) = serve_as(command, &fleet.file("web"));
        Self { _child, socket }
    }

    pub fn send(&self, request: &str, cookie: &str, body: &str) -> Reply {
        send(&self.socket, request, &[("host", "fleet.test"), ("origin", URL), ("cookie", cookie)], body)
    }

    fn try_password(&self, password: &str, from: &str) -> Reply {
        let headers = [("host", "fleet.test"), ("origin", URL), ("x-forwarded-for", from)];
        send(&self.socket, "POST /login", &headers, &format!("password={password}&next=/alerts"))
    }

    /// Returns the cookie of a new session.
    pub fn log_in(&self, password: &str) -> String {
        let reply = self.try_password(password, "192.0.2.1").is(303, &[]);
        assert_eq!(reply.header("location"), format!("{URL}/alerts"));
        assert!(reply.header("set-cookie").ends_with("; HttpOnly; SameSite=Lax; Secure"), "{reply:?}");
        reply.header("set-cookie").split(';').next().unwrap().to_owned()
    }

    fn admits(&self, cookie: &str) -> bool {
        self.send("GET /sessions", cookie, "").status == 200
    }
}

pub fn init(fleet: &Fleet, more: &[&str]) -> Done {
    let directory = fleet.file("web");
    let start = ["web", "init", URL, "--behind-proxy", "--listen", "127.0.0.1:0", "--dir", &directory];
    fleet.operator(&[&start[..], more].concat())
}

pub fn password_file(fleet: &Fleet, password: &str) -> String {
    put(&fleet.path("password"), password);
    fleet.file("password")
}

pub fn manage(fleet: &Fleet, args: &[&str]) -> Done {
    run(nuthatch().arg("web").args(args).args(["--json", "--dir", &fleet.file("web")]))
}

#[test]
fn every_route_needs_a_session_that_survives_restarts_until_it_is_revoked() {
    let fleet = Fleet::ready();
    init(&fleet, &["--password-file", &password_file(&fleet, PASSWORD)]).well();
    let service = Service::start(&fleet);
    // A probe names the service by its IP address, which only the health path accepts.
    let probe = |request: &str| send(&service.socket, request, &[("host", "10.244.0.7:8600")], "");
    assert_eq!(probe("GET /healthz").is(200, &[]).body, "ok\n");
    probe("GET /healthz/../sessions").is(403, &[]);
    let routes = include_str!("../../../web/src/fleet/mod.rs").split(".route(\"").skip(1);
    let routes: Vec<String> = routes.map(|rest| rest.split('"').next().unwrap().replace("{client}", "a")).collect();
    assert!(routes.len() >= 16, "{routes:?}");
    for path in
        routes.iter().map(String::as_str).chain(["/", "/sessions", "/unlock", "/lock", "/restore", "/open/link"])
    {
        for method in ["GET", "POST"] {
            service.send(&format!("{method} {path}"), "__Host-nuthatch-443=wrong", "").is(401, &["Sign in"]);
        }
    }
    for number in 0..5 {
        service.try_password("wrong", &format!("198.51.100.{number}, 192.0.2.9")).is(401, &["The password is wrong"]);
    }
    service.try_password(PASSWORD, "192.0.2.9").is(429, &["too many wrong passwords"]);

    let [first, second, third] = [(); 3].map(|()| service.log_in(PASSWORD));
    let stored = std::fs::read_to_string(fleet.path("web/login.json")).unwrap();
    assert!(
        stored.contains("argon2id") && !stored.contains(PASSWORD) && !stored.contains(first.split_once('=').unwrap().1)
    );
    send(&service.socket, "GET /fleet", &[("host", "other.test"), ("cookie", &first)], "").is(403, &[URL]);
    let foreign = [("host", "fleet.test"), ("origin", "https://fleet.test:444"), ("cookie", &first)];
    send(&service.socket, "POST /sessions", &foreign, "").is(403, &["another web site"]);

    drop(service);
    init(&fleet, &[]).well();
    let service = Service::start(&fleet);
    let admitted = || [&first, &second, &third].map(|cookie| service.admits(cookie));
    assert_eq!(admitted(), [true, true, true]);
    let newest = manage(&fleet, &["sessions"]).well()["sessions"][0].take();
    assert_eq!(newest["address"], "192.0.2.1");
    manage(&fleet, &["sessions", "--revoke", newest["id"].as_str().unwrap()]).well();
    assert_eq!(admitted(), [true, true, false]);
    service.send("POST /sessions", &second, "").is(303, &[]);
    assert_eq!(admitted(), [true, false, false]);
    manage(&fleet, &["password", "--password-file", &password_file(&fleet, "another-password")]).well();
    assert_eq!(admitted(), [false, false, false]);
    service.try_password(PASSWORD, "192.0.2.1").is(401, &[]);
    assert!(service.admits(&service.log_in("another-password")));
}

#[test]
fn without_a_proxy_a_forwarded_address_does_not_avoid_the_delay() {
    let fleet = Fleet::ready();
    let url = "http://localhost:8600";
    let files = ["--dir", &fleet.file("web"), "--password-file", &password_file(&fleet, PASSWORD)];
    fleet.operator(&[&["web", "init", url, "--listen", "127.0.0.1:0"][..], &files].concat()).well();
    let service = Service::start(&fleet);
    let statuses = [1, 2, 3, 4, 5, 6].map(|number| {
        let headers = [("host", "localhost:8600"), ("origin", url), ("x-forwarded-for", &format!("192.0.2.{number}"))];
        send(&service.socket, "POST /login", &headers, "password=wrong").status
    });
    assert_eq!(statuses, [401, 401, 401, 401, 401, 429]);
}

#[test]
fn sessions_and_logins_have_limits() {
    let fleet = Fleet::ready();
    init(&fleet, &["--password-file", &password_file(&fleet, PASSWORD)]).well();
    let service = Service::start(&fleet);
    a_session_is_refused_after_thirty_days_without_use(&fleet, &service);
    the_login_checks_its_origin_size_and_return_path_and_counts_only_wrong_passwords(&service);
}

fn the_login_checks_its_origin_size_and_return_path_and_counts_only_wrong_passwords(service: &Service) {
    let form = format!("password={PASSWORD}");
    let foreign = [("host", "fleet.test"), ("origin", "https://other.test")];
    send(&service.socket, "POST /login", &foreign, &form).is(403, &["another web site"]);
    service.send("POST /login", "", &format!("{form}&next=/{}", "a".repeat(16 << 10))).is(400, &["too long"]);
    // After the origin, the first two would change the host.
    for next in [".other.test", "@other.test", "/%0d%0aset-cookie:a=b"] {
        let reply = service.send("POST /login", "", &format!("{form}&next={next}")).is(303, &[]);
        assert_eq!(reply.header("location"), format!("{URL}/"));
    }
    // That is more than the attempts that need no delay.
    for _ in 0..6 {
        assert!(service.log_in(PASSWORD).starts_with("__Host-nuthatch-443="));
    }
}

/// Moves the dates of the stored sessions into the past, as if so many days had passed.
fn age_sessions(fleet: &Fleet, days: u64) {
    let path = fleet.path("web/login.json");
    let mut logins: Value = serde_json::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
    for session in logins["sessions"].as_array_mut().unwrap() {
        for date in ["created", "used"] {
            session[date] = (session[date].as_u64().unwrap() - days * 86_400_000).into();
        }
    }
    put(&path, &logins.to_string());
}

fn a_session_is_refused_after_thirty_days_without_use(fleet: &Fleet, service: &Service) {
    let [used, idle] = [(); 2].map(|()| service.log_in(PASSWORD));
    age_sessions(fleet, 29);
    assert!(service.admits(&used));

    age_sessions(fleet, 2);
    for request in ["GET /fleet", "POST /sessions", "GET /sessions"] {
        service.send(request, &idle, "").is(401, &["Sign in"]);
    }
    assert!(service.admits(&used), "a request extends its session");
    assert_eq!(manage(fleet, &["sessions"]).well()["sessions"].as_array().unwrap().len(), 1);
}

fn a_repeated_init_keeps_the_role_and_the_settings_also_of_a_viewer(fleet: &Fleet, service: &Service, cookie: &str) {
    for (role, status_of_order) in [("operator", 303), ("viewer", 403)] {
        let first = init(fleet, &["--role", role]).well();
        assert_eq!([&first["role"], &first["listen"]], [role, "127.0.0.1:0"]);
        assert_eq!(fleet.operator(&["web", "init", URL, "--dir", &fleet.file("web")]).well(), first);
        let people = fleet.operator(&["person", "list"]).well();
        let roles: Vec<&Value> = people["people"].as_array().unwrap().iter().map(|person| &person["role"]).collect();
        assert_eq!(roles, [role]);
        service.send("POST /fleet/a", cookie, "action=backup").is(status_of_order, &[]);
    }
}

#[test]
fn the_service_never_has_the_rights_of_an_admin() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    init(&fleet, &["--password-file", &password_file(&fleet, "short")]).fails(2, "usage", &["characters"]);
    init(&fleet, &["--role", "admin"]).fails(2, "usage", &["root key"]);
    let init_at = |url: &str, directory: &str| fleet.operator(&["web", "init", url, "--dir", &fleet.file(directory)]);
    init_at("http://fleet.test", "web").fails(2, "usage", &["plain HTTP"]);
    init_at(URL, "home").fails(2, "usage", &["other files"]);
    assert!(!fleet.path("web").exists());

    assert_eq!(init(&fleet, &["--password-file", &password_file(&fleet, PASSWORD)]).well()["role"], "viewer");
    let service = Service::start(&fleet);
    let cookie = service.log_in(PASSWORD);
    service.send("POST /fleet/a", &cookie, "action=backup").is(403, &[]);
    a_repeated_init_keeps_the_role_and_the_settings_also_of_a_viewer(&fleet, &service, &cookie);
    init(&fleet, &["--role", "operator"]).well();
    service.send("GET /fleet/a", &cookie, "").is(200, &["value=\"backup\"", "nuthatch client revoke a"]);
    service.send("POST /fleet/a", &cookie, "action=backup").is(303, &[]);
    service.send("GET /restore", &cookie, "").is(404, &[]);
    service.send("POST /policies/edit", &cookie, "set.nice=1").is(200, &["nuthatch policy set cluster nice=1<"]);
    service.send("POST /policies/edit", &cookie, "set.nice=1&action=save").is(403, &[]);
    for path in ["/fleet/a/restore", "/fleet/a/holds", "/fleet/a/recovery", "/fleet/a/kit", "/storage/sheet"] {
        service.send(&format!("POST {path}"), &cookie, "path=/a").is(403, &[]);
    }
    service.send("GET /storage/sheet", &cookie, "").is(403, &["nuthatch sheet --page sheet.html<"]);
    // The orchestrators refuse the key itself, whatever the page does.
    fleet.admin("web", &["policy", "set", "cluster", "nice=1"]).fails(1, "denied", &[]);

    fleet.operator(&["person", "remove", "web"]).well();
    service.send("GET /fleet", &cookie, "").is(403, &["has no role"]);
    init(&fleet, &[]).fails(1, "invalid", &["was removed"]);
    std::fs::copy(fleet.path("home/admin.json"), fleet.path("web/admin.json")).unwrap();
    init(&fleet, &[]).fails(1, "invalid", &["an admin's"]);
    manage(&fleet, &["serve"]).fails(1, "denied", &["an admin's key"]);
}
