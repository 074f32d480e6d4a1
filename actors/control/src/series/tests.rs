use protocol::{ids::Hash, job::JobName, time::UnixMillis};

use super::{imports::ForeignSnapshot, *};

/// The series of one job. A backup is written as its sources, then `#TAG` and `-EXCLUSION`, and `policy` or `stream`.
#[derive(Default)]
struct Machine {
    job: JobName,
    known: Vec<KnownSeries>,
    survey: SourceSurvey,
    sequence: u64,
}

impl Machine {
    fn id(&self, parts: &impl Serialize) -> SeriesId {
        let hash = Hash::of(&protocol::codec::encode(parts));
        SeriesId(hash.0[..16].try_into().unwrap()).in_job(&self.job)
    }

    fn parse(&self, text: &str) -> NewBackup {
        let starting = |mark: char| text.split(' ').filter(move |word| word.starts_with(mark));
        let sources: BTreeSet<Blob> = starting('/').map(|path| Blob(path.into())).collect();
        let tags: Vec<String> = starting('#').map(|tag| tag[1..].into()).collect();
        let exclusions: Vec<String> = starting('-').map(Into::into).collect();
        let origin = match text.split(' ').next() {
            Some("policy") => SourcesOrigin::Policy,
            Some("stream") => SourcesOrigin::Stream,
            _ => SourcesOrigin::Paths,
        };
        let traits = BackupTraits::of(&tags, (!exclusions.is_empty()).then_some(&exclusions[..]));
        NewBackup { derived: self.id(&sources), sources, origin, traits }
    }

    /// Adds a snapshot, and returns the letter of its series.
    fn add(&mut self, id: SeriesId, traits: BackupTraits, note: Option<SeriesNote>) -> char {
        assert_eq!(id.job(), self.job.id());
        if self.known.iter().all(|series| series.id != id) {
            self.known.push(KnownSeries { id, members: Vec::new() });
        }
        let position = self.known.iter().position(|series| series.id == id).unwrap();
        self.sequence += 1;
        self.known[position].members.insert(0, SeriesMember { sequence: self.sequence, traits, note });
        char::from(b'A' + position as u8)
    }

    /// Makes backups as release 0.5.0 does.
    fn with_old(mut self, backups: &str) -> Self {
        for text in backups.split(", ") {
            let backup = self.parse(text);
            self.add(backup.derived, backup.traits, None);
        }
        self
    }

    fn back_up(&mut self, backups: &str) -> String {
        let mut letters = String::new();
        for text in backups.split(", ") {
            let backup = self.parse(text);
            let SeriesChoice { continued, note } = backup.choose_series(&self.known, &self.survey);
            let taken = self.known.iter().map(|series| series.id).collect();
            let id = continued.unwrap_or_else(|| new_id(&note, &taken, |salt| self.id(&(&backup.sources, salt))));
            assert!(note.is_extended || is_related(&id, &backup.derived));
            letters.push(self.add(id, backup.traits, Some(note)));
        }
        letters
    }
}

fn series(backups: &str) -> String {
    Machine::default().back_up(backups)
}

fn after_upgrade(old: &str, backups: &str) -> String {
    Machine::default().with_old(old).back_up(backups)
}

#[test]
fn other_exclusions_never_join_the_policys_series() {
    assert_eq!(series("policy /a, /a -videos, policy /a -videos, /a, policy /a"), "ABBAA");
    assert_eq!(series("/a -videos, policy /a, /a -videos"), "ABA");
    assert_eq!(after_upgrade("policy /a, /a -videos, /a -videos", "/a -videos, policy /a, /a -videos"), "BAB");
}

#[test]
fn backups_that_always_had_exclusions_keep_their_history() {
    assert_eq!(after_upgrade("/a -x, /a -x", "/a -x, /a, policy /a, /a -x"), "ABBA");
    assert_eq!(after_upgrade("/a -x, /a -x", "policy /a, /a -x, policy /a"), "ABA");
    // An edited or generated list of exclusions leaves nothing behind, and neither does one run by hand.
    assert_eq!(series("/a -x, /a -y, /a -z, /a -z, /a -quick, /a -z"), "AAAAAA");
    assert_eq!(series("/a -x, /a -y, /a -x, /a -y, /a -x, /a -y"), "AAABAB");
}

#[test]
fn alternating_tags_keep_their_own_series() {
    assert_eq!(series("/data #shop, /data #wiki, /data #shop, /data #wiki, /data #blog"), "ABABC");
    assert_eq!(series("stream /stdin, stream /stdin #wiki, stream /stdin, stream /stdin #wiki"), "ABAB");
    assert_eq!(series("/d #db1, /d #db2, /d #db1, /d #db2, /d #db1, /d #db2"), "AABABA");
    assert_eq!(series("/d #shop-17, /d #wiki-17, /d #shop-18, /d #wiki-18"), "ABAB");
    assert_eq!(series("/d #shop #v1, /d #wiki #v7, /d #shop #v1, /d #wiki #v7, /d #shop #v2"), "ABABA");
    let dated = "/d #db1-2027-01-01, /d #db2-2027-01-01, /d #db1-2027-01-02, /d #db2-2027-01-02, /d #db1-2027-01-03";
    assert_eq!(series(dated), "AABAB");
    assert_eq!(after_upgrade("/d #wiki, /d #wiki", "/d #shop, /d #wiki, /d #shop"), "BAB");
    assert_eq!(after_upgrade("stream /s #shop", "stream /s #shop, stream /s"), "AB");
}

#[test]
fn tags_of_single_runs_leave_nothing_behind() {
    let runs = [
        "2027-01-01 2027-01-01 2027-01-02",
        "build-1 build-2 build-3",
        "17 18 19",
        "a3f9c2e 77b01ff c0ffee1",
        "Monday tue Monday",
        "tmp.XkQpZa tmp.aB3dEf tmp.qqRstu",
    ];
    for tags in runs {
        for kind in ["/a", "stream /stdin"] {
            let backups: Vec<String> = tags.split(' ').map(|tag| format!("{kind} #{tag}")).collect();
            assert_eq!(series(&backups.join(", ")), "AAA", "{kind} {tags}");
        }
    }
    assert_eq!(series("/a, /a #before-upgrade, /a, /a #nightly, /a #nightly, /a #nightly"), "AAAAAA");
    assert_eq!(series("/a #nightly, /a #nightly, /a, /a #nightly"), "AAAA");
    assert_eq!(series("policy /a #one, policy /a #two, policy /a #one, policy /a"), "AAAA");
}

#[test]
fn added_folder_continues_the_series_and_removed_one_does_not() {
    let mut machine = Machine::default().with_old("policy /a");
    assert_eq!(machine.back_up("policy /a, policy /a /b, /a /b, policy /a /b /c"), "AAAA");
    assert!(machine.known[0].note().unwrap().is_extended);
    // The id that is derived from /a belongs to a series that has more now.
    assert_eq!(machine.back_up("/a, policy /a, policy /a /b /c, policy /a"), "BBAB");

    assert_eq!(series("policy /a -x, policy /a /b -x, policy /a /b"), "AAB");
    assert_eq!(series("/a, /a /b, policy /a /b /c, /a /b /c /d"), "ABCD");
    assert_eq!(after_upgrade("policy /a", "policy /a /b"), "B", "an earlier release has left it behind");
}

#[test]
fn parent_directory_continues_the_series_only_if_it_reaches_the_old_source() {
    assert_eq!(series("policy /home/ada, policy /home"), "AB");
    let mut machine = Machine::default();
    machine.survey.reached.insert(Blob("/home/ada".into()));
    assert_eq!(machine.back_up("policy /home/ada, policy /home, policy /home/ada"), "AAB");
}

#[test]
fn mistyped_source_does_not_extend_the_series() {
    let mut machine = Machine::default();
    machine.survey.missing.insert(Blob("/typo".into()));
    assert_eq!(machine.back_up("policy /a, policy /a /typo"), "AB");
    machine.survey.missing.clear();
    assert_eq!(machine.back_up("policy /a /b"), "A");
}

#[test]
fn named_job_keeps_its_marker_and_may_add_paths() {
    let mut machine = Machine { job: "db".parse().unwrap(), ..Machine::default() };
    assert_eq!(machine.back_up("/a, /a /b, /a, /a /b -x, /a /b, policy /c, /c /d"), "AABCADE");
}

#[test]
fn downgraded_client_does_not_hide_the_added_folder() {
    let mut machine = Machine::default();
    machine.back_up("policy /a, policy /a /b");
    assert_eq!(machine.with_old("/a").back_up("/a, policy /a /b"), "BA");
}

/// The letter of the series of each snapshot, which is written as `DAY.MINUTE PATH #TAG` in January 2025.
fn imported(snapshots: &str) -> String {
    let parse = |text: &str| {
        let words: Vec<&str> = text.split(' ').collect();
        let (day, minute) = words[0].split_once('.').unwrap_or((words[0], "0"));
        let minutes = (day.parse::<u64>().unwrap() - 1) * 1440 + minute.parse::<u64>().unwrap();
        let tags = words[2..].iter().map(|tag| tag[1..].into()).collect();
        let at = UnixMillis(1_735_689_600_000 + minutes * 60_000);
        ForeignSnapshot { at, paths: vec![words[1].into()], tags, ..ForeignSnapshot::default() }
    };
    let groups = imports::group_snapshots(&snapshots.split(", ").map(parse).collect::<Vec<_>>());
    let mut distinct = Vec::new();
    for group in &groups {
        if !distinct.contains(&group) {
            distinct.push(group);
        }
    }
    let letter = |group| char::from(b'A' + distinct.iter().position(|other| *other == group).unwrap() as u8);
    groups.iter().map(letter).collect()
}

#[test]
fn imports_keep_jobs_apart_by_their_tags() {
    assert_eq!(imported("1 /d #shop, 1.1 /d #wiki, 2 /d #shop, 2.1 /d #wiki"), "ABAB");
    assert_eq!(imported("1 /d #db1 #b7, 1.1 /d #db2 #b7, 2 /d #db1 #b8, 2.1 /d #db2 #b8"), "ABAB");
    assert_eq!(imported("1 /stdin, 2 /stdin, 3 /stdin #wiki"), "AAB");
    assert_eq!(imported("1 /d #2025-01-01, 2 /d #build-2, 3 /d #build-3 #keep"), "AAA");

    // A single job continues the series that an earlier release has begun.
    let original =
        ForeignSnapshot { paths: vec!["/stdin".into()], tags: vec!["shop".into()], ..ForeignSnapshot::default() };
    let group = imports::group_snapshots(&[original.clone(), original]).remove(0);
    assert_eq!((&*group.name, group.paths), ("", vec!["/stdin".to_owned()]));
}

#[test]
fn imports_keep_a_job_together_whose_path_changes() {
    for paths in [
        "/tmp/tmp.aB3xYz91Qq/db.sql /tmp/tmp.Zk8LmN0pWe/db.sql",
        "/var/backups/dump.Xa81Qz /var/backups/dump.9fKe2b",
        "/tmp/dump.4711 /tmp/dump.18230",
        "/tmp/tmpk3_x9qzv /tmp/tmp8uw2n0ac",
        "/mnt/0f8fad5b-d9cb-469f-a165-70867728950e /mnt/7c9e6679-7425-40de-944b-e07fc1f90ae7",
    ] {
        let (first, second) = paths.split_once(' ').unwrap();
        assert_eq!(imported(&format!("10 {first}, 11 {second}")), "AA", "{paths}");
    }
    let tagged = "1 /tmp/d.aB3xYz #shop, 1.1 /tmp/d.Zk8LmN #wiki, 2 /tmp/d.9fKe2b #shop, 2.1 /tmp/d.Xa81Qz #wiki";
    assert_eq!(imported(tagged), "ABAB");
    let group = imports::ImportGroup::default();
    assert_eq!(group.mask_unlisted("/tmp/d.aB3xYz/db-1970-01-01.sql", UnixMillis(0)), "/tmp/d.?/db-1970-01-01.sql");
    assert_eq!(group.mask_unlisted("/volumes/aB3xYz", UnixMillis(0)), "/volumes/aB3xYz");
}

#[test]
fn imports_keep_different_things_apart_whose_names_look_alike() {
    assert_eq!(imported("10 /photos/2019-05-01, 11 /photos/2020-07-01"), "AB");
    assert_eq!(imported("10 /srv/server01, 11 /srv/server02, 12 /srv/10001, 13 /srv/10002"), "ABCD");
    assert_eq!(imported("10 /v/a3f9c2e7, 11 /v/77b01ffa, 12 /v/a3f9c2e7, 13 /v/77b01ffa"), "ABAB");
    let dated = ["/camera/2025-01-DD", "/camera/2025/01/DD", "/scans/scan-202501DD", "/trips/day DD.01.2025"];
    let like_files = ["/photos/2025-01-DD.Rome", "/b/db-2025-01-DD.sql", "/temp/2501DD", "/photos/trip.DDJan25"];
    let below_dated =
        ["/camera/2025-01-DD/raw", "/b/2025/01/DD/db.sql", "/snap/202501DDT0200/home", "/tmp/202501DD/raw"];
    for folder in dated.into_iter().chain(like_files).chain(below_dated) {
        let [first, second] = ["10", "11"].map(|day| ForeignSnapshot {
            at: UnixMillis(1_735_689_600_000 + (day.parse::<u64>().unwrap() - 1) * 86_400_000),
            paths: vec![folder.replace("DD", day)],
            ..ForeignSnapshot::default()
        });
        let groups = imports::group_snapshots(&[first, second]);
        assert_ne!(groups[0], groups[1], "{folder}");
    }
    // Each run is a loop over several things.
    assert_eq!(imported("10 /v/a3f9c2e7, 10.1 /v/77b01ffa"), "AB");
    assert_eq!(imported("1 /mnt/OldLaptop, 2 /mnt/WeddingPhotos, 3 /mnt/2019Taxes"), "ABC");
    assert_eq!(imported("1 /tmp/d.aB3xYz, 1.1 /tmp/d.Zk8LmN, 2 /tmp/d.9fKe2b, 2.1 /tmp/d.Xa81Qz"), "ABCD");
    assert_eq!(imported("10 /b/2025-01-10-101, 10.1 /b/2025-01-10-102"), "AB");
}

#[test]
fn paths_lose_their_dates_and_keep_other_numbers() {
    let new_year_2027 = UnixMillis(1_798_804_800_000);
    for path in ["/db-2027-01-01.sql", "/db-2020-05-17_03:00.sql", "/db-20200517.sql", "/db-2027-01.sql"] {
        assert_eq!(without_path_dates(path, new_year_2027), "/db-*sql", "{path}");
    }
    for path in ["/photos/2024", "/vm2001/disk-01", "/home/may"] {
        assert_eq!(without_path_dates(path, new_year_2027), path);
    }
}
