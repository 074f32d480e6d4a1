//! Tests of a household's service: its one password, the granted folders, and the replacement of a machine.

use std::{fs, os::unix::fs::symlink};

use crate::{
    emergencies::{recovery_key::set_recovery_key, recovery_kits::words, recovery_tokens::replace},
    restore::my_backups::{SOCKET, start_agent},
    support::fleet::{Done, Fleet, nuthatch, put},
    web::{
        fleet_page::{Reply, send},
        service::{PASSWORD, Service, init, password_file},
        unlock::{assert_in_no_file, assert_key_is_encrypted, with_unlocking},
    },
};

/// The content of every file that the page must not show.
const SECRET: &str = "nobody's business";
const ASKS: &[&str] = &["class=\"card card-body unlock\""];

/// A cluster whose server `c` runs the page and an agent.
struct Household {
    service: Service,
    session: String,
    fleet: Fleet,
}

pub fn init_household(fleet: &Fleet) -> Done {
    let password = password_file(fleet, PASSWORD);
    init(fleet, &["--household", "--password-file", &password, "--passphrase-file", &fleet.file("passphrase")])
}

fn grant(fleet: &Fleet, folders: &[&str]) -> Done {
    let account = node_host::os::user_ids().0.to_string();
    fleet.client("c", &[&["web", "files", "--account", &account], folders].concat())
}

fn back_up(fleet: &Fleet, machine: &str) -> String {
    fleet.client(machine, &["backup"]).well();
    let listed = fleet.client(machine, &["snapshot", "list"]).well();
    listed["snapshots"].as_array().unwrap().last().unwrap()["id"].as_str().unwrap().to_owned()
}

impl Household {
    fn start(fleet: Fleet) -> Self {
        let mut command = nuthatch();
        command.current_dir(&fleet.dir).env("NUTHATCH_SOCKET", SOCKET);
        let service = Service::start_as(command, &fleet);
        Self { session: service.log_in(PASSWORD), service, fleet }
    }

    fn unlock(&self) -> String {
        let reply = self.service.send("POST /unlock", &self.session, &format!("passphrase={PASSWORD}"));
        with_unlocking(&self.session, &reply.is(303, &[]))
    }

    fn download(&self, cookies: &str, snapshot: &str, path: &str) -> Reply {
        let request = format!("GET /restore/download?snapshot={snapshot}&path={}", self.fleet.file(path));
        self.service.send(&request, cookies, "")
    }
}

#[test]
fn the_page_reads_only_the_granted_folders_and_only_while_it_is_unlocked() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    let family_words = set_recovery_key(&fleet);
    let token = fleet.token(&["--uses", "3"]);
    for name in ["c", "laptop"] {
        fleet.enroll(name, &token).well();
    }
    fleet.typing("private", &["enroll", "--name", "private", "--no-escrow"], &token).well();
    put(&fleet.path("source/photos/cat.txt"), "a cat");
    put(&fleet.path("source/work/letters/tax.txt"), "a letter");
    for path in ["source/photos/.env", "source/work/diary.txt", "outside/diary.txt"] {
        put(&fleet.path(path), SECRET);
    }
    symlink(fleet.path("outside"), fleet.path("source/photos/link")).unwrap();
    let [snapshot, of_laptop] = ["c", "laptop"].map(|machine| back_up(&fleet, machine));

    grant(&fleet, &["/"]).fails(2, "usage", &["/etc"]);
    grant(&fleet, &[&fleet.file("source/photos"), &fleet.file("source/work/letters")]).well();
    init_household(&fleet).well();
    let _agent = start_agent(&fleet, SOCKET);
    let home = Household::start(fleet);
    let Household { service, session, fleet } = &home;

    // Signing in does not unlock.
    home.download(session, &snapshot, "source/photos/cat.txt").is(403, ASKS);
    for request in ["GET /restore/search?pattern=cat", "GET /tokens", "POST /fleet/c/restore"] {
        service.send(request, session, "path=/a").is(403, ASKS);
    }
    let unlocked = &home.unlock();
    home.download(session, &snapshot, "source/photos/cat.txt").is(403, ASKS);
    assert_eq!(service.send("GET /fleet/c/restore", unlocked, "").is(303, &[]).header("location"), "/restore");
    service.send("GET /fleet/laptop/restore", unlocked, "").is(200, &["Open My backups on laptop"]);
    service.send("POST /fleet/c/lockout", unlocked, "at=&certificate=1").is(400, &["can take over the server"]);
    home.download(unlocked, &snapshot, "source/photos/cat.txt").is(200, &["a cat"]);
    home.download(unlocked, &snapshot, "source/work/letters/tax.txt").is(200, &["a letter"]);

    nothing_outside_the_grant_is_read(&home, unlocked, &snapshot);
    home.download(unlocked, &of_laptop, "source/photos/cat.txt").is(404, &[]);
    // A policy makes the server back up more, and then a file behind the link.
    fleet.set("client:c", &[&format!("sources+={}", fleet.file("outside"))]);
    let wider = back_up(fleet, "c");
    fleet.set("client:c", &[&format!("sources={}", fleet.file("source/photos/link/diary.txt"))]);
    home.download(unlocked, &back_up(fleet, "c"), "source/photos/link/diary.txt").is(404, &[]);
    nothing_outside_the_grant_is_read(&home, unlocked, &wider);

    forged_requests_are_refused(&home, unlocked);
    only_the_words_replace_a_machine(&home, unlocked, &family_words);

    fleet.client("c", &["web", "files", "--none"]).well();
    let unlocked = &home.unlock();
    home.download(unlocked, &snapshot, "source/photos/cat.txt").is(403, &[]);
}

fn nothing_outside_the_grant_is_read(home: &Household, unlocked: &str, snapshot: &str) {
    for (path, status) in [
        ("source/photos/.env", 404),
        ("source/work/diary.txt", 404),
        ("outside/diary.txt", 404),
        ("source/photos/link/diary.txt", 404),
        ("source/photos/../work/diary.txt", 400),
        ("source/photos/%252e%252e/work/diary.txt", 400),
    ] {
        assert!(!home.download(unlocked, snapshot, path).is(status, &[]).body.contains(SECRET), "{path}");
    }
    let found = home.service.send("GET /restore/search?pattern=*.txt", unlocked, "").is(200, &["cat.txt", "tax.txt"]);
    // The page does name the source behind the link, as one that it leaves out.
    assert!(!found.body.contains("%2Fdiary"), "{found:?}");
    let archive = home.service.send(&format!("GET /restore/download/tar?snapshot={snapshot}&path=/"), unlocked, "");
    assert!(!archive.is(200, &["a cat", "a letter"]).body.contains(SECRET));
}

fn forged_requests_are_refused(home: &Household, unlocked: &str) {
    let Household { service, fleet, .. } = home;
    let foreign = [("host", "fleet.test"), ("origin", "https://other.test"), ("cookie", unlocked)];
    for request in ["POST /fleet/c/restore", "POST /fleet/laptop/recovery"] {
        send(&service.socket, request, &foreign, "path=/a").is(403, &["another web site"]);
    }
    for request in ["GET /restore/confirm", "POST /restore/jobs"] {
        service.send(request, unlocked, "").is(404, &[]);
    }
    assert_eq!(fleet.operator(&["order", "list"]).well()["orders"], serde_json::json!([]));
}

/// Neither the server's files, nor its own kit with a token from the page, open another machine.
fn only_the_words_replace_a_machine(home: &Household, unlocked: &str, family_words: &str) {
    let Household { service, session, fleet } = home;
    service.send("POST /fleet/laptop/recovery", session, "").is(403, ASKS);
    service.send("POST /fleet/private/recovery", unlocked, "").is(400, &["has accepted the recovery key"]);
    service.send("POST /fleet/laptop/recovery", unlocked, "read_only=on").is(400, &[]);
    service.send("POST /fleet/laptop/recovery", unlocked, "").is(303, &[]);
    let page = service.send("GET /fleet/laptop", unlocked, "").is(200, &["sudo nuthatch recover"]);
    put(&fleet.path("token"), page.between("id=\"new-token\">", "<"));

    assert_key_is_encrypted(fleet, PASSWORD);
    let laptop_words = words(fleet, "laptop");
    for directory in ["web", "home", "storage"] {
        assert_in_no_file(&fleet.path(directory), &[family_words.as_bytes(), laptop_words.as_bytes()]);
    }
    let target = fleet.file("back");
    assert_eq!(replace(fleet, "thief", "token", &words(fleet, "c"), &["--to", &target]).code, 1);
    assert!(!fleet.path("back").exists());
    replace(fleet, "spare", "token", family_words, &["--to", &target]).well();
    fleet.assert_restored("source/work", "back");
}

#[test]
#[ignore = "variation"]
fn a_new_password_replaces_the_admin_key_and_an_older_service_gains_nothing() {
    let fleet = Fleet::ready();
    let password = ["--password-file", &password_file(&fleet, PASSWORD)];
    assert_eq!(init(&fleet, &password).well()["household"], false);
    assert_eq!(init_household(&fleet).well()["household"], true);
    assert_eq!(init(&fleet, &[]).well()["household"], true);
    init(&fleet, &password).fails(2, "usage", &["web password"]);

    let admin_keys = || fleet.operator(&["admin", "list"]).well()["admins"].as_array().unwrap().clone();
    let before = admin_keys();
    let new_password = password_file(&fleet, "another-password");
    let change = ["web", "password", "--dir", &fleet.file("web"), "--password-file", &new_password];
    fleet.rooted(&change).well();
    assert_eq!(admin_keys().len(), 2);
    assert_ne!(admin_keys()[1]["key"], before[1]["key"]);
    let service = Service::start(&fleet);
    let session = service.log_in("another-password");
    service.send("POST /unlock", &session, &format!("passphrase={PASSWORD}")).is(403, &["The password is wrong"]);
    service.send("POST /unlock", &session, "passphrase=another-password").is(303, &[]);

    fleet.rooted(&["admin", "remove", "web-admin", "--yes"]).well();
    fleet.rooted(&change).fails(1, "invalid", &["was withdrawn"]);
    assert_eq!(init(&fleet, &["--role", "operator"]).well()["household"], false);
    assert!(!fs::exists(fleet.path("web/household")).unwrap());
}
