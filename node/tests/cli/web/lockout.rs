//! Tests of the button that locks a stolen or infected machine out.

use crate::{
    emergencies::{recovery_key::set_recovery_key, recovery_tokens::replace},
    support::{
        fleet::{Fleet, put},
        trees::put_small_files,
        waits::poll_slowly,
    },
    web::{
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

    service.send("GET /fleet/desk/lockout", unlocked, "").is(200, &["pin 1 good snapshot", "revoke the token"]);
    poll_slowly(|| service.send("GET /fleet/desk", session, ""), |page| page.body.contains("id=\"attacked\""));
    for (time, status, reason) in [("soon", 400, "write a date"), ("3d", 404, "Its oldest is from")] {
        let page = service.send(&format!("GET /fleet/desk/lockout?at={time}"), unlocked, "").is(status, &[reason]);
        assert!(!page.body.contains("id=\"lockout\""), "{page:?}");
    }
    fleet.client("desk", &["snapshot", "list"]).well();

    service.send("POST /fleet/desk/lockout", unlocked, BUTTON).is(303, &[]);
    let page = service.send("GET /fleet/desk", unlocked, "").is(200, &["Pinned 1 good snapshot", "paste this line"]);
    put(&fleet.path("token"), page.between("id=\"new-token\">", "<"));
    assert_eq!(fleet.client("desk", &["snapshot", "list"]).json()["code"], "denied");
    replace(&fleet, "spare", "token", &family_words, &["--to", &fleet.file("back"), "--at", "last-good"]).well();
    fleet.assert_restored("source", "back");

    service.send("POST /fleet/desk/lockout", unlocked, BUTTON).is(400, &["has got new keys"]);
    fleet.client("spare", &["backup"]).well();

    service.send("POST /fleet/private/lockout", unlocked, BUTTON).is(303, &[]);
    let page = service.send("GET /fleet/private", unlocked, "").is(200, &["recover --orchestrator", "--new-kit"]);
    assert!(!page.body.contains("new-token"), "{page:?}");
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
