//! Compares every reader with a plain model, on random histories of three overlapping jobs.

mod pages;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use proptest::{collection::vec, prelude::*, sample::select};
use protocol::time::UnixMillis;

use super::mount::Mounted;
use crate::{
    emergencies::{lost_machine::recover, recovery_kits::words},
    support::{
        fleet::put,
        shared_fleet::{Member, SharedFleet},
        trees::{files_below, restored_path},
    },
};

const JOBS: [&str; 3] = ["main", "one", "two"];
/// Each always has the file `keep`, so that no source looks like a disk that is not mounted.
const DIRECTORIES: [&str; 6] = ["top", "top/a", "top/a/x", "top/a/y", "top/b", "top/b/x"];
const NAMES: [&str; 3] = ["note", "film.iso", "app.log"];
const PATTERNS: [&str; 2] = ["*.iso", "*.log"];

type Files = BTreeMap<PathBuf, String>;

#[derive(Debug, Clone)]
struct Job {
    source: &'static str,
    excluded_directory: Option<&'static str>,
    excluded_pattern: Option<&'static str>,
}

impl Job {
    fn covers(&self, file: &Path) -> bool {
        file.starts_with(self.source) && self.excluded_directory.is_none_or(|directory| !file.starts_with(directory))
    }

    fn stores(&self, file: &Path) -> bool {
        let is_excluded = self.excluded_pattern.is_some_and(|pattern| file.to_str().unwrap().ends_with(&pattern[1..]));
        self.covers(file) && !is_excluded
    }
}

#[derive(Debug, Clone)]
enum Step {
    Write(PathBuf),
    Delete(PathBuf),
    BackUp(usize),
}

/// A backup, with all the files that the machine had then.
struct Backup {
    job: usize,
    taken: UnixMillis,
    files: Files,
}

/// The newest backup that covers a file's directory says whether it existed. The newest job that has stored it
/// supplies it.
fn model(jobs: &[Job], backups: &[Backup]) -> Files {
    let mut newest_of_jobs: Vec<&Backup> = Vec::new();
    for backup in backups.iter().rev() {
        if newest_of_jobs.iter().all(|newer| newer.job != backup.job) {
            newest_of_jobs.push(backup);
        }
    }

    let mut state = Files::new();
    for file in backups.iter().flat_map(|backup| backup.files.keys()) {
        let witness = newest_of_jobs.iter().find(|backup| jobs[backup.job].covers(file));
        let has_existed = witness.is_some_and(|backup| backup.files.contains_key(file));
        let mut storing = newest_of_jobs.iter().filter(|backup| jobs[backup.job].stores(file));
        if has_existed && let Some(content) = storing.find_map(|backup| backup.files.get(file)) {
            state.insert(file.clone(), content.clone());
        }
    }
    state
}

fn job(sources: &'static [&'static str]) -> impl Strategy<Value = Job> {
    let exclusions = (proptest::option::of(select(&DIRECTORIES[1..])), proptest::option::of(select(&PATTERNS[..])));
    (select(sources), exclusions).prop_map(|(source, (directory, excluded_pattern))| {
        let is_inside = |directory: &&str| *directory != source && Path::new(directory).starts_with(source);
        Job { source, excluded_directory: directory.filter(is_inside), excluded_pattern }
    })
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let file =
        || (select(&DIRECTORIES[..]), select(&NAMES[..])).prop_map(|(parent, name)| Path::new(parent).join(name));
    let step = prop_oneof![
        4 => file().prop_map(Step::Write),
        3 => file().prop_map(Step::Delete),
        2 => (0..JOBS.len()).prop_map(Step::BackUp),
    ];
    vec(step, 25..35)
}

fn set_jobs(machine: &Member<'_>, jobs: &[Job]) {
    for (name, job) in JOBS.iter().zip(jobs) {
        let exclusions = job.excluded_directory.map(|it| machine.file(it)).into_iter();
        let exclusions = exclusions.chain(job.excluded_pattern.map(String::from));
        let mut settings: Vec<String> = exclusions.map(|exclusion| format!("exclude+={exclusion}")).collect();
        settings.extend([format!("sources={}", machine.file(job.source)), "schedule=manual".into()]);
        machine.set_policy(&Vec::from_iter(["--job", name].into_iter().chain(settings.iter().map(String::as_str))));
    }
}

fn play(machine: &Member<'_>, steps: Vec<Step>) -> Vec<Backup> {
    let names = || NAMES.iter().chain(&["keep"]);
    let first_files = DIRECTORIES.iter().flat_map(|parent| names().map(move |name| Path::new(parent).join(name)));
    let mut files = Files::new();
    let mut backups = Vec::new();
    for (number, step) in first_files.map(Step::Write).chain([Step::BackUp(0)]).chain(steps).enumerate() {
        match step {
            Step::Write(file) => {
                put(&machine.path("").join(&file), &number.to_string());
                files.insert(file, number.to_string());
            }
            Step::Delete(file) if files.remove(&file).is_some() => {
                fs::remove_file(machine.path("").join(file)).unwrap()
            }
            Step::Delete(_) => {}
            Step::BackUp(job) => {
                machine.run(&["backup", "--job", JOBS[job]]).well();
                backups.push(Backup { job, taken: UnixMillis(0), files: files.clone() });
            }
        }
    }

    let listed = machine.run(&["snapshots"]).well();
    for (backup, listed) in backups.iter_mut().zip(listed["snapshots"].as_array().unwrap()) {
        backup.taken = UnixMillis(listed["taken_ms"].as_u64().unwrap());
    }
    backups
}

/// The value of `--at` that ends with a backup. A time includes the second that follows it.
fn just_after(backup: &Backup) -> String {
    jiff::Timestamp::from_millisecond(backup.taken.0.cast_signed() - 999).map(|time| format!("{time:.3}")).unwrap()
}

/// The files in `copy`, as if it were `folder`.
fn read(copy: &Path, folder: &str) -> Files {
    let in_folder = |file: &Path| Path::new(folder).join(file.strip_prefix(copy).unwrap());
    files_below(copy).iter().map(|file| (in_folder(file), fs::read_to_string(file).unwrap())).collect()
}

/// The paths of the files in the JSON lines of a command, relative to the machine's directory.
fn listed_files(machine: &Member<'_>, args: &[&str]) -> BTreeSet<PathBuf> {
    let done = machine.run(args);
    assert_eq!(done.code, 0, "{done:?}");
    let lines = done.stdout.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let files = lines.filter(|line| line["kind"] == "file" && line["change"] != "metadata");
    files.map(|line| Path::new(line["path"].as_str().unwrap()).strip_prefix(machine.path("")).unwrap().into()).collect()
}

/// The files that are not the same in two states.
fn differences(before: &Files, after: &Files) -> BTreeSet<PathBuf> {
    before.keys().chain(after.keys()).filter(|file| before.get(*file) != after.get(*file)).cloned().collect()
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: std::env::var("PROPTEST_CASES").map_or(3, |cases| cases.parse().unwrap()),
        max_shrink_iters: 0,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]
    #[test]
    #[ignore = "needs root and FUSE"]
    fn every_command_gives_the_state_of_the_model_at_each_moment(
        jobs in [job(&DIRECTORIES[..1]), job(&DIRECTORIES), job(&DIRECTORIES)],
        steps in steps(),
        folders in vec(select(&DIRECTORIES[..]), 4),
        recovered in any::<prop::sample::Index>(),
    ) {
        let shared = SharedFleet::start();
        let machine = shared.enroll();
        set_jobs(&machine, &jobs);
        let backups = play(&machine, steps);

        for (count, folder) in (1..=backups.len()).rev().zip(folders.iter().cycle()) {
            let mut expected = model(&jobs, &backups[..count]);
            expected.retain(|file, _| file.starts_with(folder));
            let address = format!("latest:{}", machine.file(folder));
            let out = format!("out-{count}");
            let at = just_after(&backups[count - 1]);
            let restore = ["restore", &address, &machine.file(&out), "--at", &at];
            let done = machine.run(&restore);
            if expected.is_empty() {
                done.fails(1, "not_found", &[]);
            } else {
                done.well();
                prop_assert_eq!(&read(&machine.path(&out), folder), &expected, "{} after backup {}", folder, count);
                let listed = listed_files(&machine, &["ls", &address, "--recursive", "--at", &at]);
                prop_assert_eq!(listed, expected.keys().cloned().collect(), "{} after backup {}", folder, count);

                for file in files_below(&machine.path(&out)) {
                    put(&file, "edited");
                    put(&file.with_file_name("extra"), "new");
                }
                machine.run(&[&restore[..], &["--overwrite", "if-changed", "--delete", "--yes"]].concat()).well();
                prop_assert_eq!(read(&machine.path(&out), folder), expected, "{} after backup {}", folder, count);
            }
        }

        machine.run(&["dump", &format!("latest:{}", machine.file("top")), "--target", &machine.file("top.tar")]).well();
        tar::Archive::new(fs::File::open(machine.path("top.tar")).unwrap()).unpack(machine.path("tar")).unwrap();
        prop_assert_eq!(read(&machine.path("tar/top"), "top"), model(&jobs, &backups));

        machine.run(&["restore", "latest", &machine.file("whole")]).well();
        prop_assert_eq!(read(&restored_path(&machine.path("top"), &machine.path("whole")), "top"), model(&jobs, &backups));

        let mounted = Mounted::start(machine.fleet.client_command(&machine.name, &["mount"]), machine.path("mount"));
        for latest in ["latest", "snapshots/latest"] {
            prop_assert_eq!(read(&mounted.path(latest, &machine.path("top")), "top"), model(&jobs, &backups));
        }
        drop(mounted);

        if let Some((previous, _)) = backups.iter().enumerate().rev().filter(|(_, backup)| backup.job == 0).nth(1) {
            let expected = differences(&model(&jobs, &backups[..=previous]), &model(&jobs, &backups));
            prop_assert_eq!(listed_files(&machine, &["diff"]), expected);
        }
        pages::compare(&machine, &jobs, &backups, &folders);

        let count = 1 + recovered.index(backups.len());
        let options = ["--to", &machine.file("back"), "--at", &just_after(&backups[count - 1]), "--yes"];
        recover(machine.fleet, "new", &words(machine.fleet, &machine.name), &options).well();
        let copy = restored_path(&machine.path("top"), &machine.path("back"));
        prop_assert_eq!(read(&copy, "top"), model(&jobs, &backups[..count]), "after backup {}", count);
    }
}
