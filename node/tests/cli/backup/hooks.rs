//! Tests of `hook install`, and of the reports of hooks. `node/tests/machine` runs the built-in hooks' scripts.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use serde_json::json;

use crate::support::fleet::{Done, Fleet, nuthatch, put, run};

fn install(actions: &Path, set: &str) -> Done {
    run(nuthatch().env("NUTHATCH_ACTIONS_DIR", actions).args(["hook", "install", set, "--json"]))
}

#[test]
fn install_is_repeatable_and_never_replaces_an_edited_hook() {
    let dir = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir().unwrap();
    let actions = dir.path().join("etc/actions");
    let all = json!(["dump-containers", "stop-containers", "start-containers"]);
    assert_eq!(install(&actions, "containers").well()["written"], all);
    assert_eq!(install(&actions, "containers").well()["written"], json!([]));

    let edited = fs::read_to_string(actions.join("start-containers")).unwrap() + "# mine\n";
    put(&actions.join("start-containers"), &edited);
    fs::remove_file(actions.join("dump-containers")).unwrap();
    install(&actions, "containers").fails(1, "invalid", &["start-containers is your own hook", "rename it"]);
    assert_eq!(fs::read_to_string(actions.join("start-containers")).unwrap(), edited);
    assert!(!actions.join("dump-containers").exists());

    fs::rename(actions.join("start-containers"), actions.join("mine")).unwrap();
    fs::set_permissions(actions.join("stop-containers"), Permissions::from_mode(0o644)).unwrap();
    assert_eq!(install(&actions, "containers").well()["written"], all);

    // Earlier releases had their users copy the script.
    put(&actions.join("dump-databases"), include_str!("../../../../deploy/actions/dump-databases"));
    assert_eq!(install(&actions, "databases").well()["written"], json!(["dump-databases"]));

    fs::set_permissions(&actions, Permissions::from_mode(0o777)).unwrap();
    install(&actions, "databases").fails(1, "invalid", &["chmod go-w"]);
}

#[test]
fn a_missing_hook_names_its_installation_and_a_warning_stays_with_the_run() {
    let fleet = Fleet::ready().with_source(&["schedule=manual", "before=check", "before+=dump-containers"]);
    fleet.install_hook("check", "echo chatter >&2; echo \"Warning: $(\"$NUTHATCH_PROGRAM\" --version) is here.\" >&2");
    fleet.enroll("a", &fleet.token(&[])).well();
    let back_up = || run(fleet.client_command("a", &["backup"]).env("NUTHATCH_ACTIONS_DIR", fleet.path("actions")));

    let failed = back_up();
    assert!(failed.code == 1 && failed.stderr.contains("run `nuthatch hook install containers`"), "{failed:?}");

    fleet.set("cluster", &["before-=dump-containers"]);
    let warning = concat!("nuthatch ", env!("CARGO_PKG_VERSION"), " is here.");
    let done = back_up();
    assert!(done.code == 0 && done.stderr.matches(warning).count() == 1, "{done:?}");
    let status = run(&mut fleet.client_command("a", &["schedule", "status"])).stdout;
    assert!(status.contains(warning) && !status.contains("chatter"), "{status}");
}

#[test]
fn a_failed_dump_fails_the_run_but_only_an_edited_hook_stops_the_backup() {
    let fleet = Fleet::ready().with_source(&["schedule=manual", "before=dump-containers", "after_upload=report"]);
    fleet.install_hook("report", &format!("echo $NUTHATCH_OUTCOME >>{:?}", fleet.path("acted")));
    install(&fleet.path("actions"), "containers").well();
    fleet.enroll("a", &fleet.token(&[])).well();
    // With these stand-ins, the script fails before it touches any directory or engine of this machine.
    fleet.install_hook("bin/mkdir", "echo 'cannot dump the container db' >&2; echo 'Warning: It is old.' >&2; exit 1");
    fleet.install_hook("bin/podman", "exit 1");
    fleet.install_hook("bin/docker", "exit 1");
    let path = format!("{}:/usr/bin:/bin", fleet.file("actions/bin"));
    let back_up = || {
        let mut backup = fleet.client_command("a", &["backup"]);
        run(backup.env("NUTHATCH_ACTIONS_DIR", fleet.path("actions")).env("PATH", &path))
    };

    let stored = back_up();
    assert!(stored.code == 1 && stored.stderr.contains("Warning: It is old."), "{stored:?}");
    assert!(fleet.hooks_run().ends_with(&["report stored".into(), "failed".into()]), "{stored:?}");
    let status = run(&mut fleet.client_command("a", &["schedule", "status"])).stdout;
    assert!(status.contains("hook failed") && status.contains("cannot dump the container db"), "{status}");
    assert!(status.contains("but the snapshot has"), "{status}");

    let mut on_server = nuthatch();
    on_server.args(["status", "--home", &fleet.file("home")]).env("NUTHATCH_DATA_DIR", fleet.path("a"));
    let on_server = run(&mut on_server);
    assert!(on_server.stderr.contains("cannot dump the container db"), "{on_server:?}");

    let listed = run(&mut fleet.client_command("a", &["snapshots"])).stdout;
    assert!(listed.contains("dump failed"), "{listed}");
    for read in [&["restore", "latest"][..], &["dump", "latest", "--target"]] {
        let target = fleet.file(read[0]);
        let caution = fleet.client("a", &[read, &[target.as_str()]].concat()).well()["cautions"][0].clone();
        assert_eq!(caution["kind"], "failed_dump");
        assert!(caution["message"].as_str().unwrap().contains("cannot dump the container db"), "{caution}");
    }

    fleet.install_hook("dump-containers", "\"$NUTHATCH_PROGRAM\" hook run dump-containers");
    let stopped = back_up();
    assert!(stopped.code == 1 && stopped.stderr.contains("cannot dump the container db"), "{stopped:?}");
    assert!(fleet.hooks_run().ends_with(&["report failed".into(), "failed".into()]), "{stopped:?}");
}
