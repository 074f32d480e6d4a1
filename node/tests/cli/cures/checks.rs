//! The cure for a failed check, and what commands and metrics say about a passed one.

use std::{fs, process::Command};

use super::{
    advice::{Advice, Issue},
    cluster_with_laptop,
};
use crate::{
    backup::deduplication::{number, objects},
    operations::metrics::{scrape, serve_metrics},
    support::{
        agent::eventually,
        fleet::{Fleet, put, run},
        trees::{Noise, noise, put_noise, put_noise_files},
        waits::poll_slowly,
    },
};

#[test]
pub fn scheduled_checks_state_what_they_read_and_find_a_flipped_bit() {
    let mut fleet = cluster_with_laptop(&["schedule=manual", "verify=every 1s", "verify_read=50%"]);
    serve_metrics(&mut fleet);
    put_noise_files(&fleet.path("laptop-files"), Noise { mebibytes: 1, seed: 1 });
    fleet.client("laptop", &["backup"]).well();
    Advice::printed(&fleet, &["client", "list"], 0).says("CHECKED").says("never");
    let _agent = fleet.start_agent("laptop");
    eventually(|| scrape(&fleet.orchestrator.said[2]), |metrics| metrics.contains("name=\"laptop\",location="));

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
#[ignore = "variation"]
fn successive_checks_cover_all_packs_across_restarts_of_the_agent() {
    const PACKS: u8 = 4;
    const UNIT: usize = 20_000;
    let fleet = cluster_with_laptop(&["schedule=manual"]);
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

#[test]
#[ignore = "variation"]
fn check_covers_every_series_and_older_snapshots() {
    const UNIT: usize = 100_000;
    let fleet = cluster_with_laptop(&["schedule=manual", "verify=every 1s"]);
    for (version, source) in [(0, "one"), (1, "one"), (2, "other")] {
        put_noise(&fleet.path(&format!("{source}/file")), [version], UNIT);
        fleet.client("laptop", &["snapshot", "create", &fleet.file(source)]).well();
    }
    // The newest snapshot has no data.
    put(&fleet.path("empty/file"), "");
    fleet.client("laptop", &["snapshot", "create", &fleet.file("empty")]).well();

    let _agent = fleet.start_agent("laptop");
    let show = || fleet.operator(&["client", "show", "laptop"]).well();
    let shown = poll_slowly(show, |shown| shown["passed_checks"][0].is_object());
    let check = &shown["passed_checks"][0];
    assert!(number(check, "bytes_read") >= UNIT as u64, "{check}");
    assert_eq!((number(check, "bytes_total") / UNIT as u64, number(check, "files_restored")), (3, 2), "{check}");
}

/// A file system in the file `disk.img`, which is mounted on the machine's source.
struct Disk<'a>(&'a Fleet);

impl Disk<'_> {
    fn sh(&self, script: &str) -> bool {
        let script = format!("PATH=$PATH:/usr/sbin:/sbin; {script}");
        run(Command::new("sh").args(["-ec", &script]).current_dir(self.0.dir.path())).code == 0
    }
}

impl Drop for Disk<'_> {
    fn drop(&mut self) {
        self.sh("umount --lazy laptop-files");
    }
}

#[test]
#[ignore = "needs root and mkfs.ext4"]
fn check_blames_the_machine_for_a_rotten_original() {
    let fleet = cluster_with_laptop(&["schedule=manual", "verify=manual"]);
    let disk = Disk(&fleet);
    assert!(disk.sh("truncate -s 32M disk.img; mkfs.ext4 -q -b 4096 disk.img; mount -o loop disk.img laptop-files"));
    let photo = fleet.path("laptop-files/photo");
    let good = noise([1], 100_000);
    // A file with a low inode number may be taken for a mapped one, and is then not compared.
    assert!(disk.sh("cd laptop-files; touch $(seq 5000) photo; rm $(seq 5000)"));
    fs::write(&photo, &good).unwrap();
    // The same goes for a file that has just changed, which the next backup reads again.
    poll_slowly(|| fleet.client("laptop", &["backup"]).well(), |made| number(made, "files_unchanged") == 1);

    assert!(disk.sh("umount laptop-files"));
    let mut image = fs::read(fleet.path("disk.img")).unwrap();
    let block = image.chunks_mut(4096).find(|block| **block == good[8192..][..4096]).unwrap();
    block[0] ^= 1;
    fs::write(fleet.path("disk.img"), image).unwrap();
    assert!(disk.sh("mount -o loop disk.img laptop-files"));

    let _agent = fleet.start_agent("laptop");
    fleet.operator(&["order", "test-restore", "client:laptop", "--wait", "2m"]);
    let failed = Issue::of_machine(&fleet, "laptop", "check_failed");
    let advice = failed.advice("differs from its intact backup");
    let again = fleet.operator(&["order", "verify", "client:laptop", "--read", "0%", "--wait", "2m"]);
    assert!(again.code == 1 && again.stdout.contains("differs"), "a check without a sample has passed: {again:?}");
    advice.command("order diagnose").run().says("laptop-files/photo");
    let address = format!("latest:{}", photo.display());
    let restore = advice.command("restore").on("laptop").filling("latest:PATH", &address);
    restore.filling("restored", &fleet.file("restored")).run();
    fs::copy(fleet.path("restored/photo"), &photo).unwrap();
    assert!(fs::read(&photo).unwrap() == good);
    advice.command("order verify").run();
    failed.assert_clears();
}
