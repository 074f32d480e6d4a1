//! The cures for a storage's certificate and credential, before they expire.

use std::{fs, time::Duration};

use env::Clock as _;
use node_host::SystemClock;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};

use super::advice::Issue;
use crate::{
    storage::providers::proxy::{Proxy, Quirk, SESSION_TOKEN},
    support::{
        fleet::{Fleet, put},
        waits::poll_slowly,
    },
};

const DAY: Duration = Duration::from_secs(86_400);

/// Restarts the storage with a certificate that is valid for so many more days.
fn install_certificate(fleet: &mut Fleet, ca: &CertifiedIssuer<'_, KeyPair>, days_left: u32) {
    let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(SystemClock::new().now().0);
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.not_before = now - DAY * 80;
    params.not_after = now + DAY * days_left;
    let key = KeyPair::generate().unwrap();
    put(&fleet.path("certificate.pem"), &params.signed_by(&key, ca).unwrap().pem());
    put(&fleet.path("key.pem"), &key.serialize_pem());
    fleet.restart_storage();
}

#[test]
#[ignore = "variation"]
pub fn advice_cures_an_expiring_certificate() {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.distinguished_name.push(DnType::CommonName, "test authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let mut fleet = Fleet::waiting();
    put(&fleet.path("ca.pem"), &ca.pem());
    let config = fleet.path("storage.toml");
    let files = format!(
        "certificate_file = {:?}\ncertificate_key_file = {:?}\n",
        fleet.path("certificate.pem"),
        fleet.path("key.pem")
    );
    put(&config, &(fs::read_to_string(&config).unwrap() + &files));
    install_certificate(&mut fleet, &ca, 10);
    fleet.init(&fleet.orchestrator.said[1]).well();
    fleet.add_storage("main", &["--ca-file", &fleet.file("ca.pem")]).well();
    fleet.operator(&["alert", "add", "ops", "--command", "absent"]).well();

    Issue::of_cluster(&fleet, "certificate").advice("The TLS certificate of the storage main").says("Renew");
    let alerts = || fleet.operator(&["alert", "list"]).well()["alerts"].to_string();
    poll_slowly(alerts, |alerts| alerts.contains(r#""kind":"certificate""#));
    install_certificate(&mut fleet, &ca, 90);
    Issue::of_cluster(&fleet, "certificate").assert_clears();
}

#[test]
#[ignore = "variation"]
fn advice_cures_a_temporary_credential() {
    let fleet = Fleet::waiting();
    fleet.init(&fleet.orchestrator.said[1]).well();
    let proxy = Proxy::start(&fleet.storage.said[0], &[Quirk::SessionToken]);
    put(&fleet.path("token"), SESSION_TOKEN);
    let temporary = ["--endpoint", &proxy.endpoint, "--session-token-file", &fleet.file("token")];
    let added = fleet.add_storage("main", &temporary).well();
    assert!(added["warnings"].to_string().contains("The credential is temporary"), "{added}");
    let issue = Issue::of_cluster(&fleet, "configuration");

    put(&fleet.path("key"), "aws_access_key_id = the-access-key\naws_secret_access_key = the-secret-key\n");
    let advice = issue.advice("has a session token");
    advice.says("permanent access key").command("storage add").filling("FILE", &fleet.file("key")).run();
    issue.assert_clears();
}
