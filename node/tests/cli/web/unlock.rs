//! Tests of the web service with the role admin: its key on disk, unlocking, and the limits of an unlocked browser.

use std::{fs, path::Path};

use data_encoding::HEXLOWER;
use node_host::passphrase::Passphrase;
use node_session::home::{EncryptedKeyFile, KeyKind};
use serde_json::Value;

use crate::{
    start::basic_commands::contains_bytes,
    support::{
        agent::eventually,
        fleet::{Done, Fleet, nuthatch, put},
    },
    web::{
        fleet_page::{Reply, send},
        service::{PASSWORD, Service, URL, init, manage, password_file},
    },
};

pub const UNLOCK: &str = "battery-staple";
const SAVE: &str = "set.nice=7&action=save";
const ASKS: &[&str] = &["Unlock passphrase"];

pub fn init_admin(fleet: &Fleet, unlock: &str, more: &[&str]) -> Done {
    put(&fleet.path("unlock"), unlock);
    let files = ["--passphrase-file", &fleet.file("passphrase"), "--unlock-passphrase-file", &fleet.file("unlock")];
    init(fleet, &[&["--role", "admin"], &files[..], more].concat())
}

fn admins(fleet: &Fleet) -> Vec<Value> {
    fleet.operator(&["admin", "list"]).well()["admins"].as_array().unwrap()[1..].to_vec()
}

fn audit(fleet: &Fleet) -> Vec<Value> {
    fleet.operator(&["audit"]).well()["entries"].as_array().unwrap().clone()
}

fn policy(fleet: &Fleet) -> Value {
    fleet.operator(&["policy", "history"]).well()
}

/// The cookies of a session after the reply to its passphrase.
pub fn with_unlocking(session: &str, reply: &Reply) -> String {
    let cookie = reply.header("set-cookie");
    assert!(cookie.ends_with("; HttpOnly; SameSite=Strict; Secure"), "{reply:?}");
    format!("{session}; {}", cookie.split(';').next().unwrap())
}

pub fn unlock(service: &Service, session: &str) -> String {
    let reply = service.send("POST /unlock", session, &format!("passphrase={UNLOCK}&next=/tokens")).is(303, &[]);
    assert_eq!(reply.header("location"), format!("{URL}/tokens"));
    with_unlocking(session, &reply)
}

/// Fails if the service's admin key or its passphrase is in the directory of a process that has known them.
pub fn assert_key_is_encrypted(fleet: &Fleet, passphrase: &str) {
    let file: EncryptedKeyFile = serde_json::from_slice(&fs::read(fleet.path("web/unlock.json")).unwrap()).unwrap();
    let seed = file.decrypt_seed(KeyKind::Service, &Passphrase::new(passphrase)).unwrap();
    for directory in ["web", "home"] {
        assert_in_no_file(
            &fleet.path(directory),
            &[&seed[..], HEXLOWER.encode(&*seed).as_bytes(), passphrase.as_bytes()],
        );
    }
}

pub fn assert_in_no_file(directory: &Path, secrets: &[&[u8]]) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            assert_in_no_file(&path, secrets);
            continue;
        }
        let bytes = fs::read(&path).unwrap();
        for secret in secrets {
            assert!(!contains_bytes(&bytes, secret), "{} has a secret", path.display());
        }
    }
}

#[test]
fn only_the_browser_that_typed_the_passphrase_is_an_admin_and_only_until_the_lock() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    let made = init_admin(&fleet, UNLOCK, &["--password-file", &password_file(&fleet, PASSWORD)]).well();
    assert_eq!([&made["role"], &made["name"], &made["admin"]], ["admin", "web", "web-admin"]);
    let service = Service::start(&fleet);
    let [session, other] = [(); 2].map(|()| service.log_in(PASSWORD));
    let unchanged = policy(&fleet);

    // Locked, the browser is an operator, and its form waits for the passphrase.
    service.send("POST /fleet/a", &session, "action=backup").is(303, &[]);
    service.send("GET /audit", &session, "").is(403, ASKS);
    let asked = service.send("POST /policies/edit", &session, SAVE).is(403, ASKS);
    let ticket = asked.between("name=\"ticket\" value=\"", "\"");
    service.send("POST /unlock", &session, &format!("passphrase={PASSWORD}&ticket={ticket}")).is(403, &["is wrong"]);
    let with_ticket = format!("passphrase={UNLOCK}&ticket={ticket}");
    service.send("POST /unlock", &other, &with_ticket).is(400, &["Nothing was changed"]);
    service.send("POST /lock", &other, "").is(303, &[]);
    fleet.admin("web", &["policy", "set", "cluster", "nice=1"]).fails(1, "denied", &[]);
    assert_eq!(policy(&fleet), unchanged);

    let unlocked = with_unlocking(&session, &service.send("POST /unlock", &session, &with_ticket).is(303, &[]));
    let saved = policy(&fleet);
    assert_ne!(saved, unchanged);
    service.send("GET /audit", &unlocked, "").is(200, &["web-admin", "id=\"lock\""]);
    assert_eq!(audit(&fleet).last().unwrap()["who"], "web-admin");
    service.send("POST /tokens", &unlocked, "domain=laptops&name=from-the-page").is(303, &[]);
    assert!(!service.send("GET /tokens", &session, "").is(200, &[]).body.contains("new-token"));
    service.send("GET /tokens", &unlocked, "").is(200, &["new-token"]);
    assert_key_is_encrypted(&fleet, UNLOCK);

    // Another browser, a copy of one of the two cookies, and another site.
    let audited = audit(&fleet);
    let change = "set.nice=9&action=save";
    for cookies in [other.clone(), session.clone(), unlocked.replace(&session, &other)] {
        service.send("POST /policies/edit", &cookies, change).is(403, ASKS);
    }
    service.send("POST /policies/edit", &unlocked.replace(&session, "a=b"), change).is(401, &[]);
    let foreign = [("host", "fleet.test"), ("origin", "https://other.test"), ("cookie", &unlocked)];
    send(&service.socket, "POST /policies/edit", &foreign, change).is(403, &["another web site"]);
    send(&service.socket, "POST /unlock", &foreign, &with_ticket).is(403, &["another web site"]);

    // The requests that are not on the allow-list.
    for path in ["/fleet/a/restore", "/fleet/a/recovery", "/fleet/a/kit", "/storage/sheet"] {
        let refused = service.send(&format!("POST {path}"), &unlocked, "path=/a").is(403, &[]);
        assert!(!refused.body.contains(ASKS[0]), "{path}");
    }
    service.send("GET /storage/sheet", &unlocked, "").is(403, &["even when it is unlocked"]);
    service.send("GET /restore", &unlocked, "").is(404, &[]);
    let disk = format!("name=usb&kind=disk&any_dir=on&dir={}", fleet.file("source"));
    service.send("POST /storage/copy", &unlocked, &disk).is(200, &["nuthatch storage copy add usb"]);

    // The Lock button, a revoked session and a restart each drop the key.
    service.send("POST /lock", &unlocked, "").is(303, &[]);
    service.send("POST /policies/edit", &unlocked, change).is(403, ASKS);
    let signed_out = unlock(&service, &other);
    service.send("POST /sessions", &signed_out, "").is(303, &[]);
    service.send("POST /policies/edit", &signed_out, change).is(401, &[]);
    let before_restart = unlock(&service, &session);
    drop(service);
    let mut hasty = nuthatch();
    hasty.env("NUTHATCH_TEST_UNLOCK_SECS", "1");
    let service = Service::start_as(hasty, &fleet);
    service.send("POST /policies/edit", &before_restart, change).is(403, ASKS);

    // So does the end of its longest time, although the browser goes on using the page and keeps its cookie.
    let expired = unlock(&service, &session);
    eventually(|| service.send("GET /audit", &expired, "").status, |status| *status == 403);
    service.send("POST /policies/edit", &expired, change).is(403, ASKS);
    assert_eq!(policy(&fleet), saved);
    assert_eq!(audit(&fleet), audited);

    // A login between the guesses does not reset their count.
    for _ in 0..5 {
        let headers = [("host", "fleet.test"), ("origin", URL), ("x-forwarded-for", "192.0.2.1"), ("cookie", &session)];
        send(&service.socket, "POST /unlock", &headers, "passphrase=wrong").is(403, &["is wrong"]);
        service.log_in(PASSWORD);
    }
    let headers = [("host", "fleet.test"), ("origin", URL), ("x-forwarded-for", "192.0.2.1"), ("cookie", &session)];
    send(&service.socket, "POST /unlock", &headers, &with_ticket).is(429, &["too many wrong passphrases"]);
}

#[test]
#[ignore = "variation"]
fn the_admin_key_needs_its_own_passphrase_and_https_and_one_command_withdraws_it() {
    let fleet = Fleet::ready();
    let password = ["--password-file", &password_file(&fleet, PASSWORD)];
    let root = fs::read_to_string(fleet.path("passphrase")).unwrap();
    init_admin(&fleet, PASSWORD, &password).fails(2, "usage", &["are the same"]);
    init_admin(&fleet, &root, &password).fails(2, "usage", &["root key"]);
    init_admin(&fleet, "short", &password).fails(2, "usage", &["characters"]);
    let plain = ["web", "init", "http://fleet.test", "--allow-http", "--role", "admin", "--dir", &fleet.file("web")];
    fleet.rooted(&plain).fails(2, "usage", &["HTTPS or loopback"]);
    assert!(!fleet.path("web").exists());

    init_admin(&fleet, UNLOCK, &password).well();
    let granted = admins(&fleet);
    assert_eq!(granted[0]["name"], "web-admin");
    assert_eq!(init(&fleet, &[]).well()["role"], "admin");
    init_admin(&fleet, UNLOCK, &[]).well();
    init_admin(&fleet, "another-passphrase", &[]).fails(1, "invalid", &["admin remove web-admin"]);
    init(&fleet, &["--role", "viewer"]).fails(1, "invalid", &["admin remove web-admin"]);
    put(&fleet.path("unlock"), UNLOCK);
    manage(&fleet, &["password", "--password-file", &fleet.file("unlock")]).fails(2, "usage", &["are the same"]);
    assert_eq!(admins(&fleet), granted);

    let service = Service::start(&fleet);
    let session = service.log_in(PASSWORD);
    let unlocked = unlock(&service, &session);
    service.send("POST /policies/edit", &unlocked, SAVE).is(303, &[]);
    fleet.rooted(&["admin", "remove", "web-admin", "--yes"]).well();
    let remaining = policy(&fleet);
    service.send("POST /policies/edit", &unlocked, "set.nice=9&action=save").is(403, &[]);
    let page = service.send("GET /fleet", &unlocked, "").is(200, &[]);
    assert!(!page.body.contains("/unlock"), "{page:?}");
    service.send("POST /unlock", &session, &format!("passphrase={UNLOCK}")).is(403, &["has no admin key"]);
    assert_eq!(policy(&fleet), remaining);

    // Without a new password, only the stored hash shows that the passphrase of a new key equals it.
    init_admin(&fleet, PASSWORD, &[]).fails(2, "usage", &["are the same"]);

    // The withdrawn key is still in the directory, and must not become an admin again.
    init_admin(&fleet, UNLOCK, &[]).well();
    assert_ne!(admins(&fleet)[0]["key"], granted[0]["key"]);
    service.send("GET /audit", &unlock(&service, &session), "").is(200, &[]);

    // An edit of the settings does not bring the passphrase onto the network.
    drop(service);
    let settings = "url = 'http://fleet.test'\nlisten = '127.0.0.1:0'\nallow_http = true\n";
    put(&fleet.path("web/web.toml"), settings);
    let service = Service::start(&fleet);
    let cookie = session.replace("__Host-nuthatch-443", "nuthatch-80");
    let headers = [("host", "fleet.test"), ("origin", "http://fleet.test"), ("cookie", &cookie)];
    for request in ["GET /unlock", "GET /audit", "POST /unlock"] {
        let refused = send(&service.socket, request, &headers, &format!("passphrase={UNLOCK}"));
        assert!(!refused.is(400, &["HTTPS or loopback"]).body.contains(ASKS[0]), "{request}");
    }
}
