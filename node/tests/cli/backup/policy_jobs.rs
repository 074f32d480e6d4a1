//! Tests of writing and reading jobs in policies: by commands, in files and on the pages.

use std::fs;

use serde_json::{Value, json};

use crate::{
    manual::advice::commands::commands,
    support::{
        fleet::{Done, Fleet, put},
        host::split_line,
    },
    web::fleet_page::Web,
};

fn policy(fleet: &Fleet, line: &str) -> Done {
    fleet.operator(&split_line(&format!("policy {line}")))
}

fn settings(fleet: &Fleet) -> Value {
    policy(fleet, "get client:a").well()["settings"].clone()
}

fn effect<'a>(report: &'a Value, kind: &str) -> &'a Value {
    let found = report["effects"].as_array().unwrap().iter().find(|effect| effect["kind"] == kind);
    found.unwrap_or_else(|| panic!("no effect {kind}: {report}"))
}

/// Runs the first command that a text advises.
fn follow(fleet: &Fleet, advice: &Value) {
    let command = commands(advice.as_str().unwrap(), |_| false).remove(0);
    let words = command.iter().map(String::as_str).take_while(|word| *word != "--home");
    fleet.operator(&Vec::from_iter(words)).well();
}

fn fleet_with_a_machine() -> Fleet {
    let fleet = Fleet::ready().with_source(&[]);
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet
}

#[test]
fn jobs_are_set_explained_exported_and_removed() {
    let fleet = fleet_with_a_machine();
    let dumps = fleet.file("source/dumps");
    policy(&fleet, "set cluster keep_last=2").well();
    let added = policy(&fleet, &format!("set client:a --job db sources={dumps}/ Late-After=2days keep_last=2")).well();
    assert_eq!(effect(&added, "adds_job")["job"], "db");
    assert_eq!(
        settings(&fleet),
        json!(["job db: keep_last=2", "job db: overdue=2d", format!("job db: sources={dumps}")])
    );

    let jobs_with_dump = || policy(&fleet, &format!("test a {dumps}/x")).well()["jobs"].clone();
    assert_eq!(jobs_with_dump(), json!(["main", "db"]));
    follow(&fleet, &effect(&added, "overlaps")["advice"]);
    assert_eq!(jobs_with_dump(), json!(["db"]));
    assert_eq!(policy(&fleet, &format!("test a {dumps}/x --job main")).well()["included"], false);

    let cron = policy(&fleet, "set client:a --job cron schedule=manual").well();
    follow(&fleet, &cron["notes"][0]);
    let explained = policy(&fleet, "explain a --job cron").well();
    assert_eq!(explained["jobs"], json!(["main", "cron", "db"]));
    assert_eq!(
        explained["fields"]["overdue"],
        json!([{ "value": "36h", "from": "client:a, job cron", "fixed": false }])
    );
    assert!(!explained["fields"]["exclude"].to_string().contains(&dumps), "only main excludes them");

    let before = policy(&fleet, "list").well();
    for (line, exit, code, cause) in [
        ("set client:a --job d.b nice=1", 2, "usage", "lower-case"),
        ("set client:a --job db --path /a largest_file=1GB", 2, "usage", "apply to all jobs"),
        ("set client:a --job db quota=1GB", 1, "invalid", "cannot be set for a job"),
        ("set client:a --job db exclude+=./a", 1, "invalid", "job db: exclude cannot be"),
        ("set client:a --job dbb nice=1", 1, "invalid", "The jobs are: cron, db"),
        ("set client:a --job dbb --clear", 1, "not_found", "only for cron, db"),
        ("explain a --job dbb", 1, "not_found", "main, cron, db"),
    ] {
        policy(&fleet, line).fails(exit, code, &[cause]);
    }

    let directory = fleet.file("policies");
    policy(&fleet, &format!("export {directory}")).well();
    assert_eq!(policy(&fleet, &format!("apply {directory}")).well()["differs"], false);
    let file = fleet.path("policies/client/a.toml");
    put(&file, &(fs::read_to_string(&file).unwrap() + "[job.dbb]\nnice = 1\n"));
    for options in ["", "--yes"] {
        policy(&fleet, &format!("apply {directory} {options}")).fails(1, "invalid", &["there is no job dbb"]);
    }
    assert_eq!(policy(&fleet, "list").well(), before);

    let removed = policy(&fleet, "set client:a --job db --clear").well();
    assert!(effect(&removed, "removes_job")["advice"].as_str().unwrap().contains("forget --client a --job db"));
    assert!(effect(&removed, "drops_sources")["text"].as_str().unwrap().contains(&dumps));
    policy(&fleet, "set client:a --job main --clear").well();
    policy(&fleet, "set client:a --job cron --unset overdue").well();
    assert_eq!(settings(&fleet), json!(["job cron: schedule=manual"]));

    let preset = policy(&fleet, "set client:a --job dumps --preset database").well();
    assert!(preset["notes"].to_string().contains("left out: verify=every 7d"), "{preset}");
    assert!(settings(&fleet).to_string().contains("job dumps: before+=dump-databases"));
    policy(&fleet, &format!("rollback {}", before["number"])).well();
    assert_eq!(policy(&fleet, "list").well()["policies"], before["policies"]);
}

#[test]
#[ignore = "variation"]
fn pages_add_preserve_and_remove_a_job() {
    let fleet = fleet_with_a_machine();
    let web = Web::start(&fleet, "home");
    let submit = |inputs: &[(&str, &str)], action: &str| {
        web.post("/policies/edit", &[&[("who", "client:a"), ("job", "db"), ("action", action)], inputs].concat())
    };
    let editor = web.get("/policies/edit?who=client:a&job=db").is(200, &["job db", "set.keep_last"]);
    assert!(!editor.body.contains("set.quota") && !editor.body.contains("Remove db"));
    web.get("/policies/edit?who=client:a&job=D%3CB").is(400, &["lower-case"]);

    submit(&[("set.keep_last", "2")], "save").is(400, &["is no job db"]);
    let job = [("set.sources", "/dumps"), ("set.schedule", "manual")];
    submit(&job, "preview").is(200, &["would get the job db", "never reported as late", "--job"]);
    submit(&job, "save").is(303, &[]);
    web.get("/policies/edit?who=client:a").is(200, &["job=db"]);

    let was = [("was.folders", "/a"), ("was.when", "daily"), ("was.time", "02:00"), ("was.keep", "all")];
    let typed = [("folders", "/a"), ("when", "manual"), ("time", "02:00"), ("keep", "all"), ("action", "save")];
    web.get("/fleet/a/settings").is(200, &["settings of the job main", "job=db"]);
    web.post("/fleet/a/settings", &[&was[..], &typed].concat()).is(303, &[]);
    web.get("/fleet/a").is(200, &["the job main of client:a is never reported as late"]);
    assert_eq!(settings(&fleet), json!(["schedule=manual", "job db: schedule=manual", "job db: sources+=/dumps"]));

    submit(&[("clear", "on")], "preview").is(200, &["no longer have the job db", "--clear"]);
    submit(&[("clear", "on")], "save").is(303, &[]);
    assert_eq!(settings(&fleet), json!(["schedule=manual"]));
}
