//! Tests of `report`, and of its weekly delivery.

use serde_json::{Value, json};

use crate::{
    operations::{alerts::Receiver, cluster::Cluster},
    support::fleet::{Fleet, nuthatch, put, run},
};

/// A name that is a formula to a spreadsheet and markup to a browser.
const NAME: &str = "=1+<i>";

#[test]
fn report_has_the_backups_of_its_period_in_every_format() {
    let fleet = Fleet::ready();
    put(&fleet.path("source/file"), "kept\n");
    fleet.enroll(NAME, &fleet.token(&[])).well();
    fleet.enroll("idle", &fleet.token(&[])).well();
    fleet.back_up(NAME).well();
    fleet.back_up(NAME).well();

    let report = fleet.operator(&["report"]).well();
    let machines = report["machines"].as_array().unwrap();
    let rows: Vec<Value> = machines.iter().map(|it| json!([it["name"], it["backups"], it["protected"]])).collect();
    assert_eq!(rows, [json!([NAME, 2, true]), json!(["idle", 0, false])], "{report}");
    assert!(machines[0]["bytes_added"].as_u64() > Some(0), "{report}");
    assert_eq!(report["storages"][0]["name"], "main");
    assert!(report["changes"].to_string().contains("token created"), "{report}");

    let earlier = fleet.operator(&["report", "--since", "30d", "--until", "1d"]).well();
    assert_eq!([&earlier["totals"]["backups"], &earlier["changes"]], [&json!(0), &json!([])], "{earlier}");

    let formatted = |format: &str| {
        let done = run(nuthatch().args(["report", "--format", format, "--home", &fleet.file("home")]));
        assert_eq!(done.code, 0, "{done:?}");
        done.stdout
    };
    let text = formatted("text");
    assert!(text.contains("1 of 2 machines is protected") && text.contains("Backups made: 2."), "{text}");
    let html = formatted("html");
    assert!(html.contains("=1+&lt;i&gt;") && !html.contains("<i>"), "{html}");
    let csv = formatted("csv");
    assert!(csv.lines().count() == 3 && csv.contains("\n\"'=1+<i>\","), "{csv}");

    fleet.operator(&["report", "--since", "1d", "--until", "2d"]).fails(2, "usage", &["period is empty"]);
    fleet.operator(&["report", "--since", "soon"]).fails(2, "usage", &["\"soon\"", "2026-01-31"]);
    fleet.operator(&["report", "--format", "csv"]).fails(2, "usage", &["different formats"]);
}

#[test]
#[ignore = "needs libfaketime"]
fn weekly_report_is_not_sent_again_by_the_next_leader() {
    let mut cluster = Cluster::of_three();
    let web = Receiver::new(Receiver::http);
    let add = |fleet: &Fleet, name: &str, flags: &[&str]| {
        let url = format!("http://{}/{name}", web.address);
        fleet.operator(&[&["alert", "add", name, "--webhook", &url, "--kind", "held"], flags].concat()).well();
    };
    let received = |name: &str| web.got.lock().unwrap().iter().filter(|it| it.contains(&format!(" /{name} "))).count();
    cluster.fleet.enroll("laptop", &cluster.fleet.token(&[])).well();
    add(&cluster.fleet, "alerts", &[]);
    add(&cluster.fleet, "first", &["--weekly-report"]);

    let names = cluster.names();
    for name in names.iter() {
        cluster.stop(name);
    }
    for name in names.iter() {
        cluster.again_at(name, "+7d");
    }
    web.wait_for(&[" /first ", "Weekly report: The machine is not protected", "doctype html", "laptop"], 1);

    // The leader records one round's deliveries before it starts the next round.
    add(&cluster.fleet, "second", &["--weekly-report"]);
    web.wait_for(&[" /second "], 1);
    let leader = |status: &Value| {
        let leader = status["orchestrators"].as_array()?.iter().find(|node| node["leader"] == true)?;
        leader["name"].as_str().map(str::to_owned)
    };
    let leader = leader(&cluster.wait_status(|status| leader(status).is_some())).unwrap();
    cluster.stop(&leader);
    let before = received("first");

    add(&cluster.fleet, "third", &["--weekly-report"]);
    web.wait_for(&[" /third "], 1);
    assert_eq!([received("first"), received("alerts")], [before, 0]);

    let is_reported = |status: &Value| status["warnings"].to_string().contains("weekly report cannot be delivered");
    let absent_hook = ["alert", "add", "gone", "--command", "absent", "--kind", "held", "--weekly-report"];
    cluster.fleet.operator(&absent_hook).well();
    cluster.wait_status(is_reported);
    cluster.fleet.operator(&["alert", "remove", "gone"]).well();
    cluster.wait_status(|status| !is_reported(status));
}
