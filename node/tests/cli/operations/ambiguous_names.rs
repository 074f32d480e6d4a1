//! A name means one domain, storage or client, or it is refused as ambiguous.

use serde_json::{Value, json};

use crate::{
    operations::cluster::Cluster,
    support::fleet::{Fleet, put},
};

/// Returns the values under `key` of the listed items that have this name.
fn called(listed: &Value, name: &str, key: &str) -> Vec<String> {
    let items = listed.as_array().unwrap().iter().filter(|item| item["name"] == name);
    items.map(|item| item[key].as_str().unwrap().to_owned()).collect()
}

#[test]
#[ignore = "variation"]
fn of_two_admins_who_choose_one_name_at_once_one_is_refused() {
    let cluster = Cluster::of_three();
    let fleet = &cluster.fleet;
    let listed = fleet.operator(&["admin", "list"]).well();
    let root = listed["root"].as_str().unwrap();
    let address = &cluster.node("two").said[0];
    let made = fleet.admin("bob", &["admin", "create", "bob", "--root", root, "--orchestrator", address]).well();
    fleet.rooted(&["admin", "add", "bob", made["key"].as_str().unwrap()]).well();
    let names = ["first", "second", "third"];
    for name in names {
        let mut done = std::thread::scope(|scope| {
            let create = |home| scope.spawn(move || fleet.admin(home, &["domain", "create", name]));
            ["home", "bob"].map(create).map(|thread| thread.join().unwrap())
        });
        done.sort_by_key(|done| done.code);
        done[0].well();
        done[1].fails(1, "invalid", &[name, "already"]);
    }
    let listed = fleet.operator(&["domain", "list"]).well();
    assert_eq!(names.map(|name| called(&listed["domains"], name, "domain").len()), [1; 3]);
}

#[test]
#[ignore = "needs many seconds of processor time"]
fn a_name_that_was_given_on_both_sides_of_a_partition_needs_an_id() {
    let mut cluster = Cluster::of_three();
    cluster.fleet.enroll("c", &cluster.fleet.token(&[])).well();
    put(&cluster.fleet.path("source/file"), "content\n");
    cluster.fleet.back_up("c").well();
    let create = |fleet: &Fleet, prefix: &str| {
        fleet.add_storage("twice", &["--prefix", prefix]).well();
        fleet.operator(&["domain", "create", "twice", "--storage", "main"]).well();
    };
    for name in ["two", "three"] {
        cluster.stop(name);
    }
    create(&cluster.fleet, "left");
    cluster.stop("one");
    for name in ["two", "three"] {
        cluster.again(name);
    }
    cluster.wait_status(|status| status["problems"] == json!([]));
    create(&cluster.fleet, "right");
    cluster.fleet.operator(&["policy", "set", "cluster", "storage=twice"]).well();
    cluster.again("one");
    let status = cluster.wait_status(|status| {
        let warnings = status["warnings"].as_array().unwrap();
        warnings.len() == 2 && warnings.iter().all(|it| it.as_str().unwrap().contains("are called \"twice\""))
    });
    assert_eq!(status["problems"], json!([]));

    let fleet = &cluster.fleet;
    let domains = called(&fleet.operator(&["domain", "list"]).well()["domains"], "twice", "domain");
    let storages = called(&fleet.operator(&["storage", "list"]).well()["storages"], "twice", "repository");
    let domain_ids = [&domains[0][..12], &domains[1][..12]];
    let storage_ids = [&storages[0][..12], &storages[1][..12]];
    fleet.operator(&["token", "create", "--domain", "twice"]).fails(1, "invalid", &domain_ids);
    fleet.operator(&["policy", "set", "domain:twice", "transfers=2"]).fails(1, "invalid", &domain_ids);
    fleet.operator(&["domain", "create", "new", "--storage", "twice"]).fails(1, "invalid", &storage_ids);
    fleet.operator(&["policy", "set", "client:c", "storage=twice"]).fails(1, "invalid", &storage_ids);
    fleet.add_storage("twice", &["--adopt", "--prefix", "left"]).fails(1, "invalid", &storage_ids);
    // A policy that has become ambiguous stops nothing.
    fleet.back_up("c").well();
    fleet.client("c", &["restore", "latest", &fleet.file("target")]).well();

    let token = fleet.operator(&["token", "create", "--domain", domain_ids[1]]).well();
    assert_eq!(fleet.enroll("d", token["token"].as_str().unwrap()).well()["domain"], domains[1]);
    fleet.operator(&["domain", "create", "new", "--storage", storage_ids[1]]).well();
    fleet.operator(&["policy", "set", "cluster", &format!("storage={}", storages[1])]).well();
    fleet.back_up("c").well();
    let listed = fleet.operator(&["storage", "list"]).well();
    let prefix = &called(&listed["storages"], "twice", "prefix")[1];
    let renewed = fleet.add_storage(storage_ids[1], &["--adopt", "--prefix", prefix]).well();
    assert_eq!((&renewed["name"], &renewed["repository"]), (&json!("twice"), &json!(storages[1])));
}

#[test]
fn a_second_client_with_one_name_is_warned_and_can_be_renamed() {
    let fleet = Fleet::ready();
    let token = fleet.token(&["--uses", "4"]);
    let enroll = |directory: &str, name: &str| fleet.typing(directory, &["enroll", "--name", name], &token).well();
    let is_warned = |joined: Value| joined["notes"].to_string().contains("client rename");
    assert!(!is_warned(enroll("a", "web")));
    let second = enroll("b", "web");
    let id = &second["client"].as_str().unwrap()[..8];
    assert!(second["notes"].to_string().contains(&format!("client rename {id}")), "{second}");
    assert!(second["notes"].to_string().contains("nuthatch recover --help"), "{second}");

    let rename = |client: &str, name: &str| fleet.operator(&["client", "rename", client, name]);
    rename("web", "db").fails(1, "invalid", &["2 clients", id]);
    rename(id, "web").fails(1, "invalid", &["already"]);
    rename(id, "").fails(1, "invalid", &["1 to"]);
    let renamed = rename(id, "db").well();
    assert!(renamed["old_name"] == "web" && !renamed["notes"].to_string().contains("old name"), "{renamed}");
    assert_eq!(fleet.operator(&["client", "show", "db"]).well()["client"], second["client"]);
    put(&fleet.path("source/file"), "content\n");
    fleet.back_up("b").well();

    // The new name is in use, and the old one is free once nobody has it.
    assert!(is_warned(enroll("c", "db")));
    rename("web", "mail").well();
    assert!(!is_warned(enroll("d", "web")));
}
