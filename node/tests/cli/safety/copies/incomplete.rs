//! A copy whose round had to omit a pack.

use std::fs;

use serde_json::Value;

use super::{Sites, admin};
use crate::{backup::deduplication::objects, support::agent::eventually};

#[test]
#[ignore = "variation"]
fn a_copy_knows_which_snapshots_it_cannot_restore() {
    let mut sites = Sites::copied();
    let copied_ms = |sites: &Sites| admin(&sites.fleet, "client list").json()["clients"][0]["newest_copied_ms"].clone();
    let first_ms = copied_ms(&sites);
    let known = objects(&sites.fleet, "/pack/");
    sites.far.kill();
    let damaged = sites.back_up(2);
    let new = objects(&sites.fleet, "/pack/").into_iter().filter(|pack| !known.contains(pack));
    let pack = new.max_by_key(|pack| fs::metadata(pack).unwrap().len()).unwrap();
    let bytes = fs::read(&pack).unwrap();
    fs::write(&pack, &bytes[..bytes.len() - 4096]).unwrap();

    let restart = |sites: &mut Sites| sites.far = super::Node::start(&sites.fleet.path("far.toml"), &["serving "]);
    restart(&mut sites);
    sites.copy("run far").fails(1, "corrupt", &["1 damaged object, which 1 snapshot needs"]);
    assert!(first_ms.is_u64() && copied_ms(&sites) == first_ms, "the earlier snapshot is whole in the copy");
    let not_copied = sites.copy("promote far --force").well()["not_copied"].clone();
    assert!(
        not_copied[0]["snapshot"] == damaged && not_copied[0]["incomplete"] == true && not_copied[1].is_null(),
        "{not_copied}"
    );
    let status = |sites: &Sites| admin(&sites.fleet, "cluster status").json()["issues"].clone();
    let has = |issues: &Value, kind: &str| issues.as_array().unwrap().iter().any(|issue| issue["kind"] == kind);
    let issues = eventually(|| status(&sites), |issues| has(issues, "copy_damaged"));
    assert!(!issues.to_string().contains("copy run far"), "{issues}");

    // A backup heals only the primary, and a prune then deletes the pack that has lost its table.
    sites.far.kill();
    sites.back_up(2);
    eventually(|| status(&sites), |issues| issues.to_string().contains("The primary has data that it lacks"));
    admin(&sites.fleet, "storage prune --now").well();
    assert!(!pack.exists());
    eventually(|| status(&sites), |issues| !has(issues, "objects_damaged"));

    restart(&mut sites);
    assert_eq!(sites.copy("run far").well()["incomplete_snapshots"], 0);
    eventually(|| status(&sites), |issues| !has(issues, "copy_damaged"));
    sites.fleet.client("a", &["verify", "--from-copy", "far"]).well();
}
