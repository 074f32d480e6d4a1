//! The cures for files that are stored torn, and the snapshots that stay meanwhile.

use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    sync::{Arc, Weak},
};

use serde_json::Value;

use super::{advice::Issue, cluster_with_laptop};
use crate::support::{agent::eventually, fleet::put};

const IMAGE_BYTES: u64 = 4 << 20;

/// Rewrites the first and the last bytes of a file without a pause, until its owner drops it.
fn keep_writing(file: &Weak<File>) {
    let mut counter = 0_u64;
    while let Some(file) = file.upgrade() {
        counter += 1;
        for offset in [0, IMAGE_BYTES] {
            file.write_all_at(&counter.to_le_bytes(), offset).unwrap();
        }
    }
}

#[test]
#[ignore = "variation"]
pub fn advice_cures_a_torn_file_whose_last_consistent_snapshot_stays_meanwhile() {
    let fleet = cluster_with_laptop(&["retention_holds=false"]);
    let image = fleet.file("vm/image");
    put(image.as_ref(), &"x".repeat(IMAGE_BYTES as usize));
    fleet.set(
        "client:laptop",
        &["--job", "vm", &format!("sources={}", fleet.file("vm")), "keep_last=1", "fs_snapshot=off"],
    );
    let back_up = || fleet.client("laptop", &["backup", "--job", "vm"]);
    let is_protected = || fleet.operator(&["client", "show", "laptop"]).well()["protected"] == true;
    let last_consistent = || {
        let review = fleet.operator(&["snapshot", "retention", "laptop"]).well();
        let is_consistent = |snapshot: &&Value| snapshot["reasons"].to_string().contains("last consistent version");
        review["snapshots"].as_array().unwrap().iter().find(is_consistent).cloned()
    };
    fleet.client("laptop", &["backup"]).well();
    back_up().well();
    assert!(is_protected());

    let open_image = Arc::new(File::options().write(true).open(&image).unwrap());
    let for_writer = Arc::downgrade(&open_image);
    std::thread::spawn(move || keep_writing(&for_writer));
    eventually(back_up, |done| done.code == 3);
    assert!(!is_protected());
    assert_eq!(last_consistent().unwrap()["state"], "keep");

    let issue = Issue::of_machine(&fleet, "laptop", "inconsistent");
    let advice = issue.advice("Job vm: 1 file");
    advice.says("--job vm fs_snapshot=auto").command("policy set client:laptop --job").run();
    let accept = advice.command("policy set client:laptop allow_inconsistent+=PATH");
    accept.filling("allow_inconsistent+=PATH", &format!("allow_inconsistent+={image}")).run();
    back_up().well();
    drop(open_image);

    issue.assert_clears();
    assert!(is_protected());
    assert_eq!(last_consistent(), None);
}
