//! Values on the command line and in policies work as people write them.

use std::fs;

use serde_json::json;

use crate::support::fleet::{Fleet, nuthatch, put, run};

#[test]
fn policies_accept_other_spellings() {
    let fleet = Fleet::ready();
    policies_are_signed_in_the_released_form_and_mistakes_get_a_warning(&fleet);
    field_aliases_are_listed_and_stored_under_the_released_name(&fleet);
}

fn policies_are_signed_in_the_released_form_and_mistakes_get_a_warning(fleet: &Fleet) {
    let policy = |args: &[&str]| fleet.operator(&[&["policy"], args].concat());
    fleet.set("cluster", &["schedule=Daily 2:30 PM", "bandwidth=10Mbit", "min_version=v0.1", "--fixed=No"]);
    fleet.set("cluster", &["--path", "/srv/", "largest_file=1.5GB"]);
    fleet.set("cluster", &["--unset", "Min-Version"]);
    let stored = json!(["bandwidth=1250kB", "schedule=14:30", "/srv: largest_file=1500MB"]);
    assert_eq!(policy(&["get", "cluster"]).well()["settings"], stored);
    policy(&["set", "cluster", "largest_file=1,5GB"]).fails(1, "invalid", &["comma"]);
    assert!(fleet.set("cluster", &["exclude+=*.iso,*.tmp"])["notes"].to_string().contains("one item"));

    let dir = fleet.file("policies");
    put(&fleet.path("policies/cluster.TOML"), "\u{feff}overdue = '2w'\r\n");
    put(&fleet.path("policies/tag/web.toml.txt"), "nice = 3");
    assert!(policy(&["apply", &dir]).well()["notes"].to_string().contains("web.toml.txt"));
    assert_eq!(policy(&["get", "cluster"]).well()["settings"], json!(["overdue=14d"]));
    assert_eq!(policy(&["apply", &dir]).well()["acted"], false);

    let patterns: String = (0..20_000).map(|number| format!("'*.{number}',")).collect();
    put(&fleet.path("policies/tag/web.toml"), &format!("exclude.add = [{patterns}]"));
    policy(&["apply", &dir, "--dry-run"]).fails(1, "invalid", &["web.toml", "too long"]);
}

fn field_aliases_are_listed_and_stored_under_the_released_name(fleet: &Fleet) {
    let listed = run(nuthatch().args(["policy", "fields"])).stdout;
    assert!(listed.contains("accepted as: min_version") && listed.contains("as: before_hook, pre_hook"), "{listed}");

    put(
        &fleet.path("aliases/cluster.toml"),
        "max_file_size = '1GB'\npre_hook.add = ['dump']\nfixed = ['largest_file']",
    );
    fleet.operator(&["policy", "apply", &fleet.file("aliases")]).well();
    let stored = fleet.operator(&["policy", "get", "cluster"]).well()["toml"].to_string();
    assert!(stored.contains("fixed") && stored.contains("largest_file") && stored.contains("before"), "{stored}");
    assert!(!stored.contains("max_file_size") && !stored.contains("pre_hook"), "{stored}");
}

#[test]
#[ignore = "variation"]
fn a_command_may_have_an_empty_argument_but_a_path_may_not_be_empty() {
    let fleet = Fleet::ready();
    fleet.enroll("a", &fleet.token(&["--expires", "1h 30m"])).well();
    let mut create = fleet.client_command("a", &["snapshot", "create", "--json", "--stdin-from-command"]);
    run(create.args(["--", "printf", "[%s]", "", "x"])).well();
    fleet.client("a", &["restore", "latest", &fleet.file("back"), "--overwrite", "Always"]).well();
    assert_eq!(fs::read_to_string(fleet.path("back/stdin")).unwrap(), "[][x]");
    fleet.client("a", &["snapshot", "create", ""]).fails(2, "usage", &["empty"]);
}

#[test]
fn an_unknown_log_level_is_reported() {
    let logged = |level: &str| run(nuthatch().env("NUTHATCH_LOG", level).args(["policy", "fields"])).stderr;
    assert!(logged("loud").contains("not a log level"));
    assert_eq!(logged("Warning"), "");
}
