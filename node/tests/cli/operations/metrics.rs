//! Tests of metrics: they agree with the command line, and with the rules and the dashboard in `deploy/`.

use std::{
    collections::BTreeSet,
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::Command,
};

use crate::{
    backup::deduplication::number,
    operations::cluster::Cluster,
    support::{
        agent::eventually,
        fleet::{Fleet, Node, put, run},
    },
};

const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/prometheus");

pub fn scrape(url: &str) -> String {
    get(url, "/metrics").1
}

/// The status and the body of another path on the server of a metrics URL.
fn get(url: &str, path: &str) -> (u16, String) {
    let (address, _) = url.trim_start_matches("http://").split_once('/').unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    let mut answer = String::new();
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nhost: here\r\n\r\n").as_bytes())
        .and_then(|()| stream.read_to_string(&mut answer))
        .unwrap();
    let status = answer.split(' ').nth(1).unwrap().parse().unwrap();
    (status, answer.split_once("\r\n\r\n").unwrap().1.into())
}

/// Restarts the orchestrator with metrics, whose address is then the third thing that it has said.
pub fn serve_metrics(fleet: &mut Fleet) {
    let config = fleet.path("orchestrator.toml");
    put(&config, &(fs::read_to_string(&config).unwrap() + "metrics_listen = \"127.0.0.1:0\"\n"));
    fleet.orchestrator.kill();
    fleet.orchestrator = Node::start(&config, &["listening on ", "code ", "metrics "]);
}

/// Checks the metrics of an orchestrator and an agent, and saves them as `orchestrator.prom` and `client.prom`.
fn scrape_and_check() -> Fleet {
    let mut fleet = Fleet::ready().with_source(&[]);
    serve_metrics(&mut fleet);
    let token = fleet.token(&["--uses", "2"]);
    for name in ["a", "ne\"ver"] {
        fleet.enroll(name, &token).well();
    }
    fleet.set("client:ne\"ver", &["overdue=1s"]);
    fleet.operator(&["alert", "add", "ops", "--command", "absent"]).well();
    let resident = fleet.start_agent("a");
    let own = eventually(|| scrape(&resident.said[1]), |text| text.contains("nuthatch_run_failed{kind=\"backup\"} 0"));
    assert!(!own.contains("kind=\"check\""), "{own}");

    let newest = number(&fleet.shown_once("a", |shown| shown["snapshots"] == 1), "newest_ms") / 1000;
    let expected = [
        &format!("name=\"a\"}} {newest}\n"),
        r#"name="ne\"ver",kind="late",severity="critical"} 1"#,
        "nuthatch_ledger_backup",
        r#"nuthatch_requests_total{request="Commit",outcome="ok"} "#,
        r#"nuthatch_request_duration_seconds_count{request="Commit"} "#,
        r#"nuthatch_storage_calls_total{storage="main",copy="",operation="get",outcome="ok"} "#,
        r#"nuthatch_cluster_concern{about="main",kind="no_copy",severity="info"} 1"#,
    ];
    let text =
        eventually(|| scrape(&fleet.orchestrator.said[2]), |text| expected.iter().all(|part| text.contains(part)));
    assert_eq!(text.lines().filter(|line| line.starts_with("nuthatch_client_last_success")).count(), 1, "{text}");

    let [rules, dashboard] =
        ["alerts.yml", "dashboard.json"].map(|name| fs::read_to_string(Path::new(DEPLOY).join(name)).unwrap());
    let words = rules
        .split(|it: char| !it.is_ascii_lowercase() && it != '_')
        .chain(dashboard.split(|it: char| !it.is_ascii_lowercase() && it != '_'));
    for metric in words.filter(|word| word.starts_with("nuthatch_")).collect::<BTreeSet<_>>() {
        let metric = metric.trim_end_matches("_bucket");
        assert!(text.contains(&format!("# TYPE {metric} ")), "there is no metric {metric}");
    }
    put(&fleet.path("orchestrator.prom"), &text);
    put(&fleet.path("client.prom"), &own);
    fleet
}

#[test]
fn metrics_report_protected_clients_and_omit_unknown_values() {
    scrape_and_check();
}

#[test]
fn a_node_is_alive_before_its_adoption_and_ready_after_it() {
    let mut fleet = Fleet::waiting();
    serve_metrics(&mut fleet);
    let url = &fleet.orchestrator.said[2];
    assert_eq!([get(url, "/healthz").0, get(url, "/other").0], [200, 404]);
    let (status, why) = get(url, "/readyz");
    assert!(status == 503 && why.contains("waiting to be adopted"), "{status} {why}");

    fleet.init(&fleet.orchestrator.said[1]).well();
    eventually(|| get(url, "/readyz"), |(status, _)| *status == 200);
}

#[test]
fn a_node_with_a_storage_is_ready_although_its_orchestrator_is_not() {
    let mut fleet = Fleet::waiting();
    fleet.storage.kill();
    let config = fleet.path("storage.toml");
    let both = "roles = [\"orchestrator\", \"storage\"]\nlisten = \"127.0.0.1:0\"\nmetrics_listen = \"127.0.0.1:0\"";
    put(&config, &fs::read_to_string(&config).unwrap().replace("roles = [\"storage\"]", both));
    let node = Node::start(&config, &["serving ", "listening on ", "code ", "metrics "]);
    let (status, why) = get(&node.said[3], "/readyz");
    assert!(status == 200 && why.contains("the orchestrator is not"), "{status} {why}");
}

#[test]
#[ignore = "variation"]
fn a_member_without_a_quorum_says_so_and_stays_ready() {
    let mut cluster = Cluster::of_three();
    let config = cluster.fleet.path("one.toml");
    put(&config, &(fs::read_to_string(&config).unwrap() + "metrics_listen = \"127.0.0.1:0\"\n"));
    cluster.stop("one");
    let one = Node::start(&config, &["listening on ", "code ", "metrics "]);
    let url = &one.said[2];
    let wait_for = |values: &[&str]| {
        let has_all = |text: &String| values.iter().all(|it| text.contains(&format!("\nnuthatch_orchestrator_{it}\n")));
        eventually(|| scrape(url), has_all);
    };
    wait_for(&["has_quorum 1", "voters_alive 3"]);

    cluster.stop("two");
    wait_for(&["has_quorum 1", "voters_alive 2"]);

    cluster.stop("three");
    wait_for(&["has_quorum 0", "voters_alive 1", "leads 0"]);
    assert_eq!([get(url, "/healthz").0, get(url, "/readyz").0], [200, 200]);
}

#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_the_metrics_the_rules_and_the_dashboard() {
    let fleet = scrape_and_check();
    let dashboard = fs::read_to_string(Path::new(DEPLOY).join("dashboard.json")).unwrap();
    let panels = serde_json::from_str::<serde_json::Value>(&dashboard).unwrap()["panels"].as_array().unwrap().clone();
    let queries = panels
        .iter()
        .map(|panel| format!("  - {{ record: \"panel:p{}\", expr: {} }}\n", panel["id"], panel["targets"][0]["expr"]));
    put(&fleet.path("queries.yml"), &format!("groups:\n- name: dashboard\n  rules:\n{}", queries.collect::<String>()));
    // A machine whose backup is empty has no critical issue. Two orchestrators report each machine.
    let unprotected = &panels.iter().find(|panel| panel["title"] == "Not protected").unwrap()["targets"][0]["expr"];
    let series =
        [("empty", "one", "0"), ("empty", "two", "0"), ("good", "one", "1")].map(|(client, instance, value)| {
            let series = format!("nuthatch_client_protected{{client={client:?}, instance={instance:?}}}");
            serde_json::json!({ "series": series, "values": value })
        });
    let query = serde_json::json!({ "expr": unprotected, "exp_samples": [{ "labels": "{}", "value": 1 }] });
    let test =
        serde_json::json!({ "tests": [{ "interval": "1m", "input_series": series, "promql_expr_test": [query] }] });
    put(&fleet.path("panel.yml"), &test.to_string());
    let checks = r#"promtool check metrics <"$0/orchestrator.prom" && promtool check metrics <"$0/client.prom" &&
                    promtool check rules alerts.yml "$0/queries.yml" && promtool test rules alerts.test.yml "$0/panel.yml""#;
    let checked = run(Command::new("sh").args(["-c", checks]).arg(fleet.dir.path()).current_dir(DEPLOY));
    assert_eq!(checked.code, 0, "{checked:?}");
}
