//! Tests that `recover --to` is a stored job, which survives backups, damage and power failures.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::{
    backup::deduplication::objects,
    emergencies::lost_machine::{recover, small_fleet_with_kit},
    support::{
        fleet::{Fleet, put, run},
        trees::{assert_identical, assert_same_content, files_below, paths_below, put_noise, restored_path},
    },
};

fn caution_kinds(done: &Value) -> Vec<&str> {
    done["cautions"].as_array().unwrap().iter().map(|caution| caution["kind"].as_str().unwrap()).collect()
}

/// Kills a recovery on the machine `new` as soon as it says that it has taken over the client.
fn kill_after_takeover(fleet: &Fleet, args: &[&str]) {
    let source = ["recover", "--orchestrator", &fleet.orchestrator.said[0], "--kit-file", &fleet.file("kit")];
    let mut command = fleet.client_command("new", &[&source, args].concat());
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let has_taken_over = lines.any(|line| line.unwrap().starts_with("This machine is now"));
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(has_taken_over);
}

#[test]
fn repeated_recovery_keeps_its_snapshots_and_the_users_edits() {
    let (fleet, kit) = small_fleet_with_kit();
    let restored = restored_path(&fleet.path("source"), &fleet.path("back"));
    let args = ["--to", &fleet.file("back"), "--overwrite", "if-changed", "--yes"];
    let is_kept_for_it = || {
        let review = fleet.operator(&["snapshot", "retention", "a"]).well();
        review.to_string().contains("needed by an unfinished recovery")
    };

    // A link in place of a directory keeps the first run from finishing.
    fs::create_dir_all(&restored).unwrap();
    symlink("elsewhere", restored.join("films")).unwrap();
    kill_after_takeover(&fleet, &args);
    let machine = fleet.operator(&["client", "show", "a"]).json().to_string();
    assert!(machine.contains("recover --abandon"), "{machine}");
    assert_eq!(recover(&fleet, "new", &kit, &args).code, 3);
    fs::remove_file(restored.join("films")).unwrap();
    put(&restored.join("thesis/chapter"), "edited\n");
    fs::rename(fleet.path("source/films"), fleet.path("films")).unwrap();
    fleet.back_up("new").well();
    assert!(is_kept_for_it());

    let done = recover(&fleet, "new", &kit, &args).well();
    assert_eq!(caution_kinds(&done), ["later_unused", "edits_kept"]);
    assert!(done["cautions"][1]["message"].as_str().unwrap().contains("thesis/chapter"), "{done}");
    assert_same_content(&fleet.path("films"), &restored.join("films"));
    assert_eq!(fs::read_to_string(restored.join("thesis/chapter")).unwrap(), "edited\n");
    assert!(!is_kept_for_it());
}

#[test]
#[ignore = "variation"]
fn damaged_directories_come_from_an_older_snapshot_until_they_are_repaired() {
    let (fleet, kit) = small_fleet_with_kit();
    // Enough names give the directory nodes of its own.
    let edit_papers = |content: &str| {
        for number in 0..300 {
            put(&fleet.path(&format!("source/papers/{number}")), content);
        }
        // Otherwise timing decides whether the newest snapshot shares these directories with the older one.
        for directory in ["films", "thesis"] {
            put(&fleet.path(&format!("source/{directory}/note")), content);
        }
        fleet.back_up("a").well();
    };
    put(&fleet.path("source/papers/deleted/draft"), "older");
    let first = objects(&fleet, "/pack/");
    edit_papers("older");
    let earlier = objects(&fleet, "/pack/");
    fs::remove_dir_all(fleet.path("source/papers/deleted")).unwrap();
    edit_papers("newest");
    let mut lost = objects(&fleet, "/pack/");
    lost.retain(|pack| !earlier.contains(pack));
    let contents: Vec<Vec<u8>> = lost.iter().map(|pack| fs::read(pack).unwrap()).collect();
    for pack in lost.iter() {
        fs::remove_file(pack).unwrap();
    }

    let recover_to = |target: &str| recover(&fleet, "new", &kit, &["--to", &fleet.file(target), "--yes"]);
    let filled = recover_to("back");
    assert!(filled.code == 3 && caution_kinds(&filled.json()).contains(&"filled_from_older"), "{filled:?}");
    let papers = files_below(&restored_path(&fleet.path("source/papers"), &fleet.path("back")));
    assert!(papers.len() >= 300);
    assert!(papers.iter().any(|paper| fs::read(paper).unwrap() == b"older"));

    for (pack, bytes) in lost.iter().zip(contents) {
        fs::write(pack, bytes).unwrap();
    }
    // Without the older snapshot, nothing shows which files came from it.
    let older_packs: Vec<_> = earlier.iter().filter(|pack| !first.contains(pack)).collect();
    let older_contents: Vec<Vec<u8>> = older_packs.iter().map(|pack| fs::read(pack).unwrap()).collect();
    for pack in &older_packs {
        fs::remove_file(pack).unwrap();
    }
    fs::remove_dir_all(fleet.path("new/cache")).unwrap();
    let unsettled = recover_to("back");
    assert!(unsettled.code == 3 && caution_kinds(&unsettled.json()).contains(&"older_files"), "{unsettled:?}");
    for (pack, bytes) in older_packs.iter().zip(older_contents) {
        fs::write(pack, bytes).unwrap();
    }

    let edited = restored_path(&fleet.path("source/papers/7"), &fleet.path("back"));
    put(&edited, "edited");
    let repeated = recover_to("back").well();
    assert_eq!(caution_kinds(&repeated), ["edits_kept"]);
    assert!(repeated["cautions"][0]["message"].as_str().unwrap().contains("kept 1 file"), "{repeated}");
    put(&fleet.path("source/papers/7"), "edited");
    assert_same_content(&fleet.path("source"), &restored_path(&fleet.path("source"), &fleet.path("back")));
}

#[test]
#[ignore = "variation"]
fn finished_recovery_names_the_partial_copy_of_an_earlier_run() {
    let (fleet, kit) = small_fleet_with_kit();
    let earlier = objects(&fleet, "/pack/");
    put_noise(&fleet.path("source/video"), "video", 6 << 20);
    fleet.back_up("a").well();
    let packs = objects(&fleet, "/pack/");
    let new_packs = packs.iter().filter(|pack| !earlier.contains(pack));
    let pack = new_packs.max_by_key(|pack| fs::metadata(pack).unwrap().len()).unwrap();
    let flip_bit = || {
        let mut bytes = fs::read(pack).unwrap();
        bytes[100] ^= 1;
        fs::write(pack, bytes).unwrap();
    };
    let recover_all = || recover(&fleet, "new", &kit, &["--to", &fleet.file("back"), "--yes"]);

    flip_bit();
    let damaged = recover_all();
    assert!(damaged.code == 3 && !damaged.stdout.contains("partial copies"), "{damaged:?}");
    flip_bit();
    let done = recover_all().well().to_string();
    assert!(done.contains("partial copies") && done.contains("source/video.nuthatch-damaged"), "{done}");
}

#[test]
#[ignore = "needs root"]
fn recovery_is_unfinished_while_a_file_of_an_older_snapshot_cannot_be_removed() {
    let (fleet, kit) = small_fleet_with_kit();
    put(&fleet.path("source/deleted/draft"), "older");
    fleet.back_up("a").well();
    let earlier = objects(&fleet, "/pack/");
    fs::remove_dir_all(fleet.path("source/deleted")).unwrap();
    fleet.back_up("a").well();
    let mut lost = objects(&fleet, "/pack/");
    lost.retain(|pack| !earlier.contains(pack));
    let contents: Vec<Vec<u8>> = lost.iter().map(|pack| fs::read(pack).unwrap()).collect();
    lost.iter().for_each(|pack| fs::remove_file(pack).unwrap());
    let recover_all = || recover(&fleet, "new", &kit, &["--to", &fleet.file("back"), "--yes"]);
    recover_all();
    for (pack, bytes) in lost.iter().zip(contents) {
        fs::write(pack, bytes).unwrap();
    }

    let deleted = restored_path(&fleet.path("source/deleted"), &fleet.path("back"));
    let chattr = |change: &str| assert_eq!(run(Command::new("chattr").arg(change).arg(&deleted)).code, 0);
    chattr("+i");
    let stuck = recover_all();
    chattr("-i");
    assert!(stuck.code == 3 && caution_kinds(&stuck.json()).contains(&"older_files"), "{stuck:?}");
    recover_all().well();
    assert!(!deleted.join("draft").exists());
}

/// An ext4 file system in an image file.
struct Volume {
    image: PathBuf,
    point: PathBuf,
}

impl Volume {
    fn new(fleet: &Fleet) -> Self {
        let volume = Self { image: fleet.path("volume.img"), point: fleet.path("volume") };
        volume.sh(r#"truncate -s 200M "$0"; mkfs.ext4 -q "$0"; mkdir "$1"; mount -o loop "$0" "$1""#);
        volume
    }

    #[track_caller]
    fn sh(&self, script: &str) {
        let script = format!("PATH=$PATH:/usr/sbin:/sbin; {script}");
        let done = run(Command::new("sh").args(["-ec", &script]).args([&self.image, &self.point]));
        assert_eq!(done.code, 0, "{script}: {done:?}");
    }

    /// Stops all writing, as a power failure does. If the journal is committed first, names and attributes reach the
    /// disk without the data.
    fn shut_down(&self, commits_journal: bool) {
        let option = if commits_journal { "-f" } else { "" };
        self.sh(&format!(r#"mountpoint -q "$1"; xfs_io -x -c 'shutdown {option}' "$1""#));
    }

    /// Mounts a copy of the image. Another test's mount namespace may still hold the file system that was shut down, and
    /// the same image would then give that one again.
    fn mount_again(&self) {
        self.sh(r#"umount "$1"; cp --sparse=always "$0" "$0.new"; mv "$0.new" "$0"; mount -o loop "$0" "$1""#);
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.point).status();
    }
}

/// Small files, files that span waves, and links.
fn make_home(home: &Path) {
    for number in 0..120_u8 {
        let len = if number % 40 == 20 { 5_000_000 } else { 700 * usize::from(number) };
        put_noise(&home.join(format!("{}/{number}", number / 10)), [number], len);
    }
    fs::hard_link(home.join("0/5"), home.join("1/link")).unwrap();
    symlink("../0/5", home.join("1/symlink")).unwrap();
}

/// Recovers onto ext4 in a loop device, which also holds the client's data directory. Each round shuts the file system
/// down at a later point, mounts it again and repeats the command. The result must equal the source.
fn recover_through_shutdowns(rounds: usize) {
    let (fleet, _) = small_fleet_with_kit();
    let source = fleet.path("source");
    make_home(&source.join("home"));
    fleet.back_up("a").well();
    let entries = paths_below(&source).len();
    let volume = Volume::new(&fleet);
    let back = fleet.file("volume/back");
    let restored = restored_path(&source, back.as_ref());
    let args = [
        "recover",
        "--orchestrator",
        &fleet.orchestrator.said[0],
        "--kit-file",
        &fleet.file("kit"),
        "--to",
        &back,
        "--yes",
    ];

    for round in 0..rounds {
        let mut command = fleet.client_command("volume/new", &args);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let enough = 1 + entries * round / rounds;
        while paths_below(&restored).len() < enough && child.try_wait().unwrap().is_none() {
            thread::sleep(Duration::from_millis(1));
        }
        // The pause keeps the recovery from finishing on a busy machine, before the shutdown has started.
        if child.try_wait().unwrap().is_none() {
            kill_process(Pid::from_child(&child), Signal::STOP).unwrap();
        }
        let commits_journal = round % 3 != 2;
        volume.shut_down(commits_journal);
        let _ = child.kill();
        let has_finished = child.wait().unwrap().success();
        volume.mount_again();

        if !has_finished {
            let repeated = fleet.client("volume/new", &args);
            // The end of the job may have been stored just before the shutdown.
            let was_complete = repeated.code == 1 && repeated.stdout.contains("is not empty");
            assert!(repeated.code == 0 || was_complete, "round {round}: {repeated:?}");
        }
        assert_identical(&source, &restored);
        fs::remove_dir_all(&back).unwrap();
        volume.sh(r#"sync -f "$1""#);
    }
}

#[test]
#[ignore = "needs root, a loop device, xfs_io and rsync"]
fn repeated_recovery_is_exact_after_a_few_shutdowns() {
    recover_through_shutdowns(3);
}

#[test]
#[ignore = "needs root, a loop device, xfs_io and rsync, and is slow"]
fn thirty_shutdowns_each_end_in_an_exact_recovery() {
    recover_through_shutdowns(30);
}
