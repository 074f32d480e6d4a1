//! Alert delivery by SMTP.
//!
//! Invariant: nothing leaves this machine without TLS, unless the server's address says `smtp+plain`. A password never
//! does, and only the greeting is sent before the server's certificate is verified.

use std::time::Duration;

use ::env::notifier::{Notice, SendError};
use lettre::{
    Message,
    message::{Mailbox, MultiPart, header::ContentType},
    transport::smtp::{
        self,
        authentication::{Credentials, DEFAULT_MECHANISMS},
        client::{AsyncSmtpConnection, CertificateStore, TlsParameters},
        commands::{Data, Mail, Rcpt},
        extension::{ClientId, Extension, MailBodyParameter, MailParameter},
    },
};
use protocol::time::UnixMillis;
use rustls::{
    client::danger::ServerCertVerifier as _,
    pki_types::{CertificateDer, ServerName, UnixTime},
};

use super::{
    message,
    trust::{self, CertificateTrust},
};
use crate::host_name;

/// The timeout for each of the server's addresses. It leaves time for another one within the sender's timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The replies with which a server rejects a message's size or content (RFC 5321).
const REFUSAL_CODES: [u16; 2] = [552, 554];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SmtpEncryption {
    Tls,
    StartTls,
    None,
}

/// A mail server.
#[derive(Debug, PartialEq, Eq)]
pub struct MailServer<'a> {
    address: &'a str,
    host: String,
    port: u16,
    encryption: SmtpEncryption,
    login: Option<&'a (String, String)>,
}

impl<'a> MailServer<'a> {
    /// Reads `smtps://host[:465]`, `smtp://host[:587]` or `smtp+plain://host[:25]`.
    pub fn new(address: &'a str, login: Option<&'a (String, String)>) -> Result<Self, String> {
        let invalid_address = || {
            format!(
                "invalid mail server {address:?}: use smtps://HOST[:PORT], smtp://HOST[:PORT] for STARTTLS, or \
                 smtp+plain://HOST[:PORT] for a relay without TLS"
            )
        };
        let uri: hyper::Uri = address.parse().map_err(|_| invalid_address())?;
        if address.contains('@') {
            return Err(invalid_address());
        }
        let host = uri.host().ok_or_else(invalid_address)?.trim_matches(['[', ']']);
        let is_loopback = super::is_loopback(host);
        let (encryption, port) = match uri.scheme_str() {
            Some("smtps") => (SmtpEncryption::Tls, smtp::SUBMISSIONS_PORT),
            Some("smtp" | "smtp+plain") if is_loopback => (SmtpEncryption::None, smtp::SMTP_PORT),
            Some("smtp") => (SmtpEncryption::StartTls, smtp::SUBMISSION_PORT),
            Some("smtp+plain") if login.is_some() => {
                return Err("smtp+plain:// would send the password unencrypted: use smtp://, or omit --user".into());
            }
            Some("smtp+plain") => (SmtpEncryption::None, smtp::SMTP_PORT),
            _ => return Err(invalid_address()),
        };
        Ok(Self { address, host: host.into(), port: uri.port_u16().unwrap_or(port), encryption, login })
    }

    /// Whether it presents a certificate.
    pub fn uses_tls(&self) -> bool {
        self.encryption != SmtpEncryption::None
    }

    /// Sends one mail to the recipients that the server accepts. `certificates` are those that the target trusts.
    pub async fn send(&self, certificates: Vec<Vec<u8>>, mail: &Message, now: UnixMillis) -> Result<(), SendError> {
        let failed = |reason: String| format!("cannot send email through {}: {reason}", self.address);
        let mut connection = self.connect_unverified().await.map_err(failed)?;
        if self.uses_tls() {
            self.verify_certificate(&connection, &CertificateTrust::new(certificates), now).map_err(failed)?;
        }
        if let Some((user, password)) = self.login {
            let credentials = Credentials::new(user.clone(), password.clone());
            connection.auth(DEFAULT_MECHANISMS, &credentials).await.map_err(|error| failed(error.to_string()))?;
        }

        let sent = run_transaction(&mut connection, mail).await;
        connection.abort().await;
        sent.map_err(|error| match error {
            SendError::Refused(reason) => SendError::Refused(failed(reason)),
            SendError::Failed(reason) => SendError::Failed(failed(reason)),
            SendError::Partial(reason) => SendError::Partial(format!("the others got the email, but {reason}")),
        })
    }

    /// Connects and starts TLS, if the server uses it, without verifying the certificate, because lettre cannot be
    /// given a verifier. lettre checks only that the server holds the key. The caller must verify it next.
    async fn connect_unverified(&self) -> Result<AsyncSmtpConnection, String> {
        let tls = TlsParameters::builder(self.host.clone())
            .certificate_store(CertificateStore::None)
            .dangerous_accept_invalid_certs(true)
            .dangerous_accept_invalid_hostnames(true)
            .build()
            .map_err(|error| error.to_string())?;
        let hello = ClientId::Domain(host_name());
        let address = (self.host.as_str(), self.port);
        let implicit_tls = (self.encryption == SmtpEncryption::Tls).then(|| tls.clone());
        let connected = AsyncSmtpConnection::connect_tokio1(address, Some(CONNECT_TIMEOUT), &hello, implicit_tls, None);
        let mut connection = connected.await.map_err(|error| error.to_string())?;

        if self.encryption == SmtpEncryption::StartTls {
            if !connection.can_starttls() {
                return Err("it does not offer STARTTLS. For a relay in your own network, use smtp+plain://".into());
            }
            connection.starttls(tls, &hello).await.map_err(|error| error.to_string())?;
        }
        Ok(connection)
    }

    fn verify_certificate(
        &self,
        connection: &AsyncSmtpConnection,
        trust: &CertificateTrust,
        now: UnixMillis,
    ) -> Result<(), String> {
        let chain = connection.certificate_chain().map_err(|error| error.to_string())?;
        let chain: Vec<CertificateDer<'_>> = chain.into_iter().map(CertificateDer::from).collect();
        let (server_certificate, intermediates) = chain.split_first().ok_or("it presents no certificate")?;
        let name = ServerName::try_from(self.host.as_str()).map_err(|error| error.to_string())?;
        let now = UnixTime::since_unix_epoch(Duration::from_millis(now.0));
        let verified = trust.verify_server_cert(server_certificate, intermediates, &name, &[], now);
        verified.map(drop).map_err(|error| trust::explain_refusal(&error).unwrap_or_else(|| error.to_string()))
    }
}

/// Runs one mail transaction. lettre's own would give up at the first recipient that the server rejects.
async fn run_transaction(connection: &mut AsyncSmtpConnection, mail: &Message) -> Result<(), SendError> {
    let envelope = mail.envelope();
    let body = mail.formatted();
    let parameters = mail_parameters(connection, mail, &body)?;
    connection.command(Mail::new(envelope.from().cloned(), parameters)).await.map_err(send_error)?;

    let mut rejections = Vec::new();
    for recipient in envelope.to() {
        match connection.command(Rcpt::new(recipient.clone(), Vec::new())).await {
            Ok(_) => {}
            Err(error) if error.status().is_some() => rejections.push(format!("{recipient} ({error})")),
            Err(error) => return Err(send_error(error)),
        }
    }
    let rejected = format!("the mail server rejected {}", rejections.join(", "));
    if rejections.len() == envelope.to().len() {
        return Err(SendError::Failed(rejected));
    }

    connection.command(Data).await.map_err(send_error)?;
    connection.message(&body).await.map_err(send_error)?;
    if rejections.is_empty() { Ok(()) } else { Err(SendError::Partial(rejected)) }
}

/// The parameters that announce addresses (RFC 6531) and content (RFC 6152) that are not ASCII.
fn mail_parameters(
    connection: &AsyncSmtpConnection,
    mail: &Message,
    body: &[u8],
) -> Result<Vec<MailParameter>, String> {
    let envelope = mail.envelope();
    let mut addresses = envelope.from().into_iter().chain(envelope.to());
    let mut needed = Vec::new();
    if addresses.any(|address| !address.to_string().is_ascii()) {
        needed.push((Extension::SmtpUtfEight, MailParameter::SmtpUtfEight));
    }
    if !body.is_ascii() {
        needed.push((Extension::EightBitMime, MailParameter::Body(MailBodyParameter::EightBitMime)));
    }
    match needed.iter().find(|(extension, _)| !connection.server_info().supports_feature(*extension)) {
        Some((extension, _)) => Err(format!("the email is not plain ASCII, and the server does not offer {extension}")),
        None => Ok(needed.into_iter().map(|(_, parameter)| parameter).collect()),
    }
}

fn send_error(error: smtp::Error) -> SendError {
    let is_refusal = error.status().is_some_and(|code| REFUSAL_CODES.contains(&code.into()));
    if is_refusal { SendError::Refused(error.to_string()) } else { SendError::Failed(error.to_string()) }
}

/// The part of a report that a mail carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReportExtent {
    Whole,
    Summary,
}

/// The mail of a notice.
pub fn compose(
    from: &str,
    to: &[String],
    notice: &Notice,
    extent: ReportExtent,
    now: UnixMillis,
) -> Result<Message, String> {
    let mailbox =
        |text: &str| text.parse::<Mailbox>().map_err(|error| format!("invalid email address {text:?}: {error}"));
    let from = mailbox(from)?;
    let mut mail = Message::builder()
        .message_id(Some(format!("<{}@{}>", notice.id, from.email.domain())))
        .date(std::time::UNIX_EPOCH + Duration::from_millis(now.0))
        .from(from)
        .subject(message::title(notice));
    for recipient in to {
        mail = mail.to(mailbox(recipient)?);
    }
    let mail = match &notice.report {
        Some(report) if extent == ReportExtent::Whole => {
            mail.multipart(MultiPart::alternative_plain_html(report.text.clone(), report.html.clone()))
        }
        _ => mail.header(ContentType::TEXT_PLAIN).body(message::text(notice)),
    };
    mail.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use ::env::Clock as _;
    use tokio::{io::AsyncWriteExt as _, net::TcpListener};

    use super::*;
    use crate::{
        SystemClock,
        notify::tests::{Identity, answer_smtp},
    };

    #[test]
    fn another_machine_is_reached_without_tls_only_on_request() {
        let read = |address| MailServer::new(address, None).map(|server| (server.encryption, server.port));
        assert_eq!(read("smtps://relay.example.org"), Ok((SmtpEncryption::Tls, 465)));
        assert_eq!(read("smtp://relay.example.org"), Ok((SmtpEncryption::StartTls, 587)));
        assert_eq!(read("smtp://localhost"), Ok((SmtpEncryption::None, 25)));
        assert_eq!(read("smtp+plain://relay.example.org:2525"), Ok((SmtpEncryption::None, 2525)));
        let login = ("ada".into(), "secret".into());
        assert!(MailServer::new("smtp+plain://relay.example.org", Some(&login)).unwrap_err().contains("unencrypted"));
    }

    #[tokio::test]
    async fn starttls_verifies_the_certificate_before_the_login() {
        let identity = Identity::self_signed("127.0.0.1");
        let login = ("ada".into(), "secret".into());
        let now = SystemClock::new().now();
        let mail =
            compose("n@example.org", &["o@example.org".into()], &message::sample_notice(), ReportExtent::Whole, now)
                .unwrap();
        for (trusted, is_sent) in
            [(identity.trusted.clone(), true), (Identity::self_signed("127.0.0.1").trusted, false)]
        {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = format!("smtp://{}", listener.local_addr().unwrap());
            let server =
                MailServer { encryption: SmtpEncryption::StartTls, ..MailServer::new(&address, Some(&login)).unwrap() };
            let serve = async {
                let mut stream = listener.accept().await.unwrap().0;
                stream.write_all(b"220 here\r\n").await.unwrap();
                assert!(!answer_smtp(&mut stream, false).await.contains("AUTH"));
                answer_smtp(identity.acceptor.accept(stream).await.unwrap(), false).await
            };
            let (sent, received) = tokio::join!(server.send(vec![trusted], &mail, now), serve);
            assert_eq!(
                [sent.is_ok(), received.contains("AUTH"), received.contains("It is.")],
                [is_sent; 3],
                "{sent:?}"
            );
        }
    }
}
