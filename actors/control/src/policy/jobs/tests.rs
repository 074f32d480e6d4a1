use std::time::Duration;

use protocol::system::System;

use super::*;
use crate::{
    policy::check,
    retention::Keep,
    testing::{client, layer_with_jobs as layer},
};

fn layers(cluster: Layer, own: Layer) -> Layers {
    Layers { layers: vec![(Selector::Cluster, cluster), (Selector::Client(client(1)), own)], ..Layers::default() }
}

fn names(layers: &Layers) -> Vec<String> {
    layers.jobs().iter().map(|job| job.name.to_string()).collect()
}

fn values(layers: &Layers, name: &str) -> Values {
    layers.job(&name.parse().unwrap()).unwrap().values
}

#[test]
fn job_inherits_all_but_sources_hooks_and_lateness() {
    let cluster = layer(&["schedule=02:00", "before=stop", "overdue=9d", "keep_daily=7", "exclude+=*.iso"]);
    let layers = layers(cluster, layer(&["sources@db+=/dumps"]));

    let db = values(&layers, "db");
    assert_eq!(db.sources, [protocol::path::PathBuf::from("/dumps")]);
    assert_eq!((db.schedule.text(), db.keep_daily), ("02:00", 7));
    assert!(db.before.is_empty() && db.exclude.contains(&"*.iso".to_owned()));
    assert!(db.overdue_after() < Some(Duration::from_secs(2 * 86_400)));
    assert_eq!(values(&layers, "main").before, ["stop"]);
    assert_eq!(layers.resolve().not_understood(), 0);
}

#[test]
fn own_retention_replaces_all_that_is_not_fixed() {
    let mut cluster = layer(&["keep_daily=7", "keep_yearly=3"]);
    cluster.settings.get_mut("keep_daily").unwrap().fixed = true;
    let layers = layers(cluster, layer(&["sources@db=/dumps", "keep_last@db=2", "keep_daily@db=1"]));
    assert_eq!(Keep::of(&values(&layers, "db")).texts(), ["keep_last=2", "keep_daily=7"]);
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
    assert_eq!(names(&Layers { system: System::Windows, ..on_linux }), ["main"]);
}

#[test]
fn main_is_off_without_sources_only_beside_another_job() {
    assert_eq!(names(&layers(layer(&["sources="]), Layer::default())), ["main"]);
    assert_eq!(names(&layers(layer(&["sources="]), layer(&["sources@db=/dumps"]))), ["db"]);
}

#[test]
fn field_of_the_machine_is_refused_and_ignored_in_a_job() {
    let own = layer(&["sources@db=/dumps", "storage@db=other"]);
    let refusal = check(&Selector::Cluster, &own, None).unwrap_err();
    assert!(refusal.contains("cannot be set for a job"), "{refusal}");

    let layers = layers(Layer::default(), own);
    assert_eq!(values(&layers, "db").storage, None);
    assert_eq!(layers.resolve().not_understood(), 1);
}
