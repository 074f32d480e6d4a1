//! The `storage copy` commands and their refusals.

use std::fs;

use serde_json::json;

use super::{Sites, files};
use crate::support::{
    fleet::{put, run},
    host::reserve_port,
};

#[test]
#[ignore = "variation"]
fn unsuitable_locations_are_refused() {
    let sites = Sites::new();
    let fleet = &sites.fleet;
    let far = sites.far_location();
    let keys = format!("--access-key-file {} --secret-key-file {}", fleet.file("access"), fleet.file("secret"));
    let add = |address: String| sites.copy(&format!("add far --endpoint {address} {keys}"));
    let primary = &fleet.storage.said[0];
    add(format!("{primary}/bucket/fleet")).fails(1, "invalid", &["already uses"]);
    let alias = primary.replace("127.0.0.1", "localhost");
    add(format!("{alias}/bucket/fleet")).fails(1, "invalid", &["another address of \"main\""]);
    add(format!("{}/nuthatch", sites.far.said[0])).fails(1, "invalid", &["Nothing was added"]);
    fleet.add_storage("other", &["--prefix", "other"]).well();
    fleet.operator(&["storage", "remove", "other", "--yes"]).well();
    add(format!("{primary}/bucket/other")).fails(1, "invalid", &["another repository"]);
    put(&fleet.path("storage/objects/buckets/bucket/parent/nuthatch/nuthatch="), "a marker");
    add(format!("{primary}/bucket/parent")).fails(1, "invalid", &["parent/nuthatch already holds a repository"]);
    fleet.add_storage("parent", &["--prefix", "parent"]).fails(1, "invalid", &["already holds a repository"]);
    assert_eq!(files(&fleet.path("storage/objects/buckets/bucket/parent")).len(), 1);
    put(&fleet.path("storage/objects/buckets/bucket/unmarked/domain/pack="), "data");
    add(format!("{primary}/bucket/unmarked")).fails(1, "invalid", &["unknown repository"]);
    assert_eq!(files(&fleet.path("storage/objects/buckets/bucket/unmarked")).len(), 1);

    fs::create_dir(fleet.path("usb")).unwrap();
    sites.copy(&format!("add usb --dir {}", fleet.file("usb"))).fails(1, "invalid", &["no disk is mounted"]);
    assert_eq!(fs::read_dir(fleet.path("usb")).unwrap().count(), 0);
    sites.copy(&format!("add main --endpoint {far}")).fails(1, "invalid", &["primary"]);
    sites.copy(&format!("add far --adopt --endpoint {far}")).fails(1, "not_found", &["--adopt"]);
    sites.copy("run far").fails(1, "not_found", &["no copy"]);
    sites.copy("remove main --yes").fails(1, "invalid", &["primary"]);
    sites.copy("set main --delay 3d").fails(1, "invalid", &["--read-every"]);
    sites.copy("set main --bandwidth 1kB").fails(2, "usage", &["at least"]);
    fleet.add_storage("main", &["--refill"]).fails(1, "invalid", &["no copy"]);
    assert_eq!(sites.copy("list").well()["copies"], json!([]));
}

#[test]
fn a_move_keeps_every_snapshot() {
    let mut sites = Sites::new();
    sites.back_up(1);
    sites.copy(&format!("add far --endpoint {}", sites.far_location())).well();
    sites.copy("run far").well();
    sites.copy("set far --bandwidth 50MB --delay 30d").well();
    sites.fleet.add_storage("main", &["--adopt"]).well();
    sites.copy(&format!("add far --adopt --endpoint {}", sites.far_location())).well();
    let empty = sites.far_location().replacen("/nuthatch/copy ", "/nuthatch/moved ", 1);
    sites.copy(&format!("add far --adopt --endpoint {empty}")).well();
    let listed = sites.copy("list").well();
    assert_eq!(listed["copies"][0]["bandwidth"], 50_000_000, "new credentials keep the copy and its settings");
    let sheet = sites.fleet.operator(&["sheet"]).well();
    assert!(sheet["sheet"].as_str().unwrap().contains(&sites.far.said[0]), "{sheet}");

    // A change of the copy starts a round within a second, which must not take the next snapshot along.
    sites.copy("run far").well();
    let newest = sites.back_up(2);
    assert_eq!(sites.copy("promote far").well()["not_copied"][0]["snapshot"], newest);
    sites.copy("promote far --yes").well();
    sites.copy("run main").well();
    sites.fleet.storage.kill();
    sites.copy("promote main --yes").fails(1, "retry", &["Nothing was promoted"]);
    sites.copy("remove main --yes").well();
    sites.assert_restores(2, "");
    sites.back_up(3);
    sites.assert_restores(3, "");
}

#[test]
fn a_disk_is_updated_while_it_is_mounted_and_restores_with_the_kit() {
    let sites = Sites::new();
    let fleet = &sites.fleet;
    let usb = sites.fleet.file("usb");
    sites.back_up(1);
    fs::create_dir(&usb).unwrap();
    let add =
        |name: &str| sites.copy(&format!("add {name} --dir {usb} --any-dir --no-service --port {}", reserve_port()));
    add("usb").well();
    add("twice").fails(1, "invalid", &["already in use as \"usb\""]);
    assert_eq!(run(&mut fleet.client_command("a", &["key", "export", "--output", &fleet.file("kit")])).code, 0);
    assert!(fs::read_to_string(fleet.path("kit")).unwrap().contains("the disk with the copy \"usb\""));
    let by_kit = format!("--kit-file {} --from-storage {usb}", fleet.file("kit"));
    sites.assert_restores(1, &by_kit);

    fs::rename(&usb, fleet.path("drawer")).unwrap();
    sites.back_up(2);
    sites.copy("run usb").fails(1, "not_found", &["not mounted"]);
    fs::rename(fleet.path("drawer"), &usb).unwrap();
    assert_eq!(sites.copy("run usb --prune").well()["check"]["snapshots"], 2);

    // Unlike a remote, a directory may be empty when the copy moves there.
    fs::create_dir(fleet.path("empty")).unwrap();
    sites.copy(&format!("add usb --adopt --dir {} --any-dir --no-service", fleet.file("empty"))).well();
    sites.copy("remove usb --yes").well();
    sites.assert_restores(2, &by_kit);
}
