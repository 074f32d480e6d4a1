//! Tests of the button that locks a stolen or infected machine out.

use crate::{
    emergencies::{recovery_key::set_recovery_key, recovery_tokens::replace},
    support::{
        fleet::{Fleet, put},
        host::split_line,
        trees::put_small_files,
        waits::poll_slowly,
    },
    web::{
        every_button::html::text_of,
        household::init_household,
        service::{PASSWORD, Service, password_file},
        unlock::{UNLOCK, init_admin, unlock, with_unlocking},
    },
};

const BUTTON: &str = "at=&certificate=1";

#[test]
#[ignore = "variation"]
fn one_button_locks_a_machine_out_and_its_line_brings_back_the_good_state() {
    let fleet = Fleet::ready().with_source(&["schedule=manual", "keep_last=1"]);
    let family_words = set_recovery_key(&fleet);
    let token = fleet.token(&["--uses", "3"]);
    fleet.enroll("desk", &token).well();
    fleet.typing("private", &["enroll", "--name", "private", "--no-escrow"], &token).well();
    put_small_files(&fleet.path("source/photos"), 1);
    // An empty source would count as a missing disk, which is no alarm.
    put(&fleet.path("source/note"), "stays");
    fleet.client("desk", &["backup"]).well();
    std::fs::rename(fleet.path("source/photos"), fleet.path("photos")).unwrap();
    fleet.client("desk", &["backup"]).well();
    std::fs::rename(fleet.path("photos"), fleet.path("source/photos")).unwrap();

    init_household(&fleet).well();
    let service = Service::start(&fleet);
    let session = &service.log_in(PASSWORD);
    for request in ["GET /fleet/desk/lockout", "POST /fleet/desk/lockout"] {
        service.send(request, session, BUTTON).is(403, &["class=\"card card-body unlock\""]);
    }
    let unlocking = service.send("POST /unlock", session, &format!("passphrase={PASSWORD}")).is(303, &[]);
    let unlocked = &with_unlocking(session, &unlocking);

    service.send("GET /fleet/desk/lockout", unlocked, "").is(200, &["hold its 2 snapshots", "revoke the token"]);
    poll_slowly(|| service.send("GET /fleet/desk", session, ""), |page| page.body.contains("id=\"attacked\""));
    for (time, status, reason) in [("soon", 400, "write a date"), ("3d", 404, "Its oldest is from")] {
        let page = service.send(&format!("GET /fleet/desk/lockout?at={time}"), unlocked, "").is(status, &[reason]);
        assert!(!page.body.contains("id=\"lockout\""), "{page:?}");
    }
    fleet.client("desk", &["snapshot", "list"]).well();
    let page = service.send("GET /fleet/desk/restore", unlocked, "").is(200, &["a hold keeps the earlier ones"]);
    let command = text_of(page.between("class=\"command\"><code>", "</code>"));
    let restore = command.trim_start_matches("nuthatch ").replace("restored", &fleet.file("by-command"));
    fleet.client("desk", &split_line(&restore)).well();
    fleet.assert_restored("source", "by-command");
    service.send("POST /fleet/desk/holds", unlocked, "through=0").is(409, &["Nothing was released"]);
    let snapshots = service.send("GET /fleet/desk/snapshots", unlocked, "").is(200, &[">Held<"]);
    let newest = snapshots.between("/restore?snapshot=", "\"");
    let warnings = ["This snapshot is from after that loss", "restore nothing on it"];
    service.send(&format!("GET /fleet/desk/restore?snapshot={newest}"), unlocked, "").is(200, &warnings);

    service.send("POST /fleet/desk/lockout", unlocked, BUTTON).is(303, &[]);
    let page =
        service.send("GET /fleet/desk", unlocked, "").is(200, &["A hold keeps its 2 snapshots", "paste this line"]);
    put(&fleet.path("token"), page.between("id=\"new-token\">", "<"));
    let page = page.is(200, &[">Locked out<", "on a clean machine", "Replace it"]);
    assert!(!page.body.contains("nuthatch restore"), "{page:?}");
    assert_eq!(fleet.client("desk", &["snapshot", "list"]).json()["code"], "denied");
    replace(&fleet, "spare", "token", &family_words, &["--to", &fleet.file("back"), "--at", "last-good"]).well();
    fleet.assert_restored("source", "back");

    service.send("POST /fleet/desk/lockout", unlocked, BUTTON).is(400, &["has got new keys"]);
    fleet.client("spare", &["backup"]).well();

    assert_eq!(fleet.operator(&["client", "show", "desk"]).well()["protected"], true);

    fleet.client("private", &["backup"]).well();
    for request in ["GET /fleet/private/recovery", "GET /fleet/private/lockout"] {
        service.send(request, unlocked, "").is(200, &["While the machine still exists", "nuthatch key export"]);
    }
    assert!(!service.send("GET /fleet/desk/recovery", unlocked, "").body.contains("key export"));
    service.send("POST /fleet/private/lockout", unlocked, BUTTON).is(303, &[]);
    let page = service.send("GET /fleet/private", unlocked, "").is(200, &["recover --orchestrator", "--new-kit"]);
    assert!(!page.body.contains("new-token"), "{page:?}");

    service.send("GET /fleet", unlocked, "").is(200, &["1 is locked out", "Replace<span", ">none<"]);
    let private = fleet.operator(&["client", "show", "private"]).well();
    assert_eq!((private["health"].as_str(), private["protected"].as_bool()), (Some("locked_out"), Some(false)));
    assert!(fleet.operator(&["status"]).well().to_string().contains("private: The machine is locked out"));
    fleet.client("private", &["key", "export"]).well();
}

#[test]
#[ignore = "variation"]
fn another_service_locks_a_machine_out_and_creates_no_recovery_token() {
    let fleet = Fleet::ready();
    set_recovery_key(&fleet);
    fleet.enroll("desk", &fleet.token(&[])).well();
    init_admin(&fleet, UNLOCK, &["--password-file", &password_file(&fleet, PASSWORD)]).well();
    let service = Service::start(&fleet);
    let unlocked = &unlock(&service, &service.log_in(PASSWORD));

    service.send("POST /fleet/desk/lockout", unlocked, BUTTON).is(303, &[]);
    let page = service.send("GET /fleet/desk", unlocked, "").is(200, &["Revoked the keys", "token create --recover"]);
    assert!(!page.body.contains("new-token"), "{page:?}");
    assert!(!fleet.operator(&["token", "list"]).well().to_string().contains("recover-desk"));
}
