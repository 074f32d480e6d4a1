//! Tests of metrics: they agree with the command line, and with the rules and the dashboard in `deploy/`.

use std::{
    collections::BTreeSet,
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::Command,
};

use super::{
    agent::eventually,
    fleet::{Fleet, Node, put, run},
    shared::number,
};

const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/prometheus");

pub fn scrape(url: &str) -> String {
    let (address, _) = url.trim_start_matches("http://").split_once('/').unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    let mut answer = String::new();
    stream
        .write_all(b"GET /metrics HTTP/1.1\r\nhost: here\r\n\r\n")
        .and_then(|()| stream.read_to_string(&mut answer))
        .unwrap();
    answer.split_once("\r\n\r\n").unwrap().1.into()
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
    ["a", "ne\"ver"].iter().for_each(|name| _ = fleet.enroll(name, &token).well());
    fleet.set("client:ne\"ver", &["overdue=1s"]);
    fleet.operator(&["alert", "add", "ops", "--command", "absent"]).well();
    let resident = fleet.start_agent("a");
    let newest = number(&fleet.shown_once("a", |shown| shown["snapshots"] == 1), "newest_ms") / 1000;
    let expected = [
        &format!("name=\"a\"}} {newest}\n"),
        r#"name="ne\"ver",kind="late",severity="critical"} 1"#,
        "nuthatch_ledger_backup",
        r#"nuthatch_cluster_concern{about="main",kind="no_copy",severity="info"} 1"#,
    ];
    let text =
        eventually(|| scrape(&fleet.orchestrator.said[2]), |text| expected.iter().all(|part| text.contains(part)));
    assert_eq!(text.lines().filter(|line| line.starts_with("nuthatch_client_last_success")).count(), 1, "{text}");
    let own = eventually(|| scrape(&resident.said[1]), |text| text.contains("nuthatch_run_failed{kind=\"backup\"} 0"));
    assert!(!own.contains("kind=\"check\""), "{own}");

    let [rules, dashboard] =
        ["alerts.yml", "dashboard.json"].map(|name| fs::read_to_string(Path::new(DEPLOY).join(name)).unwrap());
    let words = rules
        .split(|it: char| !it.is_ascii_lowercase() && it != '_')
        .chain(dashboard.split(|it: char| !it.is_ascii_lowercase() && it != '_'));
    for metric in words.filter(|word| word.starts_with("nuthatch_")).collect::<BTreeSet<_>>() {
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
#[ignore = "needs promtool"]
fn promtool_accepts_the_metrics_the_rules_and_the_dashboard() {
    let fleet = scrape_and_check();
    let dashboard = fs::read_to_string(Path::new(DEPLOY).join("dashboard.json")).unwrap();
    let panels = serde_json::from_str::<serde_json::Value>(&dashboard).unwrap()["panels"].as_array().unwrap().clone();
    let queries = panels
        .iter()
        .map(|panel| format!("  - {{ record: \"panel:p{}\", expr: {} }}\n", panel["id"], panel["targets"][0]["expr"]));
    put(&fleet.path("queries.yml"), &format!("groups:\n- name: dashboard\n  rules:\n{}", queries.collect::<String>()));
    let checks = r#"promtool check metrics <"$0/orchestrator.prom" && promtool check metrics <"$0/client.prom" &&
                    promtool check rules alerts.yml "$0/queries.yml" && promtool test rules alerts.test.yml"#;
    let checked = run(Command::new("sh").args(["-c", checks]).arg(fleet.dir.path()).current_dir(DEPLOY));
    assert_eq!(checked.code, 0, "{checked:?}");
}
