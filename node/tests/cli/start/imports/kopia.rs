//! Imports of what Kopia 0.23.1 printed for invented files.

use super::*;

/// The recordings, and the script `kopia` that replays them.
pub const RECORDINGS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/samples/kopia");
/// The snapshot of `/srv/odd`, which has all kinds of entries.
const ODD: &str = "08b5cbe0453aea01b54a89b384d80dfc";

pub(super) fn import(fleet: &Fleet, recording: &Path, more: &[&str]) -> Done {
    let program = format!("{RECORDINGS}/kopia");
    let mut command = fleet.client_command("c", &["import", "kopia", "--json", "--program", &program]);
    run(command.args(more).env("RECORDED", recording))
}

#[test]
fn a_history_of_kopia_resumes_after_a_failure_and_respects_forget() {
    let fleet = enrolled();
    let recording = fleet.path("kopia");
    succeed(Command::new("cp").args(["-r", "--no-preserve=mode", &format!("{RECORDINGS}/odd")]).arg(&recording));
    let import_odd = |more: &[&str]| import(&fleet, &recording, more);
    let states = |done: &Done| json!([0, 1, 2].map(|row| done.json()["snapshots"][row]["state"].clone()));

    let failure = recording.join(format!("{ODD}.fails"));
    put(&failure, "");
    let first = import_odd(&[]);
    first.fails(1, "invalid", &["1 snapshot could not be imported"]);
    assert_eq!((states(&first), snapshots(&fleet).len()), (json!(["failed", "imported", "imported"]), 2));
    fs::remove_file(failure).unwrap();
    let second = import_odd(&[]);
    assert_eq!((second.code, states(&second)), (3, json!(["imported", "present", "present"])));
    for note in ["Kopia has never completed a backup of /srv/big", "only the snapshots of root@pc"] {
        assert!(second.stdout.contains(note), "{second:?}");
    }

    let [odd, file] = [0, 1].map(|row| second.json()["snapshots"][row]["snapshot"].clone());
    let listed = snapshots(&fleet).into_iter().find(|snapshot| snapshot["id"] == odd).unwrap();
    assert_eq!(json!([listed["taken_ms"], listed["tags"]]), json!([1_718_020_800_000_u64, ["env:prod"]]));
    let entries = fleet.client("c", &["ls", &format!("{}:/srv/odd", odd.as_str().unwrap())]).stdout;
    let entries: Vec<Value> = entries.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let mode =
        |name: &str| entries.iter().find(|entry| entry["path"] == format!("/srv/odd/{name}")).unwrap()["mode"].clone();
    assert_eq!(["suid", "sgid", "sticky"].map(mode), [0o4755, 0o2755, 0o1777]);
    assert_eq!(fs::read(restored(&fleet, &file, "/srv/app.conf").join("app.conf")).unwrap().len(), 7);

    // Kopia has merged two pairs of Latin-1 names, one of them directories.
    let merged = import(&fleet, &Path::new(RECORDINGS).join("latin1"), &[]);
    let row = merged.json()["snapshots"][0].clone();
    assert!(merged.code == 3 && row["problems"] == 1 && merged.stdout.contains("lost 3 of the entries"), "{merged:?}");
    assert!(restored(&fleet, &row["snapshot"], "/srv/latin").join("ok").exists());

    // These four have no export.
    let bare = fleet.path("bare");
    fs::create_dir(&bare).unwrap();
    for name in ["list.json", "manifests.json"] {
        fs::copy(format!("{RECORDINGS}/pinned/{name}"), bare.join(name)).unwrap();
    }
    import(&fleet, &bare, &[]).fails(1, "invalid", &["3 failures in a row", "--keep-going"]);
    import(&fleet, &bare, &["--keep-going"]).fails(1, "invalid", &["4 snapshots could not be imported"]);

    // This comes last, because a forgotten import is recognised by its time, which the recordings share.
    fleet.operator(&["snapshot", "forget", "--client", "c", odd.as_str().unwrap(), "--yes"]).well();
    assert_eq!(states(&import_odd(&[])), json!(["forgotten", "present", "present"]));
    assert_eq!(import_odd(&["--snapshot", &ODD[..8]]).well()["imported"], 1);

    let lock = File::open(fleet.path("c/import")).unwrap();
    rustix::fs::flock(&lock, FlockOperation::LockExclusive).unwrap();
    import_odd(&[]).fails(1, "busy", &["another import is running"]);
}

#[test]
#[ignore = "variation"]
fn pin_of_a_later_import_is_kept_by_a_second_acceptance() {
    let fleet = enrolled();
    fleet.set("cluster", &["keep_last=1"]);
    let recording = Path::new(RECORDINGS).join("pinned");
    let [newest, pinned] = ["8ae5a60c", "c2b43244"].map(|original| {
        let imported = import(&fleet, &recording, &["--snapshot", original]).well();
        assert_eq!(imported["imported"], 1, "{imported}");
        fleet.operator(&["snapshot", "retention", "c", "--accept-imports", "--yes"]).well();
        imported["snapshots"][0]["snapshot"].clone()
    });

    let listed = snapshots(&fleet);
    let pin_of = |id: &Value| listed.iter().find(|snapshot| snapshot["id"] == *id).map(|found| found["pinned"].clone());
    assert_eq!([pin_of(&newest), pin_of(&pinned)], [Some(json!(false)), Some(json!(true))], "{listed:?}");
}
