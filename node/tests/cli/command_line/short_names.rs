//! Tests of the short command names, of `help` and `version`, and of the time zone in output.

use serde_json::json;

use crate::support::fleet::{Fleet, nuthatch, put, run};

#[test]
fn help_and_version_are_commands_too() {
    let text = |args: &[&str]| run(nuthatch().args(args)).stdout;
    assert!(text(&["help"]).contains("Get started:\n  demo "));
    assert_eq!(text(&["help"]), text(&["--help"]));
    assert_eq!(text(&["help", "snapshot", "create"]), text(&["snapshot", "create", "--help"]));
    run(nuthatch().args(["help", "snapshot", "crate", "--json"])).fails(2, "usage", &["nuthatch snapshot", "crate"]);
    assert_eq!(text(&["version"]), text(&["--version"]));
    assert_eq!(run(nuthatch().args(["version", "--json"])).well()["version"], env!("CARGO_PKG_VERSION"));
}

#[test]
fn short_names_run_the_long_commands_and_text_has_local_time() {
    let fleet = Fleet::ready().with_source(&[]);
    put(&fleet.path("source").join("letter"), "text");
    fleet.enroll("c", &fleet.token(&[])).well();
    let id = fleet.client("c", &["backup", &fleet.file("source")]).well()["snapshot"].clone();
    assert_eq!(fleet.client("c", &["snapshots"]).well()["snapshots"][0]["id"], id);
    assert!(fleet.client("c", &["ls", "latest", "--recursive"]).stdout.contains("letter"));

    let in_tokyo = |args: &[&str]| run(fleet.client_command("c", args).env("TZ", "JST-9")).stdout;
    assert!(in_tokyo(&["snapshots"]).contains(" JST "));
    assert!(!in_tokyo(&["snapshots", "--json"]).contains("JST"));

    assert!(fleet.operator(&["status"]).well()["orchestrators"].is_array());
    fleet.operator(&["forget", "--client", "c", id.as_str().unwrap(), "--yes"]).well();
    assert_eq!(fleet.client("c", &["snapshots"]).well()["snapshots"], json!([]));
    assert_eq!(fleet.operator(&["prune", "--enable"]).well()["scheduled"], true);
}
