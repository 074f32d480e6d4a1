//! A client in a container backs up its host, under the host's paths.

use std::{fs, os::unix::fs::symlink};

use crate::support::fleet::{Fleet, put, run};

#[test]
fn policies_and_snapshots_have_the_paths_of_the_host() {
    let fleet = Fleet::ready();
    fleet.set("cluster", &["schedule=manual", "sources=/host-data", "sources+=/host-link", "exclude+=/host-data/junk"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    put(&fleet.path("host/host-data/precious"), "of the host");
    put(&fleet.path("host/host-data/junk"), "excluded");
    put(&fleet.path("host/host-disk/photo"), "behind a link");
    symlink("/host-disk", fleet.path("host/host-link")).unwrap();
    let back_up = |root: &str| {
        let mut backup = fleet.client_command("a", &["backup", "--json"]);
        run(backup.env("NUTHATCH_HOST_ROOT", fleet.path(root)))
    };

    assert_eq!(back_up("host").well()["outcome"], "complete");
    fleet.client("a", &["restore", "latest", &fleet.file("back")]).well();
    assert_eq!(fs::read_to_string(fleet.path("back/host-data/precious")).unwrap(), "of the host");
    assert_eq!(fs::read_to_string(fleet.path("back/host-disk/photo")).unwrap(), "behind a link");
    assert!(!fleet.path("back/host-data/junk").exists());

    assert_ne!(back_up("not-mounted").code, 0);

    // A policy that names the mount point keeps its paths, and so its series.
    fleet.set("cluster", &[&format!("sources={}", fleet.file("host/host-disk"))]);
    back_up("host").well();
    let photo = format!("latest:{}", fleet.file("host/host-disk/photo"));
    fleet.client("a", &["restore", &photo, &fleet.file("photo")]).well();
}
