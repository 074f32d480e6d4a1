//! Tests that `recover --to` restores a machine's last state from its snapshots.

#[path = "../../../../actors/repo/tests/last_state/model.rs"]
pub mod model;

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use proptest::prelude::*;
use serde_json::{Value, json};

use self::model::{Machine, Model, Tree, histories};
use crate::{
    emergencies::{lost_machine::recover, recovery_kits::words},
    support::{
        fleet::{Done, put},
        host::split_line,
        shared_fleet::{Member, SharedFleet},
        trees::{Noise, assert_same_content, files_below, paths_below, put_noise_files, restored_path},
    },
};

/// A machine whose files are in `source`.
struct Desk<'a> {
    member: Member<'a>,
    imports: u32,
}

impl<'a> Desk<'a> {
    fn new(shared: &'a SharedFleet) -> Self {
        let member = shared.enroll();
        fs::create_dir(member.path("source")).unwrap();
        Self { member, imports: 0 }
    }

    fn kit(&self) -> String {
        words(self.member.fleet, &self.member.name)
    }

    /// Runs `recover` on the machine's replacement.
    fn replace(&self, kit: &str, args: &[&str]) -> Done {
        recover(self.member.fleet, &format!("{}-new", self.member.name), kit, args)
    }

    fn source(&self, path: impl AsRef<Path>) -> PathBuf {
        self.member.path("source").join(path)
    }

    fn source_text(&self, path: &str) -> String {
        self.source(path).to_str().unwrap().to_owned()
    }

    /// Runs `recover --to back` on the replacement.
    fn recover(&self, kit: &str, more: &[&str]) -> Value {
        self.replace(kit, &[&["--to", &self.member.file("back")], more].concat()).well()
    }

    fn recovered(&self) -> Tree {
        let root = restored_path(&self.source(""), &self.member.path("back"));
        let entry = |path: &PathBuf| (path.strip_prefix(&root).unwrap().into(), fs::read_to_string(path).ok());
        paths_below(&root).iter().map(entry).collect()
    }
}

impl Machine for Desk<'_> {
    fn remove(&mut self, path: &Path) {
        let path = self.source(path);
        fs::remove_file(&path).or_else(|_| fs::remove_dir(&path)).unwrap();
    }

    fn put(&mut self, path: &Path, content: Option<&str>) {
        match content {
            Some(content) => put(&self.source(path), content),
            None => fs::create_dir(self.source(path)).unwrap(),
        }
    }

    fn back_up(&mut self, sources: &[&str]) {
        // A new series inherits another's suspicion that an emptied source is a missing disk, until it is touched.
        for directory in paths_below(&self.source("")).iter().filter(|path| path.is_dir()) {
            fs::File::open(directory).unwrap().set_modified(std::time::SystemTime::now()).unwrap();
        }
        let paths: Vec<String> = sources.iter().map(|source| self.source_text(source)).collect();
        let args: Vec<&str> = ["snapshot", "create"].into_iter().chain(paths.iter().map(String::as_str)).collect();
        // A missing or emptied source is a file error.
        let done = self.member.run(&args);
        assert!(done.json()["snapshot"].is_string(), "{done:?}");
    }

    fn import(&mut self, sources: &[&str], entries: &Tree, is_old: bool) {
        let file = self.member.file("archive.tar");
        let mut archive = tar::Builder::new(fs::File::create(&file).unwrap());
        for path in entries.keys().map(|path| self.source(path)) {
            archive.append_path_with_name(&path, path.strip_prefix("/").unwrap()).unwrap();
        }
        archive.finish().unwrap();
        self.imports += 1;
        let time = if is_old { format!("{}-01-01", 1990 + self.imports) } else { "0s".into() };
        let options: Vec<String> = sources.iter().map(|it| format!("--source={}", self.source_text(it))).collect();
        let args = ["import", "tar", &file, "--time", &time].into_iter().chain(options.iter().map(String::as_str));
        self.member.run(&args.collect::<Vec<_>>()).well();
    }
}

proptest! {
    // The tests of `repo` play hundreds of histories in memory.
    #![proptest_config(ProptestConfig {
        cases: 3, max_shrink_iters: 0, failure_persistence: None, ..ProptestConfig::default()
    })]
    #[test]
    #[ignore = "variation"]
    fn recover_restores_each_path_from_the_newest_backup_that_covered_it(history in histories(20)) {
        let shared = SharedFleet::start();
        let mut desk = Desk::new(&shared);
        let model = Model::play(&history, &mut desk);
        let done = desk.replace(&desk.kit(), &["--to", &desk.member.file("back"), "--yes"]);
        // A source that the last backup found emptied may be a disk that was not mounted.
        let has_emptied_source = done.stdout.contains("it is empty but was not empty before");
        prop_assert_eq!(done.code, if has_emptied_source { 3 } else { 0 }, "{:?}", done);
        prop_assert_eq!(desk.recovered(), model.last_state());
    }
}

#[test]
fn preview_lists_the_snapshots_and_first_restores_no_deleted_file() {
    let shared = SharedFleet::start();
    let mut desk = Desk::new(&shared);
    for path in ["home/deleted", "home/letter", "home/film.iso", "srv/page"] {
        desk.put(path.as_ref(), Some("old"));
    }
    desk.back_up(&["home/letter"]);
    desk.back_up(&["home", "srv"]);
    desk.remove("home/deleted".as_ref());
    desk.put("home/letter".as_ref(), Some("new"));
    desk.back_up(&["home"]);
    let listed = desk.member.run(&["snapshot", "list"]).well()["snapshots"].clone();
    let kit = desk.kit();
    desk.replace(&kit, &["--yes"]).well();

    let preview = desk.recover(&kit, &[]);
    let planned = preview["planned"].as_array().unwrap().iter().map(|it| json!([it["snapshot"], it["paths"]]));
    let expected = [(2, "home"), (1, "srv")].map(|(at, path)| json!([listed[at]["id"], [desk.source(path)]]));
    assert_eq!(planned.collect::<Vec<_>>(), expected);
    let short = |at: usize| &listed[at]["id"].as_str().unwrap()[..8];
    assert!(preview["would"][1].as_str().unwrap().contains(&format!("srv from snapshot {} of 2", short(1))));
    assert!(preview["notes"].to_string().contains(&format!("snapshot {} of", short(0))), "{preview}");
    assert!(!desk.member.path("back").exists());

    let deleted = desk.source_text("home/deleted");
    let home = desk.source_text("home");
    desk.recover(&kit, &["--first", &deleted, "--first", &home, "--exclude", "*.iso", "--numeric-owners", "--yes"]);
    let expected = [("home", None), ("home/letter", Some("new")), ("srv", None), ("srv/page", Some("old"))];
    assert_eq!(desk.recovered(), expected.map(|(path, content)| (path.into(), content.map(Into::into))).into());
}

#[test]
#[ignore = "variation"]
fn recovery_names_the_snapshots_that_have_more_files() {
    let shared = SharedFleet::start();
    exclusion_of_a_newer_series_is_named_with_the_snapshot_that_has_the_files(Desk::new(&shared));
    each_exclusion_is_named_with_the_last_snapshot_that_lacks_it(Desk::new(&shared));
    backup_of_a_blank_replacement_does_not_silently_win(Desk::new(&shared));
}

fn exclusion_of_a_newer_series_is_named_with_the_snapshot_that_has_the_files(mut desk: Desk<'_>) {
    for path in ["home/letter", "home/videos/one", "srv/page"] {
        desk.put(path.as_ref(), Some("old"));
    }
    desk.back_up(&["home", "srv"]);
    for _ in 0..2 {
        desk.member.run(&["snapshot", "create", &desk.source_text("home"), "--exclude", "videos"]).well();
    }
    let done = desk.recover(&desk.kit(), &["--yes"]);
    assert!(!desk.recovered().contains_key(Path::new("home/videos")));
    let mut notes = done["notes"].as_array().unwrap().iter().filter_map(Value::as_str);
    let advice = notes.find_map(|note| note.split_once("excludes less. To get its files, run `nuthatch ")).unwrap().1;
    let advice = advice.split('`').next().unwrap();
    let cautions = done["cautions"].as_array().unwrap();
    assert_eq!(cautions.iter().filter(|caution| caution["kind"] == "excluded").count(), 1, "{done}");
    let command = advice.replace('\'', "").replace("DIRECTORY", &desk.member.file("older"));
    crate::support::fleet::run(crate::support::fleet::nuthatch().args(split_line(&command)).arg("--json")).well();
    assert_same_content(&desk.source(""), &restored_path(&desk.source(""), &desk.member.path("older")));
}

fn each_exclusion_is_named_with_the_last_snapshot_that_lacks_it(mut desk: Desk<'_>) {
    for path in ["home/letter", "home/scans/one", "home/music/one", "home/videos/one"] {
        desk.put(path.as_ref(), Some("old"));
    }
    let home = desk.source_text("home");
    let scans = format!("--exclude={}", desk.source_text("home/scans"));
    let all = ["snapshot", "create", &home, &scans, "--exclude=music", "--exclude=videos"];
    let ids = [3, 5, 6].map(|count| desk.member.run(&all[..count]).well()["snapshot"].clone());

    let done = desk.recover(&desk.kit(), &["--yes"]);
    let notes = done["notes"].as_array().unwrap();
    for (id, rule) in [(&ids[0], "scans'"), (&ids[0], "music'"), (&ids[1], "videos'")] {
        let advice = format!("nuthatch restore {} DIRECTORY", &id.as_str().unwrap()[..8]);
        let mut notes = notes.iter().filter_map(Value::as_str);
        assert!(notes.any(|note| note.contains(rule) && note.contains(&advice)), "{done}");
    }
}

fn backup_of_a_blank_replacement_does_not_silently_win(mut desk: Desk<'_>) {
    put_noise_files(&desk.source("home/photos"), Noise { mebibytes: 2, seed: 1 });
    desk.back_up(&["home"]);
    fs::remove_dir_all(desk.source("home/photos")).unwrap();
    desk.put("home/.bashrc".as_ref(), Some("fresh"));
    desk.back_up(&["home"]);
    let listed = desk.member.run(&["snapshot", "list"]).well();
    let good = &listed["snapshots"][0]["id"].as_str().unwrap()[..8];
    let kit = desk.kit();
    desk.replace(&kit, &["--to", &desk.member.file("back"), "--yes"]).fails(1, "invalid", &["--at last-good"]);
    let done = desk.recover(&kit, &["--yes", "--at", "now"]);
    assert!(done["notes"].to_string().contains(good), "{done}");
}

#[test]
#[ignore = "variation"]
fn recovery_gets_past_missing_sources_obstacles_and_lost_snapshots() {
    let shared = SharedFleet::start();
    missing_sources_of_the_policy_come_from_the_last_backup_that_had_them(Desk::new(&shared));
    repeated_run_continues_and_spares_the_urgent_database_with_its_wal(Desk::new(&shared));
    lost_newest_snapshot_is_named_and_its_predecessor_restored(Desk::new(&shared));
}

fn missing_sources_of_the_policy_come_from_the_last_backup_that_had_them(mut desk: Desk<'_>) {
    for path in ["home/letter", "photos/one", "disks/a/film"] {
        desk.put(path.as_ref(), Some("old"));
    }
    put_noise_files(&desk.source("photos/large"), Noise { mebibytes: 2, seed: 1 });
    let sources = ["home", "photos", "disks/*"].map(|name| format!("sources={}", desk.source_text(name)));
    desk.member.set_policy(&[&sources[0], &sources[1], &sources[2]]);
    desk.member.run(&["backup"]).well();
    desk.put("home/letter".as_ref(), Some("new"));
    for lost in ["photos", "disks/a"] {
        fs::remove_dir_all(desk.source(lost)).unwrap();
        assert_ne!(desk.member.run(&["backup"]).code, 0);
    }
    let done = desk.recover(&desk.kit(), &["--yes"]);
    assert!(!done["notes"].to_string().contains("Files may be missing"), "{done}");
    let recovered = desk.recovered();
    let contents = ["home/letter", "photos/one", "disks/a/film"].map(|path| recovered[Path::new(path)].as_deref());
    assert_eq!(contents, [Some("new"), Some("old"), Some("old")]);
}

fn repeated_run_continues_and_spares_the_urgent_database_with_its_wal(mut desk: Desk<'_>) {
    for path in ["home/app.db", "home/app.db-wal", "home/papers/letter"] {
        desk.put(path.as_ref(), Some("old"));
    }
    desk.back_up(&["home"]);
    let kit = desk.kit();
    let home = desk.member.path("back").join(desk.source("home").strip_prefix("/").unwrap());
    let back = desk.member.file("back");
    let database = desk.source_text("home/app.db");
    let args = ["--to", &back, "--first", &database, "--overwrite", "if-changed", "--yes"];

    // A link in place of a directory keeps the first run from finishing.
    fs::create_dir_all(&home).unwrap();
    std::os::unix::fs::symlink("elsewhere", home.join("papers")).unwrap();
    assert_eq!(desk.replace(&kit, &args).code, 3);
    assert!(home.join("app.db-wal").exists());
    put(&home.join("app.db"), "edited");
    fs::remove_file(home.join("app.db-wal")).unwrap();
    fs::remove_file(home.join("papers")).unwrap();

    desk.replace(&kit, &args).well();
    assert_eq!(fs::read_to_string(home.join("app.db")).unwrap(), "edited");
    assert!(!home.join("app.db-wal").exists() && home.join("papers/letter").exists());
}

fn lost_newest_snapshot_is_named_and_its_predecessor_restored(mut desk: Desk<'_>) {
    for content in ["old", "new"] {
        desk.put("home/letter".as_ref(), Some(content));
        desk.back_up(&["home"]);
    }
    let listed = desk.member.run(&["snapshot", "list"]).well();
    let newest = listed["snapshots"][1]["id"].as_str().unwrap();
    let objects = files_below(&desk.member.fleet.path("storage")).into_iter();
    for path in objects.filter(|path| path.to_str().unwrap().contains(newest)) {
        fs::remove_file(path).unwrap();
    }
    let done = desk.replace(&desk.kit(), &["--to", &desk.member.file("back"), "--yes"]);
    let caution = &done.json()["cautions"][0];
    assert!(
        done.code == 3 && caution["kind"] == "unreadable" && caution.to_string().contains(&newest[..8]),
        "{done:?}"
    );
    assert_eq!(desk.recovered()[Path::new("home/letter")].as_deref(), Some("old"));
}

#[test]
#[ignore = "needs root"]
fn owners_agree_with_the_restored_accounts_and_can_reach_their_files() {
    let shared = SharedFleet::start();
    let desk = Desk::new(&shared);
    // On the old machine, the account `daemon` had another number. Its files and /etc are in separate snapshots.
    for (name, source, uid) in [("srv/data", "/srv", 4321), ("etc/passwd", "/etc", 0)] {
        let file = desk.member.file(&format!("{uid}.tar"));
        let mut header = tar::Header::new_gnu();
        header.set_uid(uid);
        header.set_gid(0);
        header.set_username(if uid == 0 { "root" } else { "daemon" }).unwrap();
        header.set_mode(0o644);
        header.set_mtime(1);
        header.set_size(0);
        let mut archive = tar::Builder::new(fs::File::create(&file).unwrap());
        archive.append_data(&mut header, name, std::io::empty()).unwrap();
        archive.finish().unwrap();
        desk.member.run(&["import", "tar", &file, "--source", source]).well();
    }
    let kit = desk.kit();
    let owner = || desk.member.path("back/srv/data").metadata().unwrap().uid();
    desk.recover(&kit, &["--first", "/srv", "--yes"]);
    assert_eq!(owner(), 4321);
    assert_eq!(desk.member.path("back").metadata().unwrap().mode() & 0o7777, 0o755);

    fs::remove_dir_all(desk.member.path("back")).unwrap();
    desk.recover(&kit, &["--exclude", "/etc/{passwd,group,shadow,gshadow}", "--yes"]);
    assert_ne!(owner(), 4321);
}
