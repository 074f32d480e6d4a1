//! Tests of storage administration: TLS with a private CA, and the probing of storages.

use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};
use serde_json::json;

use super::slow_polls;
use crate::support::fleet::{Fleet, Node, nuthatch, put, run};

fn new_ca(name: &str) -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// A storage beside the fleet's own that speaks TLS.
fn tls_storage(fleet: &Fleet, ca: &CertifiedIssuer<'static, KeyPair>) -> Node {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.subject_alt_names = vec![SanType::IpAddress([127, 0, 0, 1].into())];
    let key = KeyPair::generate().unwrap();
    put(&fleet.path("certificate.pem"), &params.signed_by(&key, ca).unwrap().pem());
    put(&fleet.path("certificate-key.pem"), &key.serialize_pem());
    let config = format!(
        "data_dir = {:?}\nroles = [\"storage\"]\n[storage]\nlisten = \"127.0.0.1:0\"\nbucket = \"bucket\"\ncertificate_file = {:?}\ncertificate_key_file = {:?}\naccess_key_file = {:?}\nsecret_key_file = {:?}\n",
        fleet.path("tls-storage"),
        fleet.path("certificate.pem"),
        fleet.path("certificate-key.pem"),
        fleet.path("access"),
        fleet.path("secret")
    );
    put(&fleet.path("tls-storage.toml"), &config);
    Node::start(&fleet.path("tls-storage.toml"), &["serving "])
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
#[ignore = "variation"]
fn storage_with_a_private_ca_works_for_all_nodes() {
    let fleet = Fleet::waiting();
    fleet.init(&fleet.orchestrator.said[1]).well();
    let right = new_ca("right");
    let wrong = new_ca("wrong");
    let storage = tls_storage(&fleet, &right);
    let endpoint = storage.said[0].as_str();
    assert!(endpoint.starts_with("https://127.0.0.1:"), "{endpoint}");
    let ca = fleet.path("ca.pem");
    let wrong_ca = fleet.path("wrong-ca.pem");
    put(&ca, &right.pem());
    put(&wrong_ca, &wrong.pem());

    let add = |more: &[&str]| fleet.add_storage("main", &[&["--endpoint", endpoint], more].concat());
    add(&[]).fails(1, "invalid", &["does not trust", "--ca-file", "Nothing was added"]);
    add(&["--ca-file", text(&wrong_ca)]).fails(1, "invalid", &["storage's CA did not sign"]);
    add(&["--ca-file", text(&fleet.path("access"))]).fails(1, "invalid", &["access", "no certificate"]);
    add(&["--ca-file", text(&fleet.path("none"))]).fails(1, "not_found", &["none"]);
    add(&["--ca-file", text(&ca)]).well();
    // Renewing the credential keeps the CA.
    for renewal in [None, Some("--adopt")] {
        if let Some(adopt) = renewal {
            add(&[adopt]).well();
        }
        let listed = fleet.operator(&["storage", "list"]).well();
        assert_eq!(listed["storages"][0]["authorities"], 1, "{listed}");
    }

    // The record carries the certificate to orchestrators and clients.
    fleet.operator(&["domain", "create", "laptops", "--storage", "main"]).well();
    fleet.enroll("client", &fleet.token(&[])).well();
    let source = fleet.path("source");
    put(&source.join("file"), &"some text\n".repeat(1000));
    fleet.client("client", &["snapshot", "create", text(&source)]).well();
    let target = fleet.path("target");
    fleet.client("client", &["restore", "latest", text(&target)]).well();
    let restored = target.join(source.strip_prefix("/").unwrap()).join("file");
    assert_eq!(std::fs::read_to_string(restored).unwrap(), "some text\n".repeat(1000));
}

#[test]
fn storage_check_reports_enforcement_and_its_consequences() {
    let fleet = Fleet::waiting();
    let access = fleet.path("access");
    let secret = fleet.path("secret");
    let keys = ["--access-key-file", text(&access), "--secret-key-file", text(&secret)];
    let check = |more: &[&str]| fleet.operator(&[&["storage", "check"], more, &keys].concat());
    fleet.init(&fleet.orchestrator.said[1]).well();
    check(&[]).fails(1, "not_found", &["no storage yet", "storage add"]);
    fleet.operator(&["storage", "check"]).fails(2, "usage", &["--access-key-file", "--credentials-file"]);

    let added = fleet.add_storage("main", &[]).well();
    assert_eq!(added["warnings"], json!([]), "{added}");
    let checked = check(&[]).well();
    assert_eq!(checked["usable"], true);
    assert_eq!(checked["checks"].as_array().map(Vec::len), added["checks"].as_array().map(Vec::len));
    let verdict = |name: &str| {
        let checks = checked["checks"].as_array().unwrap();
        checks.iter().find(|check| check["check"] == name).unwrap()["verdict"].clone()
    };
    assert_eq!((verdict("conditional_writes"), verdict("delete")), ("good".into(), "good".into()), "{checked}");
    check(&["other"]).fails(1, "not_found", &["\"other\"", "storage list"]);

    // For people: a table with the same words.
    let mut command = nuthatch();
    command.args(["storage", "check", "main"]).args(keys).arg("--home").arg(fleet.path("home"));
    let shown = run(&mut command);
    assert_eq!(shown.code, 0, "{shown:?}");
    for words in ["conditional writes", "If-None-Match is honoured", "Deletion is delayed", "permissions protect them"]
    {
        assert!(shown.stdout.contains(words), "{}", shown.stdout);
    }
    // A repository that is there already is found as it was.
    assert_eq!(fleet.add_storage("main", &["--adopt"]).well()["repository"], added["repository"]);

    put(&secret, "another-key\n");
    check(&[]).fails(1, "denied", &["SignatureDoesNotMatch", "secret key"]);
    put(&fleet.path("token"), "temporary\n");
    put(&secret, "the-secret-key\n");
    let token = fleet.path("token");
    check(&["--session-token-file", text(&token)]).fails(1, "denied", &["x-amz-security-token"]);
}

#[test]
fn status_follows_the_storage_and_its_ledger_backup() {
    let mut fleet = Fleet::ready();
    one_orchestrator_alone_backs_up_its_ledger_as_well(&fleet);
    status_reports_a_storage_that_orchestrators_cannot_reach(&mut fleet);
}

fn status_reports_a_storage_that_orchestrators_cannot_reach(fleet: &mut Fleet) {
    let unreachable = |fleet: &Fleet| {
        let done = fleet.operator(&["cluster", "status"]);
        let status = done.json();
        assert_eq!(
            (done.code == 0, &status["ok"]),
            (status["problems"] == json!([]), &json!(done.code == 0)),
            "{done:?}"
        );
        let orchestrator = &status["orchestrators"][0];
        assert!(orchestrator["disk"]["free"].as_u64() <= orchestrator["disk"]["total"].as_u64(), "{status}");
        (orchestrator["storages_unreachable"].clone(), status["problems"].clone())
    };
    assert_eq!(unreachable(fleet), (json!({}), json!([])));
    fleet.storage.signal(rustix::process::Signal::KILL);
    let (named, problems) = unreachable(fleet);
    assert!(named["main"].is_string(), "{named}");
    let said = problems[0].as_str().unwrap();
    assert!(said.starts_with("The storage main cannot be reached") && said.contains("Check the storage"), "{said}");
    fleet.restart_storage();
    assert_eq!(unreachable(fleet).0, json!({}));
}

fn one_orchestrator_alone_backs_up_its_ledger_as_well(fleet: &Fleet) {
    fleet.enroll("c", &fleet.token(&[])).well();
    let is_backed_up = || fleet.operator(&["cluster", "status"]).well()["backup"]["clients"] == 1;
    assert!(slow_polls().any(|()| is_backed_up()), "{:?}", fleet.operator(&["cluster", "status"]));
}
