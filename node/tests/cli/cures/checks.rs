//! The cure for a failed check, and what commands and metrics say about a passed one.

use std::fs;

use super::{
    advice::{Advice, Issue},
    cluster, enroll,
};
use crate::{
    agent::eventually,
    metrics::{scrape, serve_metrics},
    shared::{number, objects, plant},
    trees::put_noise,
};

#[test]
pub fn scheduled_checks_state_what_they_read_and_find_a_flipped_bit() {
    let mut fleet = cluster();
    serve_metrics(&mut fleet);
    enroll(&fleet, "laptop", &["schedule=manual", "verify=every 1s", "verify_read=50%"]);
    plant(&fleet.path("laptop-files"), 1, 1);
    fleet.client("laptop", &["backup"]).well();
    Advice::printed(&fleet, &["client", "list"], 0).says("CHECKED").says("never");
    let _agent = fleet.start_agent("laptop");

    // A check reads at least one pack, and this snapshot's data is in one.
    let shown = fleet.shown_once("laptop", |shown| shown["passed_checks"][0].is_object());
    let check = &shown["passed_checks"][0];
    assert_eq!((number(check, "bytes_read"), number(check, "files_restored")), (number(check, "bytes_total"), 5));
    assert!(number(check, "bytes_total") >= 1 << 20, "{check}");
    Advice::printed(&fleet, &["client", "list"], 0).says("100% read");
    Advice::printed(&fleet, &["client", "show", "laptop"], 0).says("from the storage main, and restored 5 files");
    assert_eq!(fleet.client("laptop", &["schedule", "status"]).well()["passed_checks"][0]["location"], "main");
    let series = format!("name=\"laptop\",location=\"main\"}} {}", check["bytes_read"]);
    eventually(|| scrape(&fleet.orchestrator.said[2]), |metrics| metrics.contains(&series));

    let pack = objects(&fleet, "/pack/").into_iter().max_by_key(|pack| fs::metadata(pack).unwrap().len()).unwrap();
    let mut bytes = fs::read(&pack).unwrap();
    bytes[500_000] ^= 1;
    fs::write(&pack, bytes).unwrap();
    let failed = Issue::of_machine(&fleet, "laptop", "check_failed");

    let advice = failed.advice("damaged or missing");
    advice.command("order back-up").run();
    advice.command("order verify").run().says("of the data");
    failed.assert_clears();

    // The results outlast the machine.
    let order = fleet.operator(&["order", "verify", "client:laptop", "--read", "0%", "--wait", "2m"]).well();
    assert_eq!(order["clients"][0]["read"], "0%");
    fleet.operator(&["client", "revoke", "laptop", "--yes"]).well();
    assert_eq!(fleet.operator(&["order", "show", order["order"].as_str().unwrap()]).well(), order);
    assert_eq!(fleet.operator(&["client", "show", "laptop"]).well()["passed_checks"][0]["location"], "main");
}

#[test]
fn successive_checks_cover_all_packs_across_restarts_of_the_agent() {
    const PACKS: u8 = 4;
    const UNIT: usize = 20_000;
    let fleet = cluster();
    enroll(&fleet, "laptop", &["schedule=manual"]);
    // Each backup adds a pack of twice the size, so the units that a check reads have one bit for each of its packs.
    for pack in 0..PACKS {
        put_noise(&fleet.path(&format!("laptop-files/{pack}")), [pack], UNIT << pack);
        fleet.client("laptop", &["backup"]).well();
    }

    // So small a share usually has no pack, and the check then reads the next one.
    let check = |_| {
        let _agent = fleet.start_agent("laptop");
        fleet.operator(&["order", "verify", "client:laptop", "--read", "1%", "--wait", "2m"]).well();
        let status = fleet.client("laptop", &["schedule", "status"]).well();
        number(&status["passed_checks"][0], "bytes_read") / UNIT as u64
    };
    let checks: Vec<u64> = (0..PACKS).map(check).collect();

    let all_packs = (1 << PACKS) - 1;
    assert!(!checks.contains(&all_packs), "a check has read more than its share: {checks:?}");
    assert_eq!(checks.iter().fold(0, |read, packs| read | packs), all_packs, "{checks:?}");
}
