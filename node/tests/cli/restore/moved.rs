//! Tests of reading a storage from which the machine has moved.

use crate::{
    emergencies::recovery_kits::keep,
    support::{
        agent::eventually,
        fleet::{Fleet, nuthatch, put, run},
    },
};

#[test]
#[ignore = "variation"]
fn a_former_storage_does_not_pass_off_its_files_as_the_newest() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    keep(&fleet, "a", "kit");
    let back_up = |text: &str| {
        put(&fleet.path("source/thesis"), text);
        fleet.back_up("a").well()["snapshot"].as_str().unwrap().to_owned()
    };
    let dump = |snapshot: &str| {
        let mut command = nuthatch();
        command.args([
            "dump",
            &format!("{snapshot}:{}", fleet.file("source/thesis")),
            "--kit-file",
            &fleet.file("kit"),
        ]);
        command.args(["--from-storage", &fleet.storage.said[0], "--bucket", "bucket", "--prefix", "fleet"]);
        run(command.args(["--access-key-file", &fleet.file("access"), "--secret-key-file", &fleet.file("secret")]))
    };
    let old = back_up("old");
    assert_eq!(dump("latest").code, 0);

    fleet.add_storage("second", &["--prefix", "second"]).well();
    fleet.set("client:a", &["storage=second"]);
    back_up("new");
    let stale = eventually(|| dump("latest"), |done| done.code == 3);
    assert!(stale.stdout == "old" && stale.stderr.contains("has moved to another storage"), "{stale:?}");
    assert_eq!(dump(&old).code, 0);

    fleet.set("client:a", &["storage=main"]);
    back_up("back");
    let current = dump("latest");
    assert_eq!((current.code, &*current.stdout), (0, "back"), "{current:?}");
}
