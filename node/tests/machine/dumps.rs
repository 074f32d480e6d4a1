//! Online copies and the built-in hooks, against real database servers and containers.

use std::process::Command;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Runs one case of a script in namespaces of its own, whose end stops all that it has started.
fn run_script(script: &str, subject: &str, case: &str) {
    let mut command = Command::new("unshare");
    command.args(["--mount", "--net", "--pid", "--fork", "--mount-proc", "sh"]);
    let output = command.arg(format!("{ROOT}/tests/machine/{script}")).args([subject, case]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// The hook `dump-databases` accounts for all that the preset `database` excludes.
fn run_on_host(engine: &str) {
    run_script("dumps.sh", &format!("{ROOT}/../deploy/actions/dump-databases"), engine);
}

fn run_with_podman(case: &str) {
    run_script("containers.sh", env!("CARGO_BIN_EXE_nuthatch"), case);
}

#[test]
#[ignore = "needs root and Debian's postgresql and sqlite3"]
fn every_postgresql_cluster_is_dumped_or_archived() {
    run_on_host("postgresql");
}

#[test]
#[ignore = "needs root and Debian's mariadb-server"]
fn every_mariadb_instance_is_dumped_archived_or_reported() {
    run_on_host("mysql");
}

#[test]
#[ignore = "needs root and Debian's podman, postgresql and mariadb-server"]
fn containers_are_dumped_under_writes_and_the_dumps_load() {
    run_with_podman("dumps");
}

#[test]
#[ignore = "needs root and Debian's podman"]
fn containers_are_read_while_stopped_and_start_again_after_a_crash() {
    run_with_podman("stops");
}

fn run_without_hooks(case: &str) {
    run_script("online_copies.sh", env!("CARGO_BIN_EXE_nuthatch"), case);
}

#[test]
#[ignore = "needs root and Debian's postgresql"]
fn online_copies_of_postgresql_under_load_start_and_are_consistent() {
    run_without_hooks("postgresql_under_load");
}

#[test]
#[ignore = "needs root and Debian's postgresql"]
fn online_copies_of_postgresql_cover_a_standby_and_report_obstacles() {
    run_without_hooks("postgresql_obstacles");
}

#[test]
#[ignore = "needs root and Debian's mariadb-server"]
fn online_copies_of_mariadb_under_load_load_and_are_consistent() {
    run_without_hooks("mariadb_under_load");
}

#[test]
#[ignore = "needs root and Debian's mariadb-server"]
fn online_copies_of_mariadb_report_obstacles_and_spare_live_tables() {
    run_without_hooks("mariadb_obstacles");
}
