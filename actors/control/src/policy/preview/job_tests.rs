use protocol::{record::Selector, system::System};

use super::{
    ChangeEffect::{AddsJob, ChangesJob, DropsSources, MayStop, Overlaps, RemovesJob, Stops},
    tests::{fleet, machine, records},
    *,
};
use crate::{
    policy::{check_job_limits, check_layer},
    testing::{self, layer_with_jobs},
};

fn layer(settings: &str) -> protocol::record::Layer {
    layer_with_jobs(&Vec::from_iter(settings.split_whitespace()))
}

fn policies(settings: &str) -> Policies {
    [(Selector::Cluster, layer(&format!("storage=main sources=/srv {settings}")))].into()
}

fn preview_at(version: Option<&str>, before: &Policies, after: &Policies) -> ChangePreview {
    ChangePreview::new(before, after, Some(&fleet(&[machine(version, System::Linux)], &records())))
}

fn preview(before: &str, after: &str) -> ChangePreview {
    preview_at(Some("0.6.0"), &policies(before), &policies(after))
}

/// Each effect after the name of its job, which is empty for the whole machine.
fn effects(preview: ChangePreview) -> Vec<(String, ChangeEffect)> {
    let name = |job: Option<JobName>| job.map(|job| job.to_string()).unwrap_or_default();
    preview.effects.into_keys().map(|finding| (name(finding.job), finding.effect)).collect()
}

fn overlap(before: &str, after: &str) -> Option<JobOverlap> {
    let mut all = effects(preview(before, after)).into_iter();
    all.find_map(|(_, effect)| if let Overlaps(overlap) = effect { Some(overlap) } else { None })
}

fn cure_at(version: &str, after: &str) -> OverlapCure {
    let mut all = effects(preview_at(Some(version), &policies(""), &policies(after))).into_iter();
    all.find_map(|(_, effect)| if let Overlaps(overlap) = effect { Some(overlap.cure) } else { None }).unwrap()
}

fn exclude(words: &str) -> OverlapCure {
    OverlapCure::Exclude(format!("`nuthatch policy set cluster {words}`"))
}

#[test]
fn each_job_has_its_own_effects() {
    let added = AddsJob { schedule: "daily".into(), keep: vec!["keep_last=2".into()] };
    let hook = MayStop(BackupObstacle::HookMissing("dump".into()));
    let db = "sources@db=/dumps keep_last@db=2 before@db=dump";
    assert_eq!(effects(preview("", db)), [("db".into(), hook), ("db".into(), added)]);

    let inherited = ChangesJob(vec!["schedule=hourly".into()]);
    assert_eq!(effects(preview(db, &format!("{db} schedule=hourly keep_daily=1"))), [("db".into(), inherited)]);
    let stopped = effects(preview(db, &format!("{db} schedule@db=manual")));
    assert_eq!(stopped[0], ("db".into(), Stops(BackupObstacle::NoSchedule)));
    assert!(matches!(effects(preview("", "schedule@cron=manual"))[..], [(_, AddsJob { .. })]));
}

#[test]
fn source_is_dropped_only_if_no_job_reaches_it() {
    let removed = ("photos".to_owned(), RemovesJob);
    let dropped = (String::new(), DropsSources(vec!["/srv/photos".into()]));
    assert_eq!(effects(preview("sources@photos=/srv/photos", "")), std::slice::from_ref(&removed));
    let excluded = "exclude+=/srv/photos";
    assert_eq!(effects(preview(&format!("{excluded} sources@photos=/srv/photos"), excluded)), [dropped, removed]);

    let moved = effects(preview("", "sources= sources@all=/srv"));
    assert!(matches!(&moved[..], [(main, RemovesJob), (_, AddsJob { .. })] if main == "main"), "{moved:?}");
    assert_eq!(
        effects(preview("sources= sources@all=/srv", "sources="))[0],
        (String::new(), Stops(BackupObstacle::NoSources))
    );
}

#[test]
fn overlap_is_reported_once_and_its_exclusion_ends_it() {
    let photos = "sources@photos=/srv/a/photos";
    assert_eq!(cure_at("0.7.0", photos), exclude("--job main exclude+=/srv/a/photos"));
    assert_eq!(overlap(photos, &format!("{photos} nice=1")), None);
    for pattern in ["/srv/a/photos", "/srv/a/", "photos/", "a/photos", "/srv/*/photos/**"] {
        assert_eq!(overlap("", &format!("{photos} exclude+={pattern}")), None, "{pattern}");
    }
    for pattern in ["/srv", "/a/photos", "/srv/a/photos/*.tmp", "!photos"] {
        assert!(overlap("", &format!("{photos} exclude+={pattern}")).is_some(), "{pattern}");
    }

    assert_eq!(cure_at("0.7.0", "sources@all=/"), exclude("--job all exclude+=/srv"));
    assert_eq!(cure_at("0.7.0", "sources@same=/srv"), OverlapCure::RemoveSource);
    assert_eq!(cure_at("0.7.0", "sources@mail=/srv/*/mail"), exclude("--job main 'exclude+=/srv/*/mail'"));
}

#[test]
fn exclusion_is_advised_only_if_it_loses_no_file_and_no_history() {
    for (settings, loses) in [
        ("keep_daily=7 keep_daily@work=7 keep_within@work=2d schedule@work=hourly", false),
        ("keep_daily=7 keep_within@work=2d", true),
        ("keep_daily@work=7", true),
        ("schedule@work=weekly", true),
        ("schedule@work=manual", true),
        ("exclude@work+=*.psd", true),
        ("largest_file@work=1MB", true),
    ] {
        let cure = cure_at("0.7.0", &format!("sources@work=/srv/work {settings}"));
        assert_eq!(cure == OverlapCure::KeepBoth, loses, "{settings}");
    }
}

#[test]
fn exclusion_of_a_source_gets_the_command_that_removes_the_source() {
    let cures_in = |preview: ChangePreview| -> Vec<Option<String>> {
        let all = effects(preview).into_iter();
        all.filter_map(|(_, it)| if let ChangeEffect::ExcludesSource { cure, .. } = it { Some(cure) } else { None })
            .collect()
    };
    let cures = |before: &str, change: &str| cures_in(preview(before, &format!("{before} {change}")));
    let set = |words: &str| [Some(format!("`nuthatch policy set cluster {words}`"))];
    assert_eq!(cures("sources=/music", "exclude+=/music"), set("sources-=/music"));
    assert_eq!(cures("sources=/music sources@music=/music", "exclude+=/music/"), set("sources-=/music"));
    assert_eq!(cures("sources@db=/srv/db", "exclude@db+=/srv/db"), [None]);

    let client = Selector::Client(machine(None, System::Linux).enrollment.client);
    let [before, after] = ["sources@db=/a", "sources@db=/a exclude+=/a"].map(|settings| {
        let mut with_second_source = policies(settings);
        with_second_source.insert(client.clone(), layer("sources@db+=/b"));
        with_second_source
    });
    assert_eq!(cures_in(preview_at(Some("0.6.0"), &before, &after)), set("--job db sources-=/a"));

    assert!(cures("sources@photos=/srv/photos", "exclude+=/srv/photos").is_empty());
    assert!(cures("sources=/music exclude+=/music", "nice=1").is_empty());
}

#[test]
fn job_with_new_rules_gets_all_of_them_as_overrides() {
    let rules = |before: &str, after: &str| -> Vec<String> {
        let changes = preview(before, after).retention.into_iter().flat_map(|change| change.rules);
        changes.map(|(key, value)| format!("{key}={value}")).filter(|rule| !rule.ends_with("=0")).collect()
    };
    let jobs = "sources@own=/a keep_last@own=1 sources@heir=/b";
    let inherited = ["keep_daily=7", "keep_daily@heir=7", "keep_within@heir=none", "retention_holds@heir=true"];
    assert_eq!(rules(jobs, &format!("{jobs} keep_daily=7")), inherited);
    assert_eq!(rules("", "sources@db=/a keep_within@db=2d"), ["keep_within@db=2d", "retention_holds@db=true"]);
    assert!(preview(jobs, "").retention.is_empty());
}

#[test]
fn manual_schedule_without_a_lateness_gets_the_command_that_sets_one() {
    let warnings = |before, after| preview(before, after).warnings.concat();
    assert!(warnings("", "schedule=manual").contains("`nuthatch policy set cluster overdue=36h`"));
    assert!(warnings("schedule=manual overdue=2d", "schedule=manual").contains("never reported as late"));
    // A job inherits the lateness only together with the schedule.
    assert!(!warnings("schedule=manual overdue=2d", "schedule=manual overdue=2d sources@db=/a").contains("overdue"));
    let job = warnings("overdue=2d", "overdue=2d schedule@db=manual");
    assert!(job.contains("`nuthatch policy set cluster --job db overdue=36h`"), "{job}");
    for after in ["schedule=manual overdue=2d", "schedule=manual overdue=never", "verify=manual"] {
        assert_eq!(warnings("", after), "", "{after}");
    }
    assert_eq!(warnings("schedule=manual", "schedule=manual nice=1"), "");

    let mut unused = policies("");
    unused.insert(Selector::Tag("timer".into()), layer("schedule=manual"));
    let warning = preview_at(None, &policies(""), &unused).warnings.concat();
    assert!(warning.contains("`nuthatch policy set tag:timer overdue=36h`"), "{warning}");
}

#[test]
fn probable_mistakes_in_a_job_get_warnings() {
    assert!(preview("", "sources@db=/a,/b").warnings[0].starts_with("job db: sources=/a,/b: this is one item"));

    let mut elsewhere = policies("");
    elsewhere.insert(Selector::Tag("db".into()), layer("sources@db=/a"));
    let mut after = elsewhere.clone();
    after.insert(Selector::Client(testing::client(0)), layer("keep_last@db=1"));
    assert!(preview_at(None, &elsewhere, &after).warnings.concat().contains("These settings have no effect"));
}

#[test]
fn seventeenth_job_is_refused_in_a_layer_and_on_a_machine() {
    let jobs = |numbers: std::ops::Range<u8>| layer(&String::from_iter(numbers.map(|it| format!("sources@j{it}=/a "))));
    assert_eq!(check_layer(&Selector::Cluster, &jobs(0..16), None), Ok(()));
    assert!(check_layer(&Selector::Cluster, &jobs(0..17), None).unwrap_err().contains("17 named jobs"));

    let clients = [machine(None, System::Linux)];
    let own = Selector::Client(testing::client(0));
    let tags = Policies::from([(Selector::Tag("a".into()), jobs(0..9)), (Selector::Tag("b".into()), jobs(9..17))]);
    let with =
        |selector: &Selector, layer| Policies::from_iter(tags.clone().into_iter().chain([(selector.clone(), layer)]));
    let mut tagged = with(&own, layer("tags+=a"));
    assert_eq!(check_job_limits(&tags, &tagged, &clients), Ok(()));

    let both = crate::policy::FieldChange::parse("tags+=b").unwrap();
    crate::policy::FieldChange::apply_all(&[both], tagged.get_mut(&own).unwrap(), None, None);
    assert!(check_job_limits(&tags, &tagged, &clients).unwrap_err().starts_with("the machine"));
    assert_eq!(check_job_limits(&tagged, &tagged, &clients), Ok(()));
    assert!(check_job_limits(&tags, &with(&Selector::Cluster, jobs(20..28)), &[]).is_err());
}
