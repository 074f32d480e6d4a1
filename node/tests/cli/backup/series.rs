//! Each kind of backup joins the series that its user means, also on a machine that has lost its state.

use std::fs;

use crate::{
    safety::retention::admin,
    support::{
        fleet::{Fleet, put},
        host::split_line,
    },
};

/// Makes the backups, and returns a letter for the series of each snapshot so far. `@` stands for the source.
fn back_up(fleet: &Fleet, backups: &[&str]) -> String {
    for options in backups {
        let line = format!("backup {}", options.replace('@', &fleet.file("source")));
        fleet.client("a", &split_line(&line)).well();
    }
    let review = admin(fleet, "snapshot retention a").well();
    let mut snapshots = review["snapshots"].as_array().unwrap().clone();
    snapshots.sort_by_key(|snapshot| snapshot["taken_ms"].as_u64());
    let mut series = Vec::new();
    let mut letters = String::new();
    for snapshot in snapshots {
        if !series.contains(&snapshot["lineage"]) {
            series.push(snapshot["lineage"].clone());
        }
        letters.push(char::from(b'A' + series.iter().position(|id| *id == snapshot["lineage"]).unwrap() as u8));
    }
    letters
}

fn fleet() -> Fleet {
    let fleet = Fleet::ready();
    for file in ["home/ada/note", "home/ada/videos/film", "home/bob/note", "srv/page"] {
        put(&fleet.path(&format!("source/{file}")), file);
    }
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet
}

#[test]
#[ignore = "variation"]
fn exclusions_and_alternating_tags_get_series_of_their_own() {
    let fleet = fleet();
    fleet.set("cluster", &[&format!("sources={}", fleet.file("source"))]);
    let light = ["", "@ --exclude videos", "--set exclude+=videos", "--set nice=5 --tag before-upgrade", "@"];
    assert_eq!(back_up(&fleet, &light), "ABBAA");

    let dump = |tags: &str| format!("{tags} --stdin --allow-empty");
    assert_eq!(back_up(&fleet, &[&dump("--tag shop --tag build-1"), &dump("--tag wiki --tag build-2")]), "ABBAACD");
    fs::remove_file(fleet.path("a/series")).unwrap();
    let again = [&dump("--tag shop --tag build-3"), "--set exclude+=videos", ""];
    assert_eq!(back_up(&fleet, &again), "ABBAACDCBA");

    // A date in the name begins a series with each run, which is worth a warning from the second one on.
    let warns = |source: &[&str], step: &str| {
        let notes = fleet.client("a", &[&["backup"], source].concat()).well()["notes"].to_string();
        notes.contains("only in a date") && notes.contains(step)
    };
    for (name, is_repeated) in [("db-2020-01-01.sql", false), ("db-2020-01-02.sql", true)] {
        let stream = ["--stdin", "--allow-empty", "--stdin-filename", name];
        assert_eq!(warns(&stream, "the same --stdin-filename"), is_repeated, "{name}");
        put(&fleet.path(name), name);
        assert_eq!(warns(&[fleet.file(name).as_str()], "a directory above it"), is_repeated, "{name}");
    }
}

#[test]
fn added_folder_continues_the_series_and_removed_one_keeps_its_snapshots() {
    let fleet = fleet();
    let with_sources = |sources: &[&str], more: &[&str]| {
        let changes: Vec<String> =
            sources.iter().map(|name| format!("sources={}/{name}", fleet.file("source"))).collect();
        let changes: Vec<&str> = changes.iter().map(String::as_str).chain(more.iter().copied()).collect();
        fleet.set("cluster", &changes);
        back_up(&fleet, &[""])
    };
    assert_eq!(with_sources(&["home/ada"], &["keep_last=1"]), "A");
    assert_eq!(with_sources(&["home/ada", "srv"], &[]), "AA");
    fs::remove_file(fleet.path("a/series")).unwrap();
    assert_eq!(with_sources(&["home", "srv"], &[]), "AAA");
    assert!(!admin(&fleet, "client show a").well().to_string().contains("release-holds"));

    // These are the sources that the series began with.
    assert_eq!(with_sources(&["home/ada"], &[]), "AAAB");
    assert_eq!(with_sources(&["home"], &["exclude+=ada"]), "AAABC");
    let review = admin(&fleet, "snapshot retention a").well();
    assert!(
        review["snapshots"].as_array().unwrap()[2..].iter().all(|snapshot| snapshot["state"] == "keep"),
        "{review}"
    );
}
