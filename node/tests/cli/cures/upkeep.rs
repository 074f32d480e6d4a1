//! The cures for the issues of a storage from its creation to its prunes and sweeps.

use std::fs;

use control::{advice::Cure, health::issues};

use super::{
    advice::{Advice, Issue, Step},
    damage::{back_up, largest},
    enroll,
    locations::start_far,
};
use crate::{
    backup::deduplication::objects,
    safety::retention::admin,
    storage::providers::proxy::Proxy,
    support::{fleet::Fleet, trees::files_below, waits::poll_slowly},
};

#[test]
#[ignore = "variation"]
pub fn advice_cures_a_missing_storage_a_stopped_prune_a_failed_sweep_and_archived_packs() {
    let fleet = Fleet::waiting();
    fleet.init(&fleet.orchestrator.said[1]).well();
    let proxy = Proxy::start(&fleet.storage.said[0], &[]);
    let mut far = start_far(&fleet);

    let no_storage = Issue::of_cluster(&fleet, "no_storage");
    add_location(&fleet, no_storage.advice("has no storage").command("storage add"), "main", &proxy.endpoint);
    no_storage.assert_clears();

    admin(&fleet, "domain create laptops").well();
    let fleet = fleet.with_source(&[]);
    enroll(&fleet, "laptop", &[]);
    back_up(&fleet, 1);
    stopped_prune(&fleet);

    add_location(&fleet, Step::of(&fleet, Cure::AddBucket("main")), "far", &far.said[0]);
    failed_sweep(&fleet);
    far.kill();
    archived_packs(&fleet, &proxy);
}

fn add_location(fleet: &Fleet, step: Step<'_>, name: &str, endpoint: &str) {
    let url = format!("{endpoint}/bucket/fleet");
    step.filling("NAME", name).filling("URL", &url).filling("FILE", &fleet.file("key")).run();
}

fn stopped_prune(fleet: &Fleet) {
    let packs = objects(fleet, "/pack/");
    let contents: Vec<Vec<u8>> = packs.iter().map(|pack| fs::read(pack).unwrap()).collect();
    for pack in packs.iter() {
        fs::remove_file(pack).unwrap();
    }
    Step::of(fleet, Cure::EnablePrunes("main")).run();
    assert_eq!(admin(fleet, "storage prune").code, 1);
    let stopped = Issue::of_cluster(fleet, "prune");

    let advice = stopped.advice("has stopped");
    advice.says("Once that is fixed");
    for (pack, bytes) in packs.iter().zip(contents) {
        fs::write(pack, bytes).unwrap();
    }
    advice.command("storage prune main").run();
    advice.command("storage prune main --now").run();
    stopped.assert_clears();

    let audit = Advice::given(fleet, issues::integrity_check_failed("a pack is gone").advice);
    audit.command("storage prune").filling("NAME", "main").run();
    assert_eq!(admin(fleet, "status").json()["pruning"]["storages"][0]["scheduled"], false);
}

fn failed_sweep(fleet: &Fleet) {
    // The packs that were put back stay suspect until the leader has seen them.
    poll_slowly(|| admin(fleet, "storage copy run main --read"), |done| done.code == 0);
    poll_slowly(|| admin(fleet, "storage copy run far"), |done| done.code == 0);
    Step::of(fleet, Cure::ReadCopy("far")).run();

    let pack = largest(objects(fleet, "/pack/"));
    fs::rename(&pack, fleet.path("aside")).unwrap();
    fs::write(largest(files_below(&fleet.path("far/objects/buckets"))), "cut short").unwrap();
    assert_eq!(admin(fleet, "storage copy run far --prune").code, 1);
    let damaged = Issue::of_cluster(fleet, "copy_damaged");

    damaged.advice("cannot restore 1 snapshot").says("The primary lacks that data too");
    fs::rename(fleet.path("aside"), pack).unwrap();
    poll_slowly(|| admin(fleet, "storage copy run far"), |done| done.code == 0);
    damaged.assert_clears();
}

fn archived_packs(fleet: &Fleet, proxy: &Proxy) {
    back_up(fleet, 2);
    proxy.archive();
    assert_ne!(fleet.client("laptop", &["restore", "latest", &fleet.file("target")]).code, 0);
    let archived = Issue::of_cluster(fleet, "archived");

    let advice = archived.advice("archive class");
    advice.says("thaw the objects");
    proxy.thaw();
    // This stands in for the leader's hourly attempt to read them. It fails, because they stay suspect until then.
    admin(fleet, "storage copy run main --read");
    archived.assert_clears();

    admin(fleet, "storage copy remove far --yes").well();
    add_location(fleet, advice.says("on purpose").command("storage add"), "main", &proxy.endpoint);
}
