//! The commands that say what makes a backup large.

use std::fs;

use serde_json::{Value, json};

use crate::support::{
    fleet::{Fleet, put, run},
    trees::noise,
};

#[test]
fn ls_diff_and_show_lead_to_the_exclusion_that_shrinks_a_backup() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.enroll("c", &fleet.token(&[])).well();
    let source = fleet.file("source");
    fleet.back_up("c").well();
    assert_eq!(fleet.client("c", &["snapshot", "show", "latest"]).well()["added"], Value::Null);
    put(&fleet.path("source/a/small"), "small");
    put(&fleet.path("source/virtual machines/one/notes"), "notes");
    fs::write(fleet.path("source/virtual machines/one/disk"), noise("disk", 299_995)).unwrap();
    fleet.back_up("c").well();

    let listed = fleet.client("c", &["ls", "latest", &source, "--sort", "size"]);
    let entries = listed.stdout.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let sizes: Vec<Value> = entries.map(|it| json!([it["size"], it["total_size"], it["total_files"]])).collect();
    assert_eq!(sizes, [json!([null, 300_000, 2]), json!([1400, null, null]), json!([null, 5, 1])]);

    let text = |args: &[&str]| run(&mut fleet.client_command("c", args)).stdout;
    let size = node_host::human::bytes(300_000);
    assert!(text(&["ls", "latest", &source]).contains(&size));
    let changes = text(&["snapshot", "diff", "latest~1", "latest"]);
    assert!(changes.contains(&format!("+ {source}/virtual machines/  (+{size})\n")), "{changes}");

    let added = &fleet.client("c", &["snapshot", "show", "latest"]).well()["added"];
    assert_eq!((&added["bytes"], added["largest"].as_array().unwrap().len()), (&json!(300_005), 1));
    let pattern = added["largest"][0]["exclude"].as_str().unwrap();
    let shown = text(&["snapshot", "show", "latest"]);
    assert!(shown.contains(pattern) && shown.contains("'exclude+=PATTERN'"), "{shown}");

    // The pattern works in both places that the advice names.
    fleet.client("c", &["snapshot", "create", &source, "--exclude", pattern]).well();
    assert_eq!(fleet.stored("c"), ["a/small", "note"]);
    fleet.set("cluster", &[&format!("exclude+={pattern}")]);
    fleet.client("c", &["snapshot", "create"]).well();
    assert_eq!(fleet.stored("c"), ["a/small", "note"]);
}
