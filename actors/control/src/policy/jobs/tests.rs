use std::time::Duration;

use protocol::system::System;

use super::*;
use crate::{
    policy::{FieldChange, Policies, check_layer},
    retention::KeepRules,
    testing::{client, layer_with_jobs as layer},
};

fn layers(cluster: Layer, own: Layer) -> PolicyLayers {
    PolicyLayers {
        layers: vec![(Selector::Cluster, cluster), (Selector::Client(client(1)), own)],
        ..PolicyLayers::default()
    }
}

fn names(layers: &PolicyLayers) -> Vec<String> {
    layers.jobs().iter().map(|job| job.name.to_string()).collect()
}

fn values(layers: &PolicyLayers, name: &str) -> Values {
    layers.job(&name.parse().unwrap()).unwrap().values
}

#[test]
fn job_inherits_all_but_sources_and_hooks() {
    let cluster = layer(&["schedule=02:00", "before=stop", "overdue=9d", "keep_daily=7", "exclude+=*.iso"]);
    let layers = layers(cluster, layer(&["sources@db+=/dumps"]));

    let db = values(&layers, "db");
    assert_eq!(db.sources, [protocol::path::PathBuf::from("/dumps")]);
    assert_eq!((db.schedule.text(), db.keep_daily), ("02:00", 7));
    assert!(db.before.is_empty() && db.exclude.contains(&"*.iso".to_owned()));
    assert_eq!(values(&layers, "main").before, ["stop"]);
    assert_eq!(layers.resolve().not_understood_count(), 0);
}

#[test]
fn job_runs_none_of_the_machines_hooks() {
    let cluster = layer(&["before=stop", "after=start", "after_upload=notify"]);
    let layers = layers(cluster, layer(&["sources@db=/dumps"]));
    let db = layers.of_job(&"db".parse().unwrap());
    for hook in ["before", "after", "after_upload"] {
        assert_eq!([layers.resolve().items(hook).len(), db.resolve().items(hook).len()], [1, 0], "{hook}");
    }
}

#[test]
fn exclusion_of_main_reaches_no_other_job() {
    let mut own = layer(&["sources@photos=/photos", "exclude+=*.iso"]);
    let mut excluding_jobs = |job: Option<&str>, change: &str, pattern: &str| {
        let before = own.clone();
        FieldChange::apply_all(&[FieldChange::parse(change).unwrap()], &mut own, None, None);
        if job.is_some() {
            keep_new_exclusions_to_main(&before, &mut own);
        }
        let jobs = layers(layer(&["exclude+=*.tmp"]), own.clone()).jobs().into_iter();
        let excluding = jobs.filter(|job| job.values.exclude.iter().any(|text| text == pattern));
        Vec::from_iter(excluding.map(|job| job.name.to_string())).join(" ")
    };
    let main = Some("main");
    assert_eq!(excluding_jobs(main, "exclude+=*.jpg", "*.jpg"), "main");
    assert_eq!(excluding_jobs(main, "exclude+=*.iso", "*.iso"), "main photos");
    assert_eq!(excluding_jobs(main, "exclude+=*.tmp", "*.tmp"), "main photos");
    assert_eq!(excluding_jobs(None, "exclude+=*.bak", "*.jpg"), "main");
    assert_eq!(excluding_jobs(None, "exclude+=*.jpg", "*.jpg"), "main photos");
    assert_eq!(excluding_jobs(None, "exclude-=*.tmp", "*.tmp"), "");
    assert!(!own.settings.contains_key(MAIN_ONLY));

    let mut fixed = layer(&["sources@photos=/photos", "exclude+=*.key"]);
    keep_new_exclusions_to_main(&Default::default(), &mut fixed);
    fixed.settings.get_mut("exclude").unwrap().fixed = true;
    assert!(layers(layer(&[]), fixed).jobs().iter().all(|job| job.values.exclude.iter().any(|text| text == "*.key")));
}

#[test]
fn job_inherits_the_lateness_only_together_with_the_schedule() {
    let own = layer(&["sources@timer=/a", "sources@hourly=/b", "schedule@hourly=every 1h"]);
    let layers = layers(layer(&["schedule=manual", "overdue=36h"]), own);
    let limits = ["timer", "hourly"].map(|name| values(&layers, name).overdue_after());
    assert_eq!(limits, [36, 3].map(|hours| Some(Duration::from_secs(hours * 3600))));
}

#[test]
fn own_retention_replaces_all_that_is_not_fixed() {
    let mut cluster = layer(&["keep_daily=7", "keep_yearly=3"]);
    cluster.settings.get_mut("keep_daily").unwrap().fixed = true;
    let layers = layers(cluster, layer(&["sources@db=/dumps", "keep_last@db=2", "keep_daily@db=1"]));
    assert_eq!(KeepRules::of(&values(&layers, "db")).texts(), ["keep_last=2", "keep_daily=7"]);
}

#[test]
fn job_exists_only_with_sources_or_its_own_manual_schedule() {
    let cluster = layer(&["schedule=manual", "keep_daily@rest=1", "sources@off=/a", "sources@db=/b"]);
    let own = layer(&["sources@off=", "schedule@cron=manual", "schedule@rest=daily", "keep_last@other=1"]);
    assert_eq!(names(&layers(cluster, own)), ["main", "cron", "db"]);
}

#[test]
fn job_with_the_sources_of_another_system_does_not_exist() {
    let on_linux = layers(layer(&["sources@db=/var/backups"]), Layer::default());
    assert_eq!(names(&PolicyLayers { system: System::Windows, ..on_linux }), ["main"]);
}

#[test]
fn main_is_off_without_sources_only_beside_another_job() {
    assert_eq!(names(&layers(layer(&["sources="]), Layer::default())), ["main"]);
    assert_eq!(names(&layers(layer(&["sources="]), layer(&["sources@db=/dumps"]))), ["db"]);
}

#[test]
fn field_of_the_machine_is_refused_and_ignored_in_a_job() {
    let own = layer(&["sources@db=/dumps", "storage@db=other"]);
    let refusal = check_layer(&Selector::Cluster, &own, None).unwrap_err();
    assert!(refusal.contains("cannot be set for a job"), "{refusal}");

    let layers = layers(Layer::default(), own);
    assert_eq!(values(&layers, "db").storage, None);
    assert_eq!(layers.resolve().not_understood_count(), 1);
}

fn policies(layers: &[(Selector, &[&str])]) -> Policies {
    layers.iter().map(|(selector, changes)| (selector.clone(), layer(changes))).collect()
}

#[test]
fn settings_of_a_job_that_no_layer_defines_are_refused() {
    let [own, other] = [1, 2].map(|number| Selector::Client(client(number)));
    let defined = [(Selector::Tag("db".into()), &["sources@db=/dumps"][..]), (other, &["schedule@cron=manual"])];
    let before = policies(&defined);
    let with_own = |changes: &[&str]| {
        let mut after = before.clone();
        after.insert(own.clone(), layer(changes));
        after
    };
    for changes in [&["keep_last@db=1"][..], &["sources@db="], &["sources@new+=/a"], &["schedule@new=manual"]] {
        assert_eq!(check_job_names(&before, &with_own(changes)), Ok(()), "{changes:?}");
    }
    for change in ["keep_last@dbb=1", "schedule@new=daily", "sources@new=", "keep_last@cron=1"] {
        let refusal = check_job_names(&before, &with_own(&[change])).unwrap_err();
        assert!(refusal.starts_with("there is no job") && refusal.ends_with("The jobs are: db"), "{refusal}");
    }

    let refusal = check_job_names(&with_own(&["schedule@a=manual"]), &with_own(&["schedule@a=daily"])).unwrap_err();
    assert!(refusal.contains("--job a --clear"), "{refusal}");

    // What remains of a removed job blocks no other change.
    let leftover = with_own(&["keep_last@gone=1"]);
    let changed = with_own(&["keep_last@gone=1", "nice=1"]);
    assert_eq!(check_job_names(&leftover, &changed), Ok(()));
}

#[test]
fn names_with_the_same_hash_are_refused_also_in_a_rename() {
    let mut seen = std::collections::BTreeMap::new();
    let mut names = (0..).map(|number| format!("j{number}").parse::<JobName>().unwrap());
    let (first, second) = names.find_map(|name| Some((seen.insert(name.id(), name.clone())?, name))).unwrap();
    let [first, second] = [first, second].map(|name| format!("sources@{name}=/a"));
    let of = |changes: &[&str]| policies(&[(Selector::Cluster, changes)]);

    for (before, after) in [(of(&[]), of(&[&first, &second])), (of(&[&first]), of(&[&second]))] {
        assert!(check_job_limits(&before, &after, &[]).unwrap_err().contains("the same hash"));
    }
    assert_eq!(check_job_limits(&of(&[&first]), &of(&[&first, "sources@db=/b"]), &[]), Ok(()));
}
