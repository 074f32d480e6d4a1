//! Tests of finding, showing, forgetting and recovering the snapshots of a machine that has jobs.

use std::fs;

use serde_json::{Value, json};

use crate::{
    emergencies::{
        lost_machine::recover,
        recovery_kits::{by_kit, keep},
    },
    support::{
        fleet::{Done, Fleet, put, run},
        trees::restored_path,
    },
    web::fleet_page::Web,
};

/// Runs `backup --job`, and returns the snapshot's id.
fn back_up(fleet: &Fleet, job: &str) -> String {
    fleet.client("a", &["backup", "--job", job]).well()["snapshot"].as_str().unwrap().into()
}

/// The same for a stream.
fn dump(fleet: &Fleet, job: &str, text: &str) -> String {
    fleet.typing("a", &["backup", "--job", job, "--stdin"], text).well()["snapshot"].as_str().unwrap().into()
}

/// The client `a` with a snapshot of each job, and their ids in the order main, old, usb, wiki, shop.
///
/// `old` has a folder that `main` has too and one of its own, and is no longer in the policy. The last two are streams.
fn machine_with_jobs() -> (Fleet, [String; 5]) {
    let fleet = Fleet::ready().with_source(&[]);
    let [usb, attic, letters] = ["usb", "attic", "source/letters"].map(|folder| {
        put(&fleet.path(folder).join("file"), folder);
        fleet.file(folder)
    });
    fleet.set("cluster", &["--job", "usb", &format!("sources={usb}"), &format!("wait_for={usb}")]);
    fleet.set("cluster", &["--job", "old", &format!("sources={attic}"), &format!("sources+={letters}")]);
    for job in ["wiki", "shop"] {
        fleet.set("cluster", &["--job", job, "schedule=manual", "overdue=1d"]);
    }
    fleet.enroll("a", &fleet.token(&[])).well();

    let [main, old, usb] = ["main", "old", "usb"].map(|job| back_up(&fleet, job));
    let ids = [main, old, usb, dump(&fleet, "wiki", "pages"), dump(&fleet, "shop", "orders")];
    fleet.set("cluster", &["--job", "old", "--clear"]);
    (fleet, ids)
}

fn values(items: &Value, key: &str) -> Value {
    items.as_array().unwrap().iter().map(|item| item[key].clone()).collect()
}

fn listed_jobs(fleet: &Fleet, client: &str, more: &[&str]) -> Value {
    values(&fleet.client(client, &[&["snapshots"], more].concat()).well()["snapshots"], "job")
}

#[test]
fn snapshots_are_chosen_recovered_and_forgotten_by_job() {
    let (fleet, ids) = machine_with_jobs();
    let kit = keep(&fleet, "a", "kit");
    snapshots_are_chosen_and_listed_by_job(&fleet, &ids);
    recovery_restores_or_names_the_newest_of_each_job(&fleet, &ids, &kit);
    snapshots_are_forgotten_by_job(&fleet, &ids);
}

fn snapshots_are_chosen_and_listed_by_job(fleet: &Fleet, [main, old, usb, wiki, _]: &[String; 5]) {
    let out = fleet.file("out");
    let chosen = |done: Done| (done.well()["snapshot"].clone(), done.well()["cautions"].clone());
    let planned =
        |more: &[&str]| chosen(fleet.client("a", &[&["restore", "latest", &out, "--dry-run"], more].concat()));
    assert_eq!(planned(&[]), (json!(main), json!([])));
    assert_eq!(planned(&["--path", &fleet.file("source/note")]), (json!(main), json!([])));

    // `main` has only a part of this folder. The removed job `old` has newer letters, too.
    let folder = format!("latest:{}", fleet.file(""));
    let restore = ["restore", &folder, &fleet.file("parts"), "--overwrite", "if-changed", "--delete", "--yes"];
    let layers = fleet.client("a", &restore).well()["layers"].to_string();
    assert!(layers.contains(usb) && layers.contains(old), "{layers}");
    let read = |name: &str| fs::read_to_string(fleet.path("parts").join(name)).ok();
    assert_eq!(["usb/file", "attic/file"].map(read), [Some("usb".into()), Some("attic".into())]);

    // No job backs up the later work in the folder of a removed job, so a restore neither reverts nor deletes it.
    for name in ["usb/file", "usb/new", "attic/file", "attic/new"] {
        put(&fleet.path("parts").join(name), "later");
    }
    fleet.client("a", &restore).well();
    assert_eq!(["usb/file", "usb/new"].map(read), [Some("usb".into()), None]);
    assert_eq!(["attic/file", "attic/new"].map(read), [Some("later".into()), Some("later".into())]);
    fleet.client("a", &["restore", &folder, &out, "--job", "main", "--dry-run"]).well();

    assert_eq!(chosen(by_kit(fleet, &["restore", "latest", &out, "--job", "wiki"])), (json!(wiki), json!([])));
    assert_eq!(fs::read_to_string(fleet.path("out/stdin")).unwrap(), "pages");
    by_kit(fleet, &["find", "x", "--job", "wikki"]).fails(1, "not_found", &["wikki", "main, old, shop, usb, wiki"]);

    assert_eq!(listed_jobs(fleet, "a", &[]), json!(["main", "old", "usb", "wiki", "shop"]));
    assert_eq!(listed_jobs(fleet, "a", &["--job", "main"]), json!(["main"]));
    let table = run(&mut fleet.client_command("a", &["snapshots"])).stdout;
    assert!(table.contains("JOB") && !table.contains("TAGS"), "{table}");

    // Only the policy gives the admin names.
    let reviewed = fleet.operator(&["snapshot", "retention", "a"]).well();
    assert_eq!(values(&reviewed["snapshots"], "job"), json!(["main", null, "usb", "wiki", "shop"]));
    let shown = fleet.operator(&["client", "show", "a"]).well();
    assert_eq!(values(&shown["jobs"], "name"), json!(["main", "shop", "usb", "wiki"]));
    let page = Web::start(fleet, "home").get(&format!("/fleet/{}", shown["client"].as_str().unwrap()));
    page.is(200, &["<h2>Job usb</h2>", "<h2>Job wiki</h2>"]);
}

fn recovery_restores_or_names_the_newest_of_each_job(fleet: &Fleet, [_, old, usb, wiki, _]: &[String; 5], kit: &str) {
    let recover_to = |target: &str, more: &[&str]| {
        recover(fleet, "new", kit, &[&["--to", &fleet.file(target), "--yes"], more].concat())
    };
    let has = |target: &str, path: &str| restored_path(&fleet.path(path), &fleet.path(target)).exists();

    recover_to("back", &["--with-job", "ubs"]).fails(1, "not_found", &["ubs", "usb"]);
    fleet.client("a", &["snapshots"]).well();

    let done = recover_to("back", &[]).well();
    assert_eq!(values(&done["planned"], "job"), json!(["shop", "main"]));
    assert_eq!(values(&done["cautions"], "kind"), json!(["job_left_out", "job_left_out", "same_stream"]));
    assert_eq!(values(&done["cautions"], "alternative"), json!([usb, old, wiki]));
    assert_eq!(fs::read_to_string(fleet.path("back/stdin")).unwrap(), "orders");
    fleet.assert_restored("source", "back");
    assert!(!has("back", "usb") && !has("back", "attic"));

    // The advice adds a job to the finished recovery, and leaves the other files alone.
    fs::write(fleet.path("back/stdin"), "edited").unwrap();
    assert_eq!(values(&recover_to("back", &["--with-job", "usb"]).well()["planned"], "job"), json!(["usb"]));
    assert!(has("back", "usb/file") && !has("back", "attic"));
    assert_eq!(fs::read_to_string(fleet.path("back/stdin")).unwrap(), "edited");

    let done = recover_to("all", &["--with-job", "usb", "--with-job", "old"]).well();
    assert_eq!(values(&done["cautions"], "kind"), json!(["same_stream"]));
    assert!(has("all", "usb/file") && has("all", "attic/file"));
}

fn snapshots_are_forgotten_by_job(fleet: &Fleet, [main, old, ..]: &[String; 5]) {
    let forget = |more: &[&str]| fleet.operator(&[&["snapshot", "forget", "--client", "a", "--yes"], more].concat());
    forget(&["--job", "older"]).fails(1, "not_found", &["older", "shop, usb, wiki", "no longer in the policy"]);
    forget(&["--job", "old", main]).fails(1, "invalid", &["does not belong"]);
    assert_eq!(fleet.operator(&["snapshot", "forget", "--all-clients", "--job", "old", "--yes"]).code, 2);
    assert_eq!(values(&forget(&["--job", "old"]).well()["snapshots"], "id"), json!([old]));
    assert_eq!(listed_jobs(fleet, "new", &["--forgotten", "--job", "old"]), json!(["old"]));
    assert_eq!(listed_jobs(fleet, "new", &[]), json!(["main", "usb", "wiki", "shop"]));
}
