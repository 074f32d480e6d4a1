//! `nuthatch self-test`.

use std::{fs, path::Path, process::Command};

use serde_json::Value;

fn self_test(directory: &Path) -> (Option<i32>, Value) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nuthatch"));
    command.args(["self-test", "--json"]).env("TMPDIR", directory).env("NUTHATCH_DATA_DIR", directory.join("data"));
    let output = command.output().unwrap();
    (output.status.code(), serde_json::from_slice(&output.stdout).unwrap())
}

#[test]
fn self_test_passes_without_a_cluster_and_leaves_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (code, report) = self_test(directory.path());
    assert_eq!(code, Some(0), "{report}");
    let checks = report["checks"].as_array().unwrap();
    assert_eq!(checks.len(), 12);
    for check in checks {
        let may_be_unsupported = match check["name"].as_str().unwrap() {
            "permissions" | "link-above-target" => !node_host::os::is_elevated(),
            // An older tmpfs has no extended attributes for users.
            name => name == "attributes",
        };
        assert!(check["result"] == "passed" || may_be_unsupported, "{check}");
    }
    assert_eq!(report["all_passed"], checks.iter().all(|check| check["result"] == "passed"));
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);

    let (code, report) = self_test(&directory.path().join("missing"));
    assert_eq!(code, Some(1));
    assert!(report["hint"].as_str().unwrap().contains("--dir"), "{report}");
}
