//! Tests of the web service behind a proxy that signs people in. The test takes the proxy's place.

use data_encoding::BASE64;
use serde_json::Value;

use crate::{
    support::{
        agent::eventually,
        fleet::{Fleet, put},
        host::reserve_port,
    },
    web::{
        fleet_page::{Reply, send},
        service::{PASSWORD, Service, URL, init, manage, password_file},
        unlock::{UNLOCK, init_admin, with_unlocking},
    },
};

const PROXY_PASSWORD: &str = "0123456789abcdef0123456789abcdef";
const ADA: &str = "ada@example.org";
const BOB: &str = "urn:<i>b\u{f6}b";
const ASKS: &[&str] = &["Unlock passphrase"];

/// Waits for an entry of the audit log by this author, whose action or details have this text.
#[track_caller]
pub fn await_audit(fleet: &Fleet, who: &str, text: &str) {
    let is_meant =
        |entry: &Value| entry["who"] == who && format!("{} {}", entry["action"], entry["details"]).contains(text);
    eventually(|| fleet.operator(&["audit"]).well(), |log| log["entries"].as_array().unwrap().iter().any(is_meant));
}

fn authorization(name: &str, password: &str) -> String {
    format!("Basic {}", BASE64.encode(format!("{name}:{password}").as_bytes()))
}

/// A browser in which the proxy has signed a person in.
#[derive(Clone)]
struct Visitor<'a> {
    service: &'a Service,
    name: &'a str,
    password: &'a str,
    cookies: String,
}

impl<'a> Visitor<'a> {
    fn new(service: &'a Service, name: &'a str) -> Self {
        Self { service, name, password: PROXY_PASSWORD, cookies: String::new() }
    }

    fn send(&self, request: &str, body: &str) -> Reply {
        self.send_from(URL, request, body)
    }

    fn send_from(&self, origin: &str, request: &str, body: &str) -> Reply {
        let credential = authorization(self.name, self.password);
        let headers =
            [("host", "fleet.test"), ("origin", origin), ("authorization", &credential), ("cookie", &self.cookies)];
        send(&self.service.socket, request, &headers, body)
    }

    fn unlock(&mut self) {
        self.cookies = with_unlocking("a=b", &self.send("POST /unlock", &format!("passphrase={UNLOCK}")).is(303, &[]));
    }
}

fn people(fleet: &Fleet) -> Vec<String> {
    let listed = manage(fleet, &["sessions"]).well();
    let sessions = listed["sessions"].as_array().unwrap().iter();
    let mut names: Vec<String> = sessions.map(|session| session["person"].as_str().unwrap().to_owned()).collect();
    names.sort();
    names
}

#[test]
fn each_change_has_the_name_of_its_person_and_an_unlocking_serves_nobody_else() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet.back_up("a").well();
    init_admin(&fleet, UNLOCK, &["--proxy-login", "--password-file", &password_file(&fleet, PROXY_PASSWORD)]).well();
    let service = Service::start(&fleet);
    let mut ada = Visitor::new(&service, ADA);
    let mut bob = Visitor::new(&service, BOB);

    ada.send("POST /fleet/a", "action=pause").is(303, &[]);
    bob.send("POST /fleet/a", "action=resume").is(303, &[]);
    await_audit(&fleet, &format!("web for {ADA}"), "pause");
    await_audit(&fleet, &format!("web for {BOB}"), "resume");
    assert!(fleet.operator(&["order", "list"]).well().to_string().contains(&format!("web for {BOB}")));
    bob.send_from("https://other.test", "POST /fleet/a", "action=pause").is(403, &["another web site"]);

    // Bob takes over a browser that Ada has unlocked, and finds her waiting form.
    let asked = ada.send("POST /policies/edit", "set.nice=1&action=save").is(403, ASKS);
    let ticket = asked.between("name=\"ticket\" value=\"", "\"");
    ada.unlock();
    bob.cookies.clone_from(&ada.cookies);
    bob.send("GET /audit", "").is(403, ASKS);
    bob.send("POST /unlock", &format!("passphrase={UNLOCK}&ticket={ticket}")).is(400, &["Nothing was changed"]);
    Visitor::new(&service, ADA).send("GET /audit", "").is(403, ASKS);
    bob.unlock();

    ada.send("POST /policies/edit", "set.nice=7&action=save").is(303, &[]);
    let revisions = fleet.operator(&["policy", "history"]).well();
    assert_eq!(revisions["changes"].as_array().unwrap().last().unwrap()["by"], format!("web-admin for {ADA}"));
    let snapshots = bob.send("GET /fleet/a/snapshots", "");
    let snapshot = snapshots.between("name=\"snapshot\" value=\"", "\"");
    bob.send("POST /fleet/a/snapshots", &format!("action=pin&snapshot={snapshot}")).is(303, &[]);
    ada.send("POST /storage/free", "action=enable").is(303, &[]);
    // A task of its own saves the target, and removes it because nothing listens there.
    let target = format!("name=chat&channel=webhook&service=json&url=http://127.0.0.1:{}/", reserve_port());
    bob.send("POST /alerts/targets", &target).is(400, &["was not kept"]);
    for (name, change) in [(ADA, "policies"), (BOB, "pinned"), (ADA, "pruning enabled"), (BOB, "target removed")] {
        await_audit(&fleet, &format!("web-admin for {name}"), change);
    }
    for path in ["/audit", "/sessions", "/fleet/a"] {
        let page = bob.send(&format!("GET {path}"), "").is(200, &["b\u{f6}b", ADA]);
        assert!(!page.body.contains("<i>b"), "{page:?}");
    }

    assert_eq!(people(&fleet), [ADA, BOB]);
    assert_eq!(bob.send("POST /sessions", "").is(303, &[]).header("location"), "/oauth2/sign_out");
    assert_eq!(people(&fleet), [ADA]);
    bob.send("GET /audit", "").is(403, ASKS);
    ada.send("GET /audit", "").is(200, &[]);

    // Both come from one address. Bob's guesses do not delay Ada, and her success does not help him.
    let statuses = [(); 6].map(|()| bob.send("POST /unlock", "passphrase=guess").status);
    assert_eq!(statuses, [403, 403, 403, 403, 403, 429]);
    ada.unlock();
    bob.send("POST /unlock", "passphrase=guess").is(429, &[]);
}

#[test]
fn a_name_counts_only_beside_the_password_that_the_proxy_alone_knows() {
    let fleet = Fleet::ready();
    init(&fleet, &["--password-file", &password_file(&fleet, PASSWORD)]).well();
    let service = Service::start(&fleet);
    let old_session = service.log_in(PASSWORD);
    Visitor { password: PASSWORD, ..Visitor::new(&service, ADA) }.send("GET /fleet", "").is(401, &["Sign in"]);
    drop(service);

    init(&fleet, &["--proxy-login"]).fails(2, "usage", &["new password"]);
    let settings = fleet.path("web/web.toml");
    put(&settings, &format!("{}proxy_login = true\n", std::fs::read_to_string(&settings).unwrap()));
    let service = Service::start(&fleet);
    // The second request would pass if the first had left its password as the accepted one.
    let with_shared_password = Visitor { password: PASSWORD, ..Visitor::new(&service, ADA) };
    for _ in 0..2 {
        with_shared_password.send("GET /fleet", "").is(400, &["32 characters"]);
    }
    drop(service);
    let turn_on =
        |password: &str| init(&fleet, &["--proxy-login", "--password-file", &password_file(&fleet, password)]);
    turn_on(PASSWORD).fails(2, "usage", &["32 characters"]);
    turn_on(&format!("a:{PROXY_PASSWORD}")).fails(2, "usage", &["no colon"]);
    init(&fleet, &["--proxy-login", "--household"]).fails(2, "usage", &["household's password"]);
    turn_on(PROXY_PASSWORD).well();
    fleet.operator(&["web", "init", URL, "--dir", &fleet.file("web")]).well();
    let service = Service::start(&fleet);
    let ada = Visitor::new(&service, ADA);

    // A page's first requests arrive together, and outnumber the attempts without a delay.
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| ada.send("GET /sessions", "").is(200, &[ADA]));
        }
    });
    service.send("GET /fleet", &old_session, "").is(401, &["its proxy"]);
    service.send("POST /login", "", &format!("password={PROXY_PASSWORD}")).is(401, &["its proxy"]);
    let claimed = [("host", "fleet.test"), ("x-forwarded-user", ADA), ("x-forwarded-email", ADA)];
    send(&service.socket, "GET /fleet", &claimed, "").is(401, &["its proxy"]);
    for name in ["", "ada\nroot", "\u{1b}[2J", "ada\u{202e}", &"a".repeat(129)] {
        Visitor::new(&service, name).send("GET /fleet", "").is(401, &["cannot show"]);
    }
    let guesser = Visitor { password: PASSWORD, ..ada.clone() };
    assert_eq!([(); 6].map(|()| guesser.send("GET /fleet", "").status), [401, 401, 401, 401, 401, 429]);
    ada.send("GET /sessions", "").is(200, &[]);
    assert_eq!(people(&fleet), [ADA]);

    // A new password takes effect without a restart.
    drop(service);
    let service = Service::start(&fleet);
    let ada = Visitor::new(&service, ADA);
    ada.send("GET /sessions", "").is(200, &[]);
    let change = |password: &str| manage(&fleet, &["password", "--password-file", &password_file(&fleet, password)]);
    change(PASSWORD).fails(2, "usage", &["32 characters"]);
    let new_password = PROXY_PASSWORD.to_uppercase();
    change(&new_password).well();
    ada.send("GET /sessions", "").is(401, &["wrong password"]);
    Visitor { password: &new_password, ..ada }.send("GET /sessions", "").is(200, &[ADA]);
}
