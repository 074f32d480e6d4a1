//! Tests of `nuthatch demo`.

use std::os::unix::fs::symlink;

use crate::{
    storage::providers::proxy::{Proxy, Quirk},
    support::{
        fleet::{Fleet, nuthatch, put, run},
        trees::files_below,
    },
};

#[test]
fn demo_of_a_small_tree_runs_every_step_and_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join("source");
    let scratch = dir.path().join("scratch");
    std::fs::create_dir(&scratch).unwrap();
    for number in 0..40 {
        put(&source.join(format!("d{}/file{number}", number % 4)), &"some text\n".repeat(number * 50));
    }
    std::fs::hard_link(source.join("d1/file1"), source.join("linked")).unwrap();
    symlink("nowhere", source.join("dangling")).unwrap();

    let done = run(nuthatch().args(["demo", "--json"]).arg(&source).env("TMPDIR", &scratch));
    let said = done.well();
    for verdict in ["ok", "identical", "orchestrator_killed", "token_reuse_refused"] {
        assert_eq!(said[verdict], true, "{verdict}: {done:?}");
    }
    for count in ["files", "bytes_read", "bytes_stored", "bytes_via_orchestrators", "failover_ms"] {
        assert!(said[count].as_u64().is_some_and(|count| count > 0), "{count}: {done:?}");
    }
    assert_eq!(said["differences"], 0);
    assert!(std::fs::read_dir(&scratch).unwrap().next().is_none(), "the demo left files behind");
}

#[test]
fn the_demo_refuses_to_back_itself_up() {
    let dir = tempfile::tempdir().unwrap();
    let done = run(nuthatch().args(["demo", "--json"]).arg(dir.path()).arg("--work-dir").arg(dir.path().join("work")));
    done.fails(2, "usage", &["overlaps the demo's working directory", "--work-dir"]);
    assert!(!dir.path().join("work").exists(), "the demo left its directory behind");
}

#[test]
#[ignore = "variation"]
fn demo_uses_an_existing_s3_server_and_leaves_it_unchanged() {
    let fleet = Fleet::waiting();
    let source = fleet.path("source");
    let scratch = fleet.path("scratch");
    std::fs::create_dir(&scratch).unwrap();
    put(&source.join("file"), &"some text\n".repeat(1000));
    let demo = |bucket: &str| {
        let mut command = nuthatch();
        command.args(["demo", "--json", "--s3", &fleet.storage.said[0], "--bucket", bucket]).arg(&source);
        command.arg("--access-key-file").arg(fleet.path("access"));
        command.arg("--secret-key-file").arg(fleet.path("secret"));
        run(command.env("TMPDIR", &scratch))
    };
    let said = demo("bucket").well();
    assert_eq!((&said["identical"], &said["orchestrator_killed"]), (&true.into(), &true.into()), "{said}");
    assert!(said["objects_pruned"].as_u64().is_some_and(|count| count > 0), "{said}");
    demo("no-such-bucket").fails(1, "denied", &["no-such-bucket", "NoSuchBucket", "Create that bucket"]);
    assert!(std::fs::read_dir(&scratch).unwrap().next().is_none(), "the demo left files behind");
    let left = files_below(&fleet.path("storage/objects/buckets/bucket"));
    assert!(left.is_empty(), "the demo left objects: {left:?}");
    let done = run(nuthatch().args(["demo", "--json", "--s3", "https://s3.example.org", "--bucket", "b"]));
    done.fails(2, "usage", &["credential", "--access-key-file"]);
}

#[test]
#[ignore = "variation"]
fn demo_fails_on_a_bucket_that_expires_backups_and_mentions_its_old_versions() {
    let fleet = Fleet::waiting();
    let proxy = Proxy::start(&fleet.storage.said[0], &[Quirk::Expiration, Quirk::Versioned]);
    put(&fleet.path("source/file"), "some text");
    let mut command = nuthatch();
    command.args(["demo", "--json", "--s3", &proxy.endpoint, "--bucket", "bucket", &fleet.file("source")]);
    let done =
        run(command.args(["--access-key-file", &fleet.file("access"), "--secret-key-file", &fleet.file("secret")]));
    done.fails(1, "internal", &["Do not use this bucket", "old-backups"]);
    let report = done.json();
    assert_eq!(report["identical"], true);
    assert!(report["notes"].to_string().contains("is versioned, so it keeps more than"), "{report}");
    assert!(report["notes"].to_string().contains("MB of old versions"), "{report}");
}
