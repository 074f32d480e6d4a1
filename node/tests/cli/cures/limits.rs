//! The cure for a cluster that approaches a limit.

use std::fs;

use super::{advice::Issue, cluster};
use crate::support::fleet::put;

#[test]
#[ignore = "variation"]
pub fn advice_cures_too_many_policies() {
    let fleet = cluster();
    // Long names fill the index with fewer policies.
    let file = |directory: &str, number: usize| fleet.path(&format!("{directory}/tag/t{number:059}.toml"));
    fleet.operator(&["policy", "export", &fleet.file("many")]).well();
    for number in 0..540 {
        put(&file("many", number), "keep_last = 5\n");
    }
    fleet.operator(&["policy", "apply", &fleet.file("many")]).well();
    let issue = Issue::of_cluster(&fleet, "limit");

    let advice = issue.advice("of the space in their index");
    advice.command("policy export").filling("policies", &fleet.file("policies")).run();
    for number in 1..540 {
        fs::remove_file(file("policies", number)).unwrap();
    }
    advice.command("policy apply").filling("policies", &fleet.file("policies")).run();
    issue.assert_clears();
}
