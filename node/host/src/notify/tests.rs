//! Delivery to mail servers and webhooks on the loopback interface, with every kind of certificate.

use ::env::notifier::RenderedReport;
use protocol::record::Matcher;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::{ServerConfig, pki_types::PrivateKeyDer};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::SystemClock;

/// A server's certificate with its key, and the certificate that a user would trust for it.
pub(super) struct Identity {
    pub(super) trusted: Vec<u8>,
    pub(super) acceptor: TlsAcceptor,
}

impl Identity {
    /// A certificate like that of `openssl req -x509`.
    pub(super) fn self_signed(name: &str) -> Self {
        let key = KeyPair::generate().unwrap();
        let own = ca_params(name).self_signed(&key).unwrap();
        Self::new(own.der().to_vec(), own.der().to_vec(), &key)
    }

    fn signed_by_ca(name: &str) -> Self {
        let ca_key = KeyPair::generate().unwrap();
        let mut ca = ca_params("ca.example.org");
        ca.distinguished_name.push(rcgen::DnType::CommonName, "CA");
        let trusted = ca.self_signed(&ca_key).unwrap().der().to_vec();
        let key = KeyPair::generate().unwrap();
        let own = CertificateParams::new([name.to_owned()]).unwrap().signed_by(&key, &Issuer::new(ca, ca_key)).unwrap();
        Self::new(trusted, own.der().to_vec(), &key)
    }

    fn new(trusted: Vec<u8>, own: Vec<u8>, key: &KeyPair) -> Self {
        let config = ServerConfig::builder_with_provider(crate::tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![own.into()], PrivateKeyDer::Pkcs8(key.serialize_der().into()))
            .unwrap();
        Self { trusted, acceptor: Arc::new(config).into() }
    }
}

fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

/// Answers SMTP commands until the client leaves or starts TLS, and returns all that it sent. HTML is refused on demand.
pub(super) async fn answer_smtp(stream: impl AsyncRead + AsyncWrite + Unpin, refuses_html: bool) -> String {
    let mut stream = BufReader::new(stream);
    let mut all = String::new();
    let mut is_in_body = false;
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).await.unwrap_or(0) == 0 {
            return all;
        }
        all += &line;
        let reply = match line.split_whitespace().next().unwrap_or_default() {
            "." if refuses_html && all.contains("text/html") => "552 too long",
            "." => "250 queued",
            _ if is_in_body => continue,
            "EHLO" => "250-here\r\n250-STARTTLS\r\n250 AUTH PLAIN",
            "STARTTLS" => "220 go on",
            "AUTH" => "235 welcome",
            "RCPT" if line.contains("<gone@") => "550 user unknown",
            "RCPT" if line.contains("<full@") => "452 mailbox full",
            "DATA" => "354 go on",
            _ => "250 yes",
        };
        is_in_body = line.starts_with("DATA");
        stream.write_all(format!("{reply}\r\n").as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        if line.starts_with("STARTTLS") {
            return all;
        }
    }
}

async fn send(channel: Channel, trusted: Option<&[u8]>, notice: &Notice) -> Result<(), SendError> {
    let target = Target {
        name: "ops".into(),
        channel: Some(channel),
        matcher: Matcher::default(),
        wants_weekly_report: false,
        certificates: trusted.into_iter().map(Vec::from).collect(),
        more: Default::default(),
    };
    ChannelNotifier { clock: Arc::new(SystemClock::new()), hooks: HookRunner::default() }.send(&target, notice).await
}

fn mail_channel(server: String) -> Channel {
    let login = Some(("ada".into(), "secret".into()));
    Channel::Mail { server, login, from: "n@example.org".into(), to: vec!["ops@example.org".into()] }
}

/// Returns the outcome, and what the server received.
async fn by_mail(server: &Identity, trusted: Option<&[u8]>) -> (Result<(), SendError>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let channel = mail_channel(format!("smtps://{}", listener.local_addr().unwrap()));
    let serve = async {
        let mut stream = server.acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
        stream.write_all(b"220 here\r\n").await.unwrap();
        answer_smtp(stream, false).await
    };
    let notice = message::sample_notice();
    tokio::join!(send(channel, trusted, &notice), serve)
}

async fn by_webhook(server: &Identity, trusted: Option<&[u8]>, status: u16) -> (Result<(), SendError>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}/hook?a=b", listener.local_addr().unwrap());
    let channel = Channel::Webhook { url, headers: Vec::new(), template: "{{ title }}\0".into() };
    let serve = async {
        let Ok(stream) = server.acceptor.accept(listener.accept().await.unwrap().0).await else { return String::new() };
        let mut stream = BufReader::new(stream);
        let mut request = Vec::new();
        stream.read_until(0, &mut request).await.unwrap();
        stream.write_all(format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n").as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        let _ = stream.read_to_end(&mut request).await;
        String::from_utf8(request).unwrap()
    };
    let notice = message::sample_notice();
    tokio::join!(send(channel, trusted, &notice), serve)
}

#[tokio::test]
async fn a_given_ca_or_self_signed_certificate_is_trusted() {
    for server in [Identity::self_signed("another.name"), Identity::signed_by_ca("127.0.0.1")] {
        let (sent, received) = by_mail(&server, Some(&server.trusted)).await;
        assert_eq!(sent, Ok(()));
        assert!(received.contains("AUTH PLAIN") && received.contains("It is."), "{received}");

        let (sent, received) = by_webhook(&server, Some(&server.trusted), 200).await;
        assert_eq!(sent, Ok(()));
        assert!(received.starts_with("POST /hook?a=b ") && received.contains("is late"), "{received}");
    }
}

#[tokio::test]
async fn an_untrusted_server_gets_neither_password_nor_message() {
    let other = Identity::self_signed("127.0.0.1");
    let misnamed = Identity::signed_by_ca("another.name");
    let cases = [
        (&other, None, "is self-signed and not trusted"),
        (&other, Some(&misnamed.trusted[..]), "is self-signed and not trusted"),
        (&misnamed, Some(&other.trusted[..]), "is not signed by a trusted CA"),
        (&misnamed, Some(&misnamed.trusted[..]), "is for another name"),
    ];
    for (server, trusted, reason) in cases {
        for (sent, received) in [by_mail(server, trusted).await, by_webhook(server, trusted, 200).await] {
            let Err(SendError::Failed(error)) = &sent else { panic!("{reason}: {sent:?}") };
            assert!(error.contains(reason) && error.contains("--ca-file"), "{error}");
            assert!(received.lines().all(|line| line.starts_with("EHLO")), "{received}");
        }
    }
}

#[tokio::test]
async fn only_a_rejection_of_the_message_is_a_refusal() {
    let server = Identity::self_signed("127.0.0.1");
    for (status, is_refusal) in [(400, true), (413, true), (401, false), (429, false), (503, false)] {
        let error = by_webhook(&server, Some(&server.trusted), status).await.0.unwrap_err();
        assert_eq!(matches!(error, SendError::Refused(_)), is_refusal, "{error}");
    }
}

/// Sends to a server without TLS that gives this answer.
async fn answered(channel: impl Fn(String) -> Channel, status: u16, body: &str) -> Result<(), SendError> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/ping?chat_id=1", listener.local_addr().unwrap());
    let serve = async {
        let mut stream = listener.accept().await.unwrap().0;
        stream.read_u8().await.unwrap();
        let answer =
            format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        stream.write_all(answer.as_bytes()).await.unwrap();
        let _ = stream.read_to_end(&mut Vec::new()).await;
    };
    let notice = message::sample_notice();
    tokio::join!(send(channel(url), None, &notice), serve).0
}

#[tokio::test]
async fn an_ignored_heartbeat_fails_despite_its_status() {
    let heartbeat = |url| Channel::Heartbeat { url, every_secs: 60 };
    assert_eq!(answered(heartbeat, 200, "OK").await, Ok(()));
    for (body, reason) in [("OK (not found)", "has no check"), ("OK (rate limited)", "too many")] {
        let error = answered(heartbeat, 200, body).await.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[tokio::test]
async fn a_refusal_by_telegram_points_to_the_chat() {
    let service = services::SERVICES.iter().find(|service| service.name == "telegram").unwrap();
    let telegram = |url| Channel::Webhook { url, headers: Vec::new(), template: service.template.into() };
    let error = answered(telegram, 400, "").await.unwrap_err();
    assert!(error.to_string().contains("check the chat_id"), "{error}");
}

#[tokio::test]
async fn a_refused_report_is_sent_as_its_summary() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let channel = mail_channel(format!("smtp://{}", listener.local_addr().unwrap()));
    let report = RenderedReport {
        title: "All is well".into(),
        summary: "In brief".into(),
        text: "In full".into(),
        html: "<p>".into(),
    };
    let notice = Notice::of_report("1".into(), "main".into(), report);
    let session = async || {
        let mut stream = listener.accept().await.unwrap().0;
        stream.write_all(b"220 here\r\n").await.unwrap();
        answer_smtp(stream, true).await
    };
    let (sent, [first, second]) =
        tokio::join!(send(channel, None, &notice), async { [session().await, session().await] });
    assert_eq!(sent, Ok(()));
    assert!(["multipart/alternative", "In full", "<p>"].iter().all(|part| first.contains(part)), "{first}");
    assert!(second.contains("Subject: [nuthatch main] All is well") && second.contains("In brief"), "{second}");
}

/// Returns the outcome of a mail to these users, and whether the server received its text.
async fn to_users(users: &[&str]) -> (Result<(), SendError>, bool) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = format!("smtp://{}", listener.local_addr().unwrap());
    let to = users.iter().map(|user| format!("{user}@example.org")).collect();
    let channel = Channel::Mail { server, login: None, from: "n@example.org".into(), to };
    let serve = async {
        let mut stream = listener.accept().await.unwrap().0;
        stream.write_all(b"220 here\r\n").await.unwrap();
        answer_smtp(stream, false).await.contains("It is.")
    };
    let notice = message::sample_notice();
    tokio::join!(send(channel, None, &notice), serve)
}

#[tokio::test]
async fn rejected_recipients_are_named_and_the_others_get_the_mail() {
    let (Err(SendError::Partial(why)), true) = to_users(&["gone", "ada", "full"]).await else { panic!("not partial") };
    assert!(["gone@example.org", "user unknown", "full@example.org"].iter().all(|part| why.contains(part)), "{why}");
    assert!(!why.contains("ada@"), "{why}");

    let outcome = to_users(&["gone", "full"]).await;
    assert!(matches!(outcome, (Err(SendError::Failed(_)), false)), "{outcome:?}");
}

#[tokio::test]
async fn an_address_that_is_not_ascii_needs_a_server_that_supports_it() {
    let (sent, is_received) = to_users(&["zo\u{eb}"]).await;
    assert!(sent.unwrap_err().to_string().contains("SMTPUTF8"));
    assert!(!is_received);
}

#[test]
fn a_header_may_have_utf8_but_no_line_break() {
    let headers = |value: &str| super::webhook::parse_headers(&[("title".into(), value.into())]);
    assert_eq!(headers("Büro").unwrap()["title"].as_bytes(), "Büro".as_bytes());
    assert!(headers("one\r\ntwo: 2").is_err());
}
