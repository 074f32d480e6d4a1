//! Tests of roles. Every provider is a mock on loopback, and the environment of the test process is never read.

use std::{sync::Arc, time::Duration};

use ::env::{Clock as _, ObjectStore as _, store::StoreError};
use bytes::Bytes;
use node_host::SystemClock;
use protocol::{ids::Sha256, record::StorageCredential, time::UnixMillis};
use reqsign_core::HttpSend as _;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use super::{
    BucketRole, BucketRoleSettings,
    provider::{self, ProviderServer, VariableLookup},
    renewal::RenewalState,
};
use crate::client::{
    StorageAddress,
    location::BucketLocation,
    stores::{object_store::S3ObjectStore, signers::SignerSource},
};

const EXPIRATION: &str = "2100-01-01T00:00:00Z";
const EXPIRES: UnixMillis = UnixMillis(4_102_444_800_000);
const START: UnixMillis = UnixMillis(1_800_000_000_000);
const NO_VARIABLES: VariableLookup = |_| None;

type Answer = Result<(StorageCredential, Option<UnixMillis>), String>;

fn parse(mut section: Value) -> Result<BucketRoleSettings, String> {
    section.as_object_mut().unwrap().entry("bucket").or_insert("https://s3.example.org/backups".into());
    let settings: BucketRoleSettings = serde_json::from_value(section).map_err(|error| error.to_string())?;
    settings.check().map(|()| settings)
}

fn storage_at(url: &str) -> protocol::record::Storage {
    let Ok(StorageAddress::Bucket(address)) = StorageAddress::parse(url, None) else { panic!("{url}") };
    address.into_storage("main")
}

/// Fetches a credential from a mock that gives these answers in turn. Returns the result and the requests.
async fn fetch_from_mock(
    mut section: Value,
    variable: VariableLookup,
    answers: &[(u16, String)],
) -> (Answer, Vec<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let path = section["endpoint"].as_str().unwrap_or_default();
    let endpoint = format!("http://{}{path}", listener.local_addr().unwrap());
    section["endpoint"] = endpoint.into();
    let settings = parse(section).unwrap();

    let mut requests = Vec::new();
    let serve = async {
        for (status, body) in answers {
            let (mut stream, _) = listener.accept().await.unwrap();
            let head = node_host::tunnel::tcp::read_head(&mut stream).await.unwrap();
            let len = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            let mut sent = vec![0; len.map_or(0, |len| len.parse().unwrap())];
            stream.read_exact(&mut sent).await.unwrap();
            requests.push(format!("{head}{}", String::from_utf8(sent).unwrap()));
            let answer = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
        std::future::pending::<()>().await;
    };
    let answer = tokio::select! {
        answer = Box::pin(provider::fetch(&settings.provider, variable)) => answer,
        () = serve => unreachable!(),
    };
    (answer, requests)
}

fn agent_answer() -> (u16, String) {
    let answer = json!({
        "Code": "Success", "AccessKeyId": "A", "SecretAccessKey": "S", "Token": "T", "Expiration": EXPIRATION,
    });
    (200, answer.to_string())
}

fn expected() -> Answer {
    let mut credential = StorageCredential::new("A", "S");
    credential.session_token = Some("T".into());
    Ok((credential, Some(EXPIRES)))
}

#[test]
fn no_provider_has_a_default_address() {
    for provider in ["web-identity", "container", "instance"] {
        assert!(parse(json!({ "provider": provider })).unwrap_err().contains("endpoint"), "{provider}");
        assert!(parse(json!({ "provider": provider, "endpoint": "" })).unwrap_err().contains("endpoint"), "{provider}");
    }
}

#[test]
fn invalid_sections_are_refused_by_name() {
    let sts = "http://sts.example.org";
    for (section, word) in [
        (json!({ "provider": "any" }), "web-identity"),
        (json!({ "provider": "process", "command": "x", "endpoint": sts }), "endpoint"),
        (json!({ "provider": "process", "command": "x", "bucket": "https://s3.example.org" }), "names no bucket"),
        (json!({ "provider": "process", "command": "x", "bucket": "/mnt" }), "directory"),
        (json!({ "provider": "web-identity", "endpoint": sts }), "allow_http"),
    ] {
        let reason = parse(section).unwrap_err();
        assert!(reason.contains(word), "{word}: {reason}");
    }
    parse(json!({ "provider": "web-identity", "endpoint": sts, "allow_http": true })).unwrap();
}

#[test]
fn a_role_covers_only_its_bucket_and_prefix() {
    for (allowed, wanted, is_covered) in [
        ("https://s3.example.org/backups", "https://S3.example.org:443/backups/fleet", true),
        ("https://s3.example.org/backups", "https://s3.example.org/backups2", false),
        ("https://s3.example.org/backups", "https://s3.example.org:9000/backups", false),
        ("https://s3.example.org/backups", "https://s3.example.com/backups", false),
        ("https://localhost/backups", "http://localhost/backups", false),
        ("https://s3.example.org/backups/fleet", "https://s3.example.org/backups/fleet/a", true),
        ("https://s3.example.org/backups/fleet", "https://s3.example.org/backups/fleet2", false),
        ("https://s3.example.org/backups/fleet", "https://s3.example.org/backups/fleet/../other", false),
        ("https://s3.example.org/backups/fleet", "https://s3.example.org/backups", false),
        ("s3://backups", "https://s3.eu-central-1.amazonaws.com/backups", true),
        ("https://s3.eu-central-1.amazonaws.com/backups", "s3://backups", true),
        ("s3://backups", "https://s3.s3.amazonaws.com/backups", false),
        ("s3://backups", "https://s3.eu-central-1.wasabisys.com/backups", false),
    ] {
        let settings = parse(json!({ "bucket": allowed, "provider": "process", "command": "x" })).unwrap();
        assert_eq!(settings.covers(&storage_at(wanted)), is_covered, "{allowed} {wanted}");
    }

    let bucket = "https://s3.example.org/backups";
    let settings = parse(json!({ "bucket": bucket, "provider": "process", "command": "x" })).unwrap();
    let mut in_host_name = storage_at(bucket);
    in_host_name.virtual_host = true;
    assert!(!settings.covers(&in_host_name));
}

#[tokio::test]
async fn web_identity_sends_the_current_token_and_never_repeats_it_in_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let token_file = directory.path().join("token");
    let write_token = |token: &str| {
        std::io::Write::write_all(&mut std::fs::File::create(&token_file).unwrap(), token.as_bytes()).unwrap();
    };
    let section = json!({ "provider": "web-identity", "token_file": token_file });
    let variable: VariableLookup = |name| (name == "AWS_ROLE_ARN").then(|| "backup".into());

    let (answer, _) = fetch_from_mock(section.clone(), NO_VARIABLES, &[]).await;
    assert_eq!(answer.unwrap_err(), "neither bucket_role.role_arn nor AWS_ROLE_ARN is set");
    let (answer, _) = fetch_from_mock(section.clone(), variable, &[]).await;
    assert!(answer.unwrap_err().starts_with("cannot read "));

    write_token("first-token\n");
    let document = format!(
        "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>A</AccessKeyId><SecretAccessKey>S\
         </SecretAccessKey><SessionToken>T</SessionToken><Expiration>{EXPIRATION}</Expiration></Credentials>\
         </AssumeRoleWithWebIdentityResult></R>"
    );
    let (answer, requests) = fetch_from_mock(section.clone(), variable, &[(200, document)]).await;
    assert_eq!(answer, expected());
    assert!(requests[0].contains("RoleArn=backup&WebIdentityToken=first-token&"), "{requests:?}");

    write_token("second-token");
    let refusal = "<R><Error><Code>ExpiredToken</Code><Message>second-token is\nold</Message></Error></R>";
    let (answer, _) = fetch_from_mock(section, variable, &[(400, refusal.into())]).await;
    assert_eq!(answer.unwrap_err(), "ExpiredToken: [REDACTED] is old");
}

#[tokio::test]
async fn a_container_takes_its_path_and_token_from_the_environment_but_not_its_server() {
    let variable: VariableLookup = |name| match name {
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI" => Some("/task".into()),
        "AWS_CONTAINER_AUTHORIZATION_TOKEN" => Some("password".into()),
        "AWS_CONTAINER_CREDENTIALS_FULL_URI" => panic!("the environment must not name the server"),
        _ => None,
    };
    for (path, request) in [("", "GET /task "), ("/v1/credentials", "GET /v1/credentials ")] {
        let section = json!({ "provider": "container", "endpoint": path });
        let (answer, requests) = fetch_from_mock(section, variable, &[agent_answer()]).await;
        assert_eq!(answer, expected());
        assert!(requests[0].starts_with(request) && requests[0].contains("authorization: password"), "{requests:?}");
    }
}

#[tokio::test]
async fn an_instance_uses_imdsv2_and_does_not_fall_back() {
    let section = json!({ "provider": "instance" });
    let answers = [(200, "session".into()), (200, "backup".into()), agent_answer()];
    let (answer, requests) = fetch_from_mock(section.clone(), NO_VARIABLES, &answers).await;
    assert_eq!(answer, expected());
    assert!(requests[0].starts_with("PUT /latest/api/token "), "{requests:?}");
    assert!(requests[2].contains("/security-credentials/backup ") && requests[2].contains("token: session"));

    let answers = [(403, "no".into()), (200, "backup".into()), agent_answer()];
    let (answer, requests) = fetch_from_mock(section, NO_VARIABLES, &answers).await;
    assert_eq!((answer.unwrap_err().as_str(), requests.len()), ("IMDS access denied: no", 1));
}

#[tokio::test]
async fn a_request_goes_only_to_the_configured_server() {
    let [configured, other] = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let url = |listener: &std::net::TcpListener| format!("http://{}/", listener.local_addr().unwrap());
    let request = hyper::Request::get(url(&other)).body(Bytes::new()).unwrap();
    let error = ProviderServer::of_machine(&url(&configured)).http_send(request).await.unwrap_err();
    assert!(error.to_string().contains("would have left"), "{error}");
}

#[cfg(unix)]
#[tokio::test]
async fn a_process_gives_its_credential_or_its_last_complaint() {
    let directory = tempfile::tempdir().unwrap();
    let script_file = directory.path().join("script");
    let command = format!("sh \"{}\"", script_file.display());
    let settings = parse(json!({ "provider": "process", "command": command })).unwrap();
    let run = async |script: &str| {
        std::io::Write::write_all(&mut std::fs::File::create(&script_file).unwrap(), script.as_bytes()).unwrap();
        provider::fetch(&settings.provider, NO_VARIABLES).await
    };

    let mut output = json!({
        "Version": 1, "AccessKeyId": "A", "SecretAccessKey": "S", "SessionToken": "T", "Expiration": EXPIRATION,
    });
    assert_eq!(run(&format!("echo '{output}'")).await, expected());
    output["Expiration"] = "2030-01-01T00:00:00".into();
    assert!(run(&format!("echo '{output}'")).await.unwrap_err().contains("is not a time"));
    output["Expiration"] = EXPIRATION.into();
    output["SecretAccessKey"] = "".into();
    assert_eq!(run(&format!("echo '{output}'")).await.unwrap_err(), "its command has returned no credential");
    let failed = run("echo secret; echo first >&2; echo sign in again >&2; exit 3").await;
    assert_eq!(failed.unwrap_err(), "sh has failed (exit status: 3): sign in again");
    assert!(run("exec yes").await.is_err());
}

/// A credential that expires so many seconds after `START`.
fn lasting(name: &str, secs: u64) -> Answer {
    Ok((StorageCredential::new(name, "S"), Some(START.plus_secs(secs))))
}

#[test]
fn a_credential_is_renewed_at_half_its_life_and_at_least_every_quarter_hour() {
    let delay = |answer| RenewalState::default().record(answer, START);
    assert_eq!(delay(lasting("A", 100)), Duration::from_secs(45));
    assert_eq!(delay(lasting("A", 12 * 3600)), Duration::from_secs(900));
    assert_eq!(delay(Ok((StorageCredential::new("A", "S"), None))), Duration::from_secs(900));
}

#[test]
fn an_outage_is_reported_before_the_credential_ends_and_a_hiccup_is_not() {
    let at = |secs| START.plus_secs(secs);
    let mut state = RenewalState::default();
    state.record(lasting("first", 100), START);
    state.record(Err("away".into()), at(50));
    assert_eq!(state.lasting_failure(at(55)), None);

    state.record(Err("still away".into()), at(58));
    let failure = state.lasting_failure(at(60)).unwrap();
    assert_eq!((failure.cause.as_str(), failure.usable_until), ("still away", Some(at(90))));
    assert_eq!(state.usable(at(89)).unwrap().credential.access_key, "first");
    assert!(state.usable(at(90)).is_none() && !state.lasting_failure(at(90)).unwrap().has_credential);

    state.record(lasting("second", 300), at(200));
    assert_eq!(state.usable(at(200)).unwrap().credential.access_key, "second");
    assert_eq!(state.lasting_failure(at(200)), None);
}

#[test]
fn a_provider_that_repeats_an_ending_credential_has_failed() {
    let at = |secs| START.plus_secs(secs);
    let mut state = RenewalState::default();
    state.record(lasting("A", 100), START);
    state.record(lasting("A", 100), at(45));
    assert_eq!(state.lasting_failure(at(67)), None);
    state.record(lasting("A", 100), at(68));
    assert!(state.lasting_failure(at(80)).is_some_and(|failure| failure.cause.contains("still returns")));

    let mut state = RenewalState::default();
    state.record(lasting("A", 100), at(100));
    assert!(state.lasting_failure(at(100)).unwrap().cause.contains("expired at"));
}

#[tokio::test]
async fn tickets_follow_the_credential_and_end_with_it() {
    let role = BucketRole::new(parse(json!({ "provider": "process", "command": "unused" })).unwrap());
    let location = Arc::new(BucketLocation::of(&storage_at("http://127.0.0.1:1/backups")).unwrap());
    let clock = Arc::new(SystemClock::new());
    let now = clock.now();
    let source = SignerSource::of_role(role.clone());
    let store = S3ObjectStore::new(location, source, clock, Arc::new(testkit::Inline(1))).unwrap();
    assert!(matches!(store.mint_get("a", now), Err(StoreError::Unclear { .. })));

    for (name, life_secs, get_secs, put_secs) in [("first", 660, 600, 600), ("second", 7200, 3600, 900)] {
        let answer = Ok((StorageCredential::new(name, "S"), Some(now.plus_secs(life_secs))));
        role.state.send_modify(|state| _ = state.record(answer, now));
        let read = store.mint_get("a", now).unwrap();
        assert!(read.url.contains(name) && read.url.contains(&format!("X-Amz-Expires={get_secs}&")), "{}", read.url);
        assert_eq!(read.expires, now.plus_secs(get_secs));
        assert_eq!(store.mint_put("a", 1, &Sha256::of(b"a"), now).unwrap().expires, now.plus_secs(put_secs));
    }
}
