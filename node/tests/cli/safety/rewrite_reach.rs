//! A rewrite finds a file wherever it is: by pattern, under other names, in forgotten snapshots and on a container's host.

use std::fs;

use serde_json::{Value, json};

use crate::{
    safety::retention::admin,
    support::{
        fleet::{Done, Fleet, put, run},
        host::split_line,
    },
};

/// Runs a command of a client in a container, whose host is the directory `host`.
fn contained(fleet: &Fleet, line: &str) -> Done {
    let mut command = fleet.client_command("a", &split_line(line));
    run(command.arg("--json").env("NUTHATCH_HOST_ROOT", fleet.path("host")))
}

fn forget(fleet: &Fleet, id: &Value, flags: &str) {
    admin(fleet, &format!("snapshot forget --client a {} {flags}", id.as_str().unwrap())).well();
}

#[test]
#[ignore = "variation"]
fn rewrite_reports_every_place_of_a_file_until_it_is_purged() {
    let fleet = &Fleet::ready();
    admin(fleet, "policy set cluster schedule=manual sources=/host-data").well();
    fleet.enroll("a", &fleet.token(&[])).well();
    let on_host = |name: &str| fleet.path(&format!("host/host-data/{name}"));
    let back_up = || contained(fleet, "backup").well()["snapshot"].clone();
    let rewrite = |words: &str| contained(fleet, &format!("snapshot rewrite {words}"));

    put(&on_host("diary"), "stays");
    put(&on_host("export.csv"), "the secret");
    let renamed = back_up();
    fs::rename(on_host("export.csv"), on_host("salaries.csv")).unwrap();
    let forgotten = back_up();
    put(&on_host("images/disk.iso"), "large");
    let original = back_up();
    forget(fleet, &renamed, "--yes");
    forget(fleet, &forgotten, "--yes");

    let first_erasure = "--remove /host-data/salaries.csv --yes";
    rewrite(first_erasure).fails(1, "invalid", &["/host-data/salaries.csv still exists"]);
    fs::remove_file(on_host("salaries.csv")).unwrap();
    let first = rewrite(first_erasure).well();
    let replacement = &first["snapshots"][0]["replacement"];
    let bare = |id: &Value| json!({ "id": id, "replacement": null });
    assert_eq!(first["other_names"], json!(["/host-data/export.csv"]));
    assert_eq!(first["unlisted"], json!([bare(&forgotten)]));
    let only_forgotten = rewrite("--remove /host-data/export.csv").well();
    assert_eq!(only_forgotten["unlisted"], json!([bare(&renamed)]));

    forget(fleet, &original, "--yes");
    let first_unlisted = json!([{ "id": original, "replacement": replacement }, bare(&forgotten)]);
    let repeated = rewrite(first_erasure).well();
    assert_eq!((&repeated["rewritten"], &repeated["unlisted"]), (&json!(0), &first_unlisted));

    // The only listed snapshot is a replacement by now.
    let second_erasure = "--remove-matching *.iso --yes";
    rewrite(second_erasure).fails(1, "invalid", &["/host-data/images/disk.iso still exists"]);
    fs::remove_file(on_host("images/disk.iso")).unwrap();
    rewrite("--remove-matching *.iso --remove-matching *.img --yes").fails(1, "not_found", &["*.img"]);
    let second = rewrite(second_erasure).well();
    assert_eq!((&second["snapshots"][0]["id"], &second["rewritten"]), (replacement, &json!(1)));
    assert_eq!(second["matched"], json!(["/host-data/images/disk.iso"]));
    assert_eq!(second["unlisted"], json!([bare(&original)]));
    forget(fleet, replacement, "--yes");
    assert_eq!(rewrite(first_erasure).well()["unlisted"], first_unlisted);

    admin(fleet, "snapshot forget --client a --forgotten --now --yes").well();
    admin(fleet, "storage prune main --max-unused 0 --now").well();
    let purged = rewrite(first_erasure).well();
    assert_eq!((&purged["unlisted"], &purged["other_names"]), (&json!([]), &json!([])));
    fleet.client("a", &["restore", "latest:/host-data", &fleet.file("back")]).well();
    assert_eq!(fs::read_to_string(fleet.path("back/diary")).unwrap(), "stays");
    assert!(!fleet.path("back/salaries.csv").exists() && !fleet.path("back/images/disk.iso").exists());
}
