//! Imports that lack something must not pass for complete, unless a rewrite has removed it.

use super::*;

const RESTIC: &str = r#"#!/bin/sh
cd "$(dirname "$0")" && cat "$2"
"#;

#[test]
#[ignore = "variation"]
fn incomplete_exports_are_refused_or_reported() {
    let fleet = enrolled();
    a_short_export_of_restic_fails_and_a_short_import_is_repaired(&fleet);
    an_erased_file_is_not_imported_again(&fleet);
    files_and_snapshots_that_kopia_lacks_are_reported(&fleet);
    a_labelled_archive_is_placed_under_its_sources_or_refused(&fleet);
}

fn a_short_export_of_restic_fails_and_a_short_import_is_repaired(fleet: &Fleet) {
    let summary = json!({ "total_files_processed": 2 });
    let list = json!([{ "id": "cccc", "time": "2020-02-01T12:00:00Z", "paths": ["/d"], "summary": summary }]);
    put(&fleet.path("restic/snapshots"), &list.to_string());
    put(&fleet.path("restic/list"), "");
    let script = install(fleet, "restic/restic", RESTIC);
    let again = || fleet.client("c", &["import", "restic", "--program", &script]);
    let import = |listed: usize, exported: usize| {
        put(&fleet.path("restic/ls"), &"{\"type\":\"file\"}\n".repeat(listed));
        let files = ["d/a", "d/b"].map(|name| (name, b'0', 0o600, &b"data"[..]));
        fs::write(fleet.path("restic/dump"), archive(&files[..exported])).unwrap();
        again()
    };
    let short = import(2, 1);
    assert!(short.code == 1 && short.stdout.contains("1 of 2 entries") && snapshots(fleet).is_empty(), "{short:?}");

    // A listing that is short too leaves the import that 0.2.0 would have made.
    import(1, 1).well();
    fs::remove_file(fleet.path("restic/ls")).unwrap();
    let unlisted = again();
    assert!(unlisted.code == 1 && unlisted.stdout.contains("may lack files"), "{unlisted:?}");
    assert_eq!(import(2, 2).well()["imported"], 1);
    assert!(restored(fleet, &json!("latest"), "/d").join("b").exists());
    assert_eq!(again().well()["skipped"], 1);
}

/// Continues with the history of restic, whose last export also serves as a tar archive.
fn an_erased_file_is_not_imported_again(fleet: &Fleet) {
    let import_tar = |name: &str| fleet.client("c", &["import", "tar", &fleet.file(name), "--time", "2020-01-01"]);
    import_tar("restic/dump").well();
    let rewritten = fleet.client("c", &["snapshot", "rewrite", "--remove", "/d/b", "--yes"]).well();
    assert_eq!(rewritten["rewritten"], 2);

    let assert_nothing_is_imported = || {
        assert_eq!(
            fleet.client("c", &["import", "restic", "--program", &fleet.file("restic/restic")]).well()["skipped"],
            1
        );
        import_tar("restic/dump").fails(1, "invalid", &["erased files", "--time"]);
    };
    assert_nothing_is_imported();
    for original in rewritten["snapshots"].as_array().unwrap() {
        let id = original["id"].as_str().unwrap();
        fleet.operator(&["snapshot", "forget", "--client", "c", id, "--now", "--yes"]).well();
    }
    fleet.operator(&["storage", "prune", "main", "--now"]).well();
    assert_nothing_is_imported();

    fs::copy(fleet.path("restic/dump"), fleet.path("other.tar")).unwrap();
    import_tar("other.tar").well();
}

fn files_and_snapshots_that_kopia_lacks_are_reported(fleet: &Fleet) {
    let errors = json!([{ "path": "secret", "error": "permission denied" }]);
    let summary = json!({ "files": 2, "dirs": 1, "numFailed": 1, "numIgnoredErrors": 11, "errors": errors });
    let list = json!([{
        "id": "aaaa",
        "source": { "host": "old", "path": "/d" },
        "startTime": "2020-03-01T12:00:00Z",
        "rootEntry": { "type": "d", "mode": "0755", "summ": summary },
    }]);
    put(&fleet.path("kopia/list.json"), &list.to_string());
    put(&fleet.path("kopia/manifests.json"), r#"[{"id":"aaaa"}]"#);
    let import = |exported: usize| {
        let files = [".INVALID.a", "b"].map(|name| (name, b'0', 0o600, &b"data"[..]));
        fs::write(fleet.path("kopia/aaaa.tar"), archive(&files[..exported])).unwrap();
        kopia::import(fleet, &fleet.path("kopia"), &[])
    };
    assert_eq!(import(1).code, 1);
    let done = import(2);
    assert!(done.code == 3 && done.json()["snapshots"][0]["problems"] == 3, "{done:?}");

    put(&fleet.path("kopia/manifests.json"), r#"[{"id":"aaaa"},{"id":"bbbb"}]"#);
    let done = import(2);
    assert!(done.code == 3 && done.stdout.contains("Kopia cannot read bbbb"), "{done:?}");
}

fn a_labelled_archive_is_placed_under_its_sources_or_refused(fleet: &Fleet) {
    let words = ["--format=gnu", "--label=full", "-cf", "a.tar", "www", "mail"];
    put(&fleet.path("www/index"), "index");
    put(&fleet.path("mail/ann"), "mail");
    succeed(Command::new("tar").current_dir(fleet.path("")).args(words));
    let import = |second| fleet.client("c", &["import", "tar", &fleet.file("a.tar"), "--source=/srv/www", second]);
    import("--source=/var/spool").fails(1, "invalid", &["/mail", "--source", "no snapshot"]);
    assert!(restored(fleet, &import("--source=/var/mail").well()["snapshot"], "/var/mail").join("ann").exists());
}
