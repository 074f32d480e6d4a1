//! Tests of a bare `diff`, of the restore of one named file, and of download limits, on a machine with two jobs.

use std::fs;

use serde_json::Value;

use crate::support::{
    fleet::{Fleet, put, run},
    trees::{SMALL_BYTES, put_small_files},
};

#[test]
#[ignore = "variation"]
fn everyday_questions_are_answered_for_each_job() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.set("cluster", &["--job", "photos", &format!("sources={}", fleet.file("photos"))]);
    fleet.enroll("a", &fleet.token(&[])).well();
    put_small_files(&fleet.path("source/old"), 1);
    put(&fleet.path("photos/cat"), "stored");
    back_up_both(&fleet);
    fs::rename(fleet.path("source/old"), fleet.path("source/new")).unwrap();
    fs::remove_file(fleet.path("source/new/f3")).unwrap();
    put(&fleet.path("photos/dog"), "barks");
    back_up_both(&fleet);

    bare_diff_shows_a_move_and_the_deletion_in_it(&fleet);
    file_modified_in_a_moved_directory_has_its_sizes(&fleet);
    file_is_compared_by_content(&fleet);
    downloads_obey_the_option_and_the_policy(&fleet);
}

fn back_up_both(fleet: &Fleet) {
    for job in ["main", "photos"] {
        fleet.client("a", &["backup", "--job", job]).well();
    }
}

fn bare_diff_shows_a_move_and_the_deletion_in_it(fleet: &Fleet) {
    let text = |args: &[&str]| run(&mut fleet.client_command("a", args)).stdout.replace(&fleet.file("source/"), "");
    let changes = text(&["diff", "--job", "main"]);
    assert!(changes.starts_with("R old/ -> new/\n- old/f3 "), "{changes}");
    assert!(changes.contains("0 added, 1 removed, 1 moved"), "{changes}");
    assert!(["R old/ -> new/", "photos/dog"].iter().all(|line| text(&["diff"]).contains(line)));
    assert!(text(&["diff", "--job", "photos"]).contains("photos/dog"));
    assert!(!text(&["snapshot", "show", "latest"]).contains("EXCLUDES"));

    let json = fleet.client("a", &["diff", "--job", "main"]);
    assert!(json.well()["added"] == 4 && json.well()["removed"] == 5, "{json:?}");
    let lines: Vec<Value> = json.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let entry = |name: &str| lines.iter().find(|line| line["path"] == fleet.file(name)).unwrap();
    assert_eq!(entry("source/new/f0")["moved_from"], fleet.file("source/old/f0"));
    assert_eq!(entry("source/old/f0")["moved_to"], fleet.file("source/new/f0"));
    assert!(entry("source/old/f3")["moved_to"].is_null());
}

fn file_modified_in_a_moved_directory_has_its_sizes(fleet: &Fleet) {
    put(&fleet.path("source/new/note"), "draft");
    fleet.client("a", &["backup", "--job", "main"]).well();
    fs::rename(fleet.path("source/new"), fleet.path("source/newer")).unwrap();
    put(&fleet.path("source/newer/note"), "final text");
    fleet.client("a", &["backup", "--job", "main"]).well();
    let changes = run(&mut fleet.client_command("a", &["diff"])).stdout.replace(&fleet.file("source/"), "");
    assert!(changes.contains("M newer/note  (+10 B, -5 B)\n"), "{changes}");
}

fn file_is_compared_by_content(fleet: &Fleet) {
    let folder = fleet.file("photos");
    let cat = fleet.file("photos/cat");
    let after_restore = |args: &[&str]| {
        let modified = fs::metadata(&cat).unwrap().modified().unwrap();
        fs::write(&cat, "rotten").unwrap();
        fs::File::options().write(true).open(&cat).unwrap().set_modified(modified).unwrap();
        fleet.client("a", &[&["restore", "--overwrite", "if-changed"], args].concat()).well();
        fs::read_to_string(&cat).unwrap()
    };
    assert_eq!(after_restore(&[&format!("latest:{folder}"), &folder]), "stored");
    assert_eq!(after_restore(&[&format!("latest:{cat}"), &cat]), "stored");
    assert_eq!(after_restore(&[&format!("latest:{folder}"), &folder, "--path", "cat", "--path", "dog"]), "stored");
}

/// A slow machine only takes longer, so these lower bounds always hold.
fn downloads_obey_the_option_and_the_policy(fleet: &Fleet) {
    let seconds_min = SMALL_BYTES as f64 / 2.0 / 100_000.0;
    for command in [&["restore", "latest", &fleet.file("limited")][..], &["verify", "latest", "--read-data"]] {
        let done = fleet.client("a", &[command, &["--limit-download", "100kB"]].concat()).well();
        assert!(done["seconds"].as_f64().unwrap() > seconds_min, "{done}");
    }
    fleet.client("a", &["verify", "--limit-download", "1kB"]).fails(2, "usage", &["100kB"]);

    fleet.set("cluster", &["download_bandwidth=100kB"]);
    let _agent = fleet.start_agent("a");
    let started = std::time::Instant::now();
    fleet.operator(&["order", "verify", "client:a", "--read", "100%", "--wait", "2m"]).well();
    assert!(started.elapsed().as_secs_f64() > seconds_min);
}
