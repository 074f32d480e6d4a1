//! Tests of TLS to a storage: the CAs that are trusted, and the errors for an untrusted certificate.

use std::path::Path;

use conformance::body;
use env::{Storages as _, store::StoreError};
use node_s3::server::TlsFiles;
use protocol::record::Storage;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType, date_time_ymd};
use tempfile::TempDir;

use crate::{
    built_in::{Running, arguments, credential, refusal, start_with},
    suite::{self, storages},
};

type Ca = CertifiedIssuer<'static, KeyPair>;
type Change<'a> = &'a dyn Fn(&mut CertificateParams);

fn new_ca() -> Ca {
    named_ca("test authority")
}

fn named_ca(name: &str) -> Ca {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// A certificate for this address of the loopback.
fn params(address: &str) -> CertificateParams {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.subject_alt_names = vec![SanType::IpAddress(address.parse().unwrap())];
    params
}

fn write(directory: &Path, certificate: &rcgen::Certificate, key: &KeyPair) -> TlsFiles {
    let files = TlsFiles { certificate: directory.join("certificate.pem"), key: directory.join("key.pem") };
    std::fs::write(&files.certificate, certificate.pem()).unwrap();
    std::fs::write(&files.key, key.serialize_pem()).unwrap();
    files
}

/// A storage that shows a certificate of these terms.
async fn serve(directory: &Path, ca: &Ca, params: CertificateParams) -> Running {
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, ca).unwrap();
    start_tls(directory, write(directory, &certificate, &key)).await
}

async fn start_tls(directory: &Path, files: TlsFiles) -> Running {
    let mut arguments = arguments(&directory.join("objects"), "127.0.0.1:0");
    arguments.settings.tls = Some(files);
    let mut running = start_with(arguments).await;
    running.storage.endpoint = format!("https://{}", running.address);
    running
}

fn trusting(running: &Running, ca: &Ca) -> Storage {
    Storage { ca_certificates: vec![ca.der().to_vec()], ..running.storage.clone() }
}

/// Asserts that all storage operations fail with the same error, and returns it.
async fn failure(storage: &Storage) -> String {
    let store = storages().store(storage, &credential()).unwrap();
    let ticketed = storages().ticketed(storage).unwrap();
    let ticket = store.mint_put("a", 10, &conformance::hash(&body(10, 1)), suite::now()).unwrap();
    let client_errors = [
        ticketed.put(&ticket, body(10, 1)).await.unwrap_err(),
        ticketed.get(&store.mint_get("a", suite::now()).unwrap(), None).await.unwrap_err(),
    ];
    let errors = [
        store.head("a").await.unwrap_err(),
        store.list("").await.unwrap_err(),
        store.put_new("a", body(10, 1)).await.unwrap_err(),
        store.delete("a").await.unwrap_err(),
    ];
    // Trying again would not help.
    assert!(errors.iter().all(|error| matches!(error, StoreError::Invalid { .. })), "{errors:?}");
    assert!(errors.iter().all(|error| *error == errors[0]), "{errors:?}");
    // A client may be behind a captive portal, and tries again.
    for error in client_errors {
        let StoreError::Unclear { reason, .. } = &error else { panic!("{error:?}") };
        assert!(reason.contains("captive portal") && reason.contains(&errors[0].to_string()), "{reason}");
    }
    errors[0].to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_built_in_storage_conforms_over_tls() {
    let directory = TempDir::new().unwrap();
    let ca = new_ca();
    let running = serve(directory.path(), &ca, params("127.0.0.1")).await;
    suite::run(trusting(&running, &ca), credential()).await;
    running.stop().await;
}

#[tokio::test]
async fn only_the_configured_ca_is_trusted() {
    let directory = TempDir::new().unwrap();
    let right = new_ca();
    let wrong = named_ca("another");
    let running = serve(directory.path(), &right, params("127.0.0.1")).await;
    // One of another name, and one that was made anew under the old name.
    for wrong in [&wrong, &new_ca()] {
        let error = failure(&trusting(&running, wrong)).await;
        assert!(error.contains("storage's CA did not sign") && error.contains("--adopt"), "{error}");
    }
    // Without a configured CA, the system's CAs apply, and none of them signed the certificate.
    let error = failure(&running.storage).await;
    assert!(error.contains("does not trust") && error.contains("--ca-file"), "{error}");
    // One of several is enough.
    let mut both = trusting(&running, &wrong);
    both.ca_certificates.push(right.der().to_vec());
    storages().store(&both, &credential()).unwrap().put_new("a", body(10, 1)).await.unwrap();
    running.stop().await;
}

#[tokio::test]
async fn certificate_is_valid_only_for_its_name_and_period() {
    let ca = new_ca();
    let expired = |params: &mut CertificateParams| {
        params.not_before = date_time_ymd(2001, 1, 1);
        params.not_after = date_time_ymd(2002, 1, 1);
    };
    let early = |params: &mut CertificateParams| params.not_before = date_time_ymd(3000, 1, 1);
    let unchanged = |_: &mut CertificateParams| {};
    let cases: [(&str, Change<'_>, &[&str]); 3] = [
        ("127.0.0.1", &expired, &["has expired", "renew it"]),
        ("127.0.0.1", &early, &["not valid yet", "clock"]),
        ("127.0.0.2", &unchanged, &["for other names (127.0.0.2)"]),
    ];
    for (address, change, words) in cases {
        let directory = TempDir::new().unwrap();
        let mut params = params(address);
        change(&mut params);
        let running = serve(directory.path(), &ca, params).await;
        let error = failure(&trusting(&running, &ca)).await;
        assert!(words.iter().all(|word| error.contains(word)), "{error}");
        assert!(error.contains(&running.storage.endpoint), "{error}");
        running.stop().await;
    }
}

#[tokio::test]
async fn ca_certificate_is_refused_as_a_server_certificate() {
    let directory = TempDir::new().unwrap();
    let mut params = params("127.0.0.1");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let files = write(directory.path(), ca.as_ref(), ca.key());
    let running = start_tls(directory.path(), files).await;
    let error = failure(&trusting(&running, &ca)).await;
    assert!(error.contains("issue a server certificate"), "{error}");
    running.stop().await;
}

#[tokio::test]
async fn self_signed_certificate_is_its_own_ca() {
    let directory = TempDir::new().unwrap();
    let key = KeyPair::generate().unwrap();
    let certificate = params("127.0.0.1").self_signed(&key).unwrap();
    let running = start_tls(directory.path(), write(directory.path(), &certificate, &key)).await;
    let storage = Storage { ca_certificates: vec![certificate.der().to_vec()], ..running.storage.clone() };
    storages().store(&storage, &credential()).unwrap().put_new("a", body(10, 1)).await.unwrap();
    running.stop().await;
}

#[tokio::test]
async fn peer_without_tls_gives_a_clear_error() {
    let directory = TempDir::new().unwrap();
    let running = start_with(arguments(directory.path(), "127.0.0.1:0")).await;
    let storage = Storage { endpoint: format!("https://{}", running.address), ..running.storage.clone() };
    let error = failure(&storage).await;
    assert!(error.contains("did not respond with TLS"), "{error}");
    running.stop().await;
}

#[tokio::test]
async fn files_that_cannot_be_used_are_named() {
    let directory = TempDir::new().unwrap();
    let ca = new_ca();
    let key = KeyPair::generate().unwrap();
    let certificate = params("127.0.0.1").signed_by(&key, &ca).unwrap();
    let good = write(directory.path(), &certificate, &key);
    let other = directory.path().join("other.pem");
    std::fs::write(&other, KeyPair::generate().unwrap().serialize_pem()).unwrap();
    let missing = directory.path().join("missing.pem");
    let with = |certificate: &Path, key: &Path| TlsFiles { certificate: certificate.into(), key: key.into() };
    for (files, words) in [
        (with(&missing, &good.key), "missing.pem cannot be used"),
        (with(&good.key, &good.key), "no certificate"),
        (with(&good.certificate, &good.certificate), "no private key"),
        (with(&good.certificate, &other), "does not match the key"),
    ] {
        let mut arguments = arguments(&directory.path().join("objects"), "0.0.0.0:0");
        arguments.settings.tls = Some(files);
        let error = refusal(arguments).await;
        assert!(error.contains(words), "{error}");
    }
}
