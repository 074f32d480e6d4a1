//! The files in `tests/samples/kopia` are the output of Kopia 0.23.1. The JSON in this file follows their form.

use std::path::Path;

use control::policy::{PolicyLayers, ResolvedSettings};
use node_formats::kopia_policy::{KopiaPolicyExport, SourceGrouping, convert};
use node_session::render::policy_text;
use protocol::record::{Layer, Selector};
use repo::BackupRules;
use serde_json::{Value, json};

use super::render_policy_file;

macro_rules! recorded {
    ($name:literal) => {
        include_str!(concat!("../../../../tests/samples/kopia/", $name))
    };
}

/// The converted policies of one host, read back from their files, and all findings.
struct Outcome {
    layers: PolicyLayers,
    findings: Vec<String>,
}

impl Outcome {
    fn of(export: &Value) -> Self {
        Self::with(export, SourceGrouping::Combined)
    }

    fn with(export: &Value, mode: SourceGrouping) -> Self {
        Self::in_cluster(&KopiaPolicyExport::parse(&export.to_string()).unwrap(), mode, "web", &Layer::default())
    }

    /// Converts recorded policies with --jobs, in a cluster that has the `present` policy.
    fn of_recording(policies: &str, list: Option<&str>, host: &str, present: &str) -> Self {
        let mut export = KopiaPolicyExport::parse(policies).unwrap();
        if let Some(list) = list {
            export.add_snapshots(list).unwrap();
        }
        Self::in_cluster(&export, SourceGrouping::AsJobs, host, &policy_text::read(present).unwrap())
    }

    fn in_cluster(export: &KopiaPolicyExport, mode: SourceGrouping, host: &str, present: &Layer) -> Self {
        let mut layers = PolicyLayers::default();
        let mut findings = Vec::new();
        for mut converted in convert(export, mode, present) {
            let kept = if converted.host.is_none() { present.clone() } else { Layer::default() };
            let layer = policy_text::read(&render_policy_file(&mut converted, kept).unwrap()).unwrap();
            match converted.host.as_deref() {
                None => layers.layers.push((Selector::Cluster, layer)),
                Some(name) if name == host => layers.layers.push((Selector::Tag(host.into()), layer)),
                Some(_) => {}
            }
            findings.extend(
                converted.review_notes.0.iter().map(|it| format!("{} {}: {}", it.target, it.setting, it.message)),
            );
        }
        Self { layers, findings }
    }

    fn field(&self, name: &str) -> String {
        self.layers.resolve().texts(name).join(",")
    }

    /// The name of each job that has sources, with its values of these fields.
    fn jobs(&self, fields: &[&str]) -> Vec<String> {
        let describe = |job: control::policy::PolicyJob| {
            let values = fields.iter().map(|name| job.layers.resolve().texts(name).join(","));
            format!("{} {}", job.name, Vec::from_iter(values).join(" "))
        };
        self.layers.jobs().into_iter().map(describe).collect()
    }

    fn at(&self, path: &str) -> ResolvedSettings {
        self.layers.resolve_at(Path::new(path))
    }

    /// Whether a backup of `source` leaves out the file at `path`.
    fn excludes(&self, source: &str, path: &str) -> bool {
        let rules = |path: &Path| BackupRules {
            patterns: self.layers.resolve_at(path).values().exclude,
            ..BackupRules::default()
        };
        let paths = [Path::new("/").to_owned()].into_iter().chain(self.layers.paths());
        let all = BackupRules {
            path_rules: paths.map(|path| (path.clone(), rules(&path))).collect(),
            ..BackupRules::default()
        };
        all.deciding_pattern(Path::new(source), Path::new(path), false).unwrap().is_some_and(|(excludes, _)| excludes)
    }

    #[track_caller]
    fn reports(&self, start: &str) {
        assert!(self.findings.iter().any(|finding| finding.starts_with(start)), "{start}: {:#?}", self.findings);
    }
}

#[test]
fn the_policy_of_a_new_repository_converts_without_unsupported_settings() {
    let outcome = Outcome::of(&json!({ "(global)": {
        "retention": {
            "keepLatest": 10, "keepHourly": 48, "keepDaily": 7, "keepWeekly": 4, "keepMonthly": 24, "keepAnnual": 3,
            "ignoreIdenticalSnapshots": false
        },
        "files": { "ignoreDotFiles": [".kopiaignore"] },
        "errorHandling": { "ignoreFileErrors": false, "ignoreDirectoryErrors": false, "ignoreUnknownTypes": true },
        "scheduling": { "runMissed": true },
        "compression": { "compressorName": "none" },
        "metadataCompression": { "compressorName": "zstd-fastest" },
        "splitter": {},
        "actions": {},
        "osSnapshots": { "volumeShadowCopy": { "enable": 0 } },
        "logging": {
            "directories": { "snapshotted": 5, "ignored": 5 },
            "entries": { "snapshotted": 0, "ignored": 5, "cacheHit": 0, "cacheMiss": 0 }
        },
        "upload": { "maxParallelSnapshots": 1, "parallelUploadAboveSize": 2_147_483_648_u64 }
    }}));
    let fields = ["keep_last", "keep_hourly", "keep_yearly", "ignore_file_names", "file_errors", "schedule"];
    assert_eq!(fields.map(|name| outcome.field(name)), ["10", "48", "3", ".kopiaignore", "warn", "daily"]);
    assert_eq!(outcome.findings.len(), 4, "{:#?}", outcome.findings);
    outcome.reports("(global) scheduling: There is no schedule");
    outcome.reports("(global) sources");
    outcome.reports("(global) errorHandling.ignoreFileErrors");
}

#[test]
fn each_listed_source_keeps_its_schedule_and_the_cluster_its_settings() {
    let present = "keep_within = '2d'\nkeep_daily = 14\nfs_snapshot = 'auto'\nexclude.add = ['/store']";
    let list = recorded!("jobs/list.json");
    let web = Outcome::of_recording(recorded!("jobs/policies.json"), Some(list), "web1", present);
    assert_eq!(
        web.jobs(&["sources", "schedule", "keep_daily", "keep_within", "fs_snapshot"]),
        [
            "books /srv/books every 1h 7 2d auto",
            "conf /srv/conf every 1h 7 2d auto",
            "files /srv/pg/files every 1h 30 2d auto"
        ]
    );
    assert_eq!(web.field("schedule"), "every 1h");
    let newcomer = Outcome::of_recording(recorded!("jobs/policies.json"), Some(list), "new", "schedule = 'every 2h'");
    assert_eq!(newcomer.field("schedule"), "every 2h");

    let fleet = Outcome::of_recording(recorded!("fleet-policies.json"), Some(list), "web1", present);
    assert_eq!(fleet.field("sources"), "/srv/books,/srv/conf,/srv/pg/files");
    fleet.reports("root@web1:/srv/www sources: Kopia has no snapshot of this path");
    for path in ["/store/pack", "/srv/conf/a.log", "/srv/conf/cache/a"] {
        assert!(fleet.excludes(if path.starts_with("/srv") { "/srv/conf" } else { "/" }, path), "{path}");
    }
}

#[test]
fn a_dump_from_standard_input_is_no_source_and_leaves_the_schedule_alone() {
    let convert = |list: Option<&str>| Outcome::of_recording(recorded!("dump/policies.json"), list, "db1", "");
    let list = recorded!("dump/list.json");
    let both = convert(Some(list));
    assert_eq!(both.jobs(&["sources", "schedule"]), ["main /srv/pg/files every 4h"]);
    both.reports("root@db1:/srv/dumps/shop sources: It was read from standard input");
    assert_eq!(convert(None).field("schedule"), "every 4h");

    let only_dump = json!([serde_json::from_str::<Value>(list).unwrap()[0]]).to_string();
    let alone = convert(Some(&only_dump));
    assert_eq!([alone.field("sources"), alone.field("schedule")], ["", "manual"]);
}

#[test]
fn a_host_keeps_at_least_what_each_of_its_policies_kept() {
    let outcome = Outcome::of(&json!({
        "(global)": { "retention": { "keepDaily": 14 } },
        "root@web:/etc": { "retention": { "keepDaily": 2, "keepAnnual": 10 } },
        "ada@web": { "retention": { "keepWeekly": 52 } },
        "root@db:/srv": { "retention": { "keepDaily": 365 } },
    }));
    let fields = ["keep_daily", "keep_weekly", "keep_monthly", "keep_yearly"];
    assert_eq!(fields.map(|name| outcome.field(name)), ["14", "52", "24", "10"]);
    outcome.reports("root@web:/etc retention");
}

#[test]
fn retention_without_any_count_keeps_everything() {
    let zeros = json!({
        "keepLatest": 0, "keepHourly": 0, "keepDaily": 0, "keepWeekly": 0, "keepMonthly": 0, "keepAnnual": 0
    });
    for policy in [json!({ "retention": zeros }), json!({ "noParent": true })] {
        assert_eq!(Outcome::of(&json!({ "root@web:/etc": policy })).field("keep_last"), "unlimited");
    }
}

#[test]
fn the_schedules_of_a_host_are_combined() {
    let outcome = Outcome::of(&json!({
        "(global)": { "scheduling": { "timeOfDay": [{ "hour": 2, "min": 5 }] } },
        "root@web:/etc": { "scheduling": { "intervalSeconds": 14_400 } },
        "root@web:/srv": { "scheduling": { "cron": ["0 12 * * 1-5 # at noon", "0 0 L * *"] } },
        "root@web:/dump": { "scheduling": { "manual": true } },
    }));
    assert_eq!(outcome.field("schedule"), "02:05; cron 0 12 * * 1-5; every 4h");
    assert_eq!(outcome.field("sources"), "/etc,/srv");
    outcome.reports("root@web:/srv scheduling: \"cron 0 0 L * *\" was left out");
    outcome.reports("root@web:/dump scheduling.manual");
    let manual = Outcome::of(&json!({ "root@web:/etc": { "scheduling": { "manual": true } } }));
    assert_eq!([manual.field("schedule"), manual.field("sources")], ["manual", "/etc"]);
    manual.reports("root@web:/etc scheduling.manual: Manual backups are never reported as late");
}

#[test]
fn paths_with_the_same_schedule_and_retention_become_one_job() {
    let hourly = json!({ "scheduling": { "intervalSeconds": 3600 }, "retention": { "keepAnnual": 0 } });
    let export = json!({
        "(global)": { "scheduling": { "timeOfDay": [{ "hour": 2, "min": 0 }] } },
        "root@web:/a/Main": { "retention": { "keepAnnual": 10 } },
        "root@web:/a/My Dumps": hourly,
        "root@web:/b/dumps": hourly,
        "root@web:/etc": {},
        "root@web:/etc/ssh": { "files": { "maxFileSize": 1000 } },
        "root@web:/mnt/etc": { "scheduling": { "manual": true } },
    });
    let outcome = Outcome::with(&export, SourceGrouping::AsJobs);
    assert_eq!(
        outcome.jobs(&["sources", "schedule", "keep_daily", "keep_yearly"]),
        [
            "etc /etc,/etc/ssh 02:00 7 3",
            "etc-2 /mnt/etc manual 7 3",
            "main-2 /a/Main 02:00 7 10",
            "my-dumps /a/My Dumps,/b/dumps 02:00; every 1h 7 0"
        ]
    );
    assert_eq!(outcome.field("keep_yearly"), "10");
    outcome.reports("root@web:/mnt/etc scheduling.manual: Manual backups are never reported as late");
    assert!(!outcome.findings.concat().contains("combined"), "{:#?}", outcome.findings);
    Outcome::of(&export).reports("@web jobs: The sources have 4 combinations of schedule and retention. With --jobs");
}

#[test]
fn a_host_gets_no_jobs_if_it_needs_one_or_too_many() {
    for count in [1, 17] {
        let policy = |days| (format!("root@web:/{days}"), json!({ "retention": { "keepDaily": days } }));
        let outcome = Outcome::with(&Value::Object((1..=count).map(policy).collect()), SourceGrouping::AsJobs);
        assert!(outcome.layers.named_jobs().is_empty());
        assert_eq!(outcome.layers.resolve().items("sources").len(), count);
        assert_eq!(outcome.findings.concat().contains("the limit is 16 jobs"), count == 17);
    }
}

#[test]
fn ignore_rules_are_anchored_at_their_source_and_replace_inherited_ones() {
    let outcome = Outcome::of(&json!({
        "(global)": { "files": { "ignore": ["*.tmp", "/build"] } },
        "root@web:/srv/a [1]": {},
        "root@web:/home": { "files": { "ignore": ["*.iso", "!keep.iso", "ada/junk", "{a,b}", "#*", "**/home/**", "[^x]y"] } },
        "root@web:/home/bob": { "files": { "ignore": ["bob", "/mail"], "maxFileSize": 1000 } },
    }));
    for (source, path, is_excluded) in [
        ("/srv/a [1]", "/srv/a [1]/x/y.tmp", true),
        ("/srv/a [1]", "/srv/a [1]/build/x", true),
        ("/srv/a [1]", "/srv/a [1]/x/build/y", false),
        ("/home", "/home/x.tmp", false),
        ("/home", "/home/ada/x.iso", true),
        ("/home", "/home/ada/keep.iso", false),
        ("/home", "/home/ada/junk", true),
        ("/home", "/home/x/ada/junk", false),
        ("/home", "/home/ada/.cache/x", false),
        ("/home", "/home/a", false),
        ("/home", "/home/{a,b}", true),
        ("/home", "/home/#draft#", true),
        ("/home", "/home/ada/home/x", true),
        ("/home", "/home/xy", true),
        ("/home", "/home/zy", false),
        ("/home", "/home/bob/letter", false),
        ("/home", "/home/bob/x/bob", true),
        ("/home", "/home/bob/mail/x", true),
        ("/home", "/home/bob/x.iso", true),
    ] {
        assert_eq!(outcome.excludes(source, path), is_excluded, "{path}");
    }
    assert_eq!(outcome.field("sources"), "/home,/home/bob,/srv/a [1]");
    assert_eq!(["/home", "/home/bob"].map(|path| outcome.at(path).values().largest_file), [None, Some(1000)]);
    outcome.reports("(global) files.ignore: The rule \"/build\" was left out");
}

#[test]
fn exclusions_that_an_admin_adds_apply_to_converted_sources() {
    let mut outcome = Outcome::of(&json!({
        "(global)": { "files": { "ignore": ["*.tmp"] } },
        "root@web:/": { "files": { "ignore": ["*.iso"] } },
        "root@web:/srv": { "files": { "ignore": ["*.log"] }, "retention": { "keepDaily": 1 } },
    }));
    outcome.layers.layers.insert(0, (Selector::Cluster, policy_text::read("exclude.add = [\"/store\"]").unwrap()));
    assert_eq!(outcome.at("/").texts("exclude"), ["/var/lib/nuthatch*", "/store", "*.iso"]);
    assert_eq!(outcome.at("/srv").texts("exclude"), ["/var/lib/nuthatch*", "/store", "*.log"]);
}

#[test]
fn an_exception_that_cannot_be_converted_excludes_nothing() {
    let outcome = Outcome::of(&json!({ "(global)": { "files": { "ignore": ["*.db", "!/live.db", "*.tmp"] } } }));
    assert!(!outcome.excludes("/srv", "/srv/live.db") && outcome.excludes("/srv", "/srv/x.tmp"));
    outcome.reports("(global) files.ignore: The exception \"!/live.db\"");
}

#[test]
fn users_with_different_rules_for_one_path_lose_no_file() {
    let outcome = Outcome::of(&json!({
        "ada@web:/srv": { "files": { "ignore": ["a"] } },
        "bob@web:/srv": { "files": { "ignore": ["b"] } },
    }));
    assert!(!outcome.excludes("/srv", "/srv/a") && !outcome.excludes("/srv", "/srv/b"));
    outcome.reports("bob@web:/srv files");
}

#[test]
fn settings_without_an_equivalent_are_listed() {
    let outcome = Outcome::of(&json!({
        "root@web:/srv": {
            "actions": { "beforeSnapshotRoot": { "script": "dump --password=secret\n", "mode": "essential" } },
            "compression": { "compressorName": "s2-default" },
            "files": { "laterSetting": "x\nschedule = 1" },
            "laterSection": { "enabled": true },
        },
        "ada@pc:C:\\Users": {},
    }));
    for setting in ["actions.beforeSnapshotRoot", "compression.compressorName", "files.laterSetting", "laterSection"] {
        outcome.reports(&format!("root@web:/srv {setting}"));
    }
    outcome.reports("ada@pc:C:\\Users policy: The policy was not converted");
    assert!(!outcome.findings.concat().contains("secret"));
}

#[test]
fn other_json_is_refused() {
    for text in ["", "[]", "{}", r#"{"retention":{}}"#, r#"{"@web":{"retention":{"keepDaily":-1}}}"#, r#"{"@web":7}"#] {
        assert!(KopiaPolicyExport::parse(text).is_err(), "{text}");
    }
}
