//! Alert delivery by SMTP.
//!
//! Invariant: nothing leaves this machine without TLS.

use std::{net::IpAddr, time::Duration};

use ::env::notifier::Notice;
use lettre::{
    AsyncSmtpTransport, AsyncTransport as _, Message, Tokio1Executor,
    message::{Mailbox, header::ContentType},
    transport::smtp::{AsyncSmtpTransportBuilder, authentication::Credentials, extension::ClientId},
};
use protocol::time::UnixMillis;

use super::message;
use crate::host_name;

type Transport = AsyncSmtpTransport<Tokio1Executor>;

/// Builds the transport for `smtps://host[:465]` or `smtp://host[:587]`.
pub fn server(address: &str) -> Result<AsyncSmtpTransportBuilder, String> {
    let wrong =
        || format!("invalid mail server {address:?}: use smtps://HOST[:PORT], or smtp://HOST[:PORT] for STARTTLS");
    let uri: hyper::Uri = address.parse().map_err(|_| wrong())?;
    let host = uri.host().filter(|_| !address.contains('@')).ok_or_else(wrong)?.trim_matches(['[', ']']);
    let is_here = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let builder = match uri.scheme_str() {
        Some("smtps") => Transport::relay(host),
        Some("smtp") if is_here => Ok(Transport::builder_dangerous(host)),
        Some("smtp") => Transport::starttls_relay(host),
        _ => return Err(wrong()),
    };
    let builder = builder.map_err(|error| error.to_string())?.hello_name(ClientId::Domain(host_name()));
    Ok(match uri.port_u16() {
        Some(port) => builder.port(port),
        None => builder,
    })
}

/// The mail of a notice.
pub fn compose(from: &str, to: &[String], notice: &Notice, now: UnixMillis) -> Result<Message, String> {
    let mailbox =
        |text: &str| text.parse::<Mailbox>().map_err(|error| format!("invalid email address {text:?}: {error}"));
    let from = mailbox(from)?;
    let mut mail = Message::builder()
        .message_id(Some(format!("<{}@{}>", notice.id, from.email.domain())))
        .date(std::time::UNIX_EPOCH + Duration::from_millis(now.0))
        .from(from)
        .subject(message::title(notice))
        .header(ContentType::TEXT_PLAIN);
    for recipient in to {
        mail = mail.to(mailbox(recipient)?);
    }
    mail.body(message::text(notice)).map_err(|error| error.to_string())
}

pub async fn send(address: &str, login: Option<&(String, String)>, mail: Message) -> Result<(), String> {
    let mut server = server(address)?;
    if let Some((user, password)) = login {
        server = server.credentials(Credentials::new(user.clone(), password.clone()));
    }
    let sent = server.build::<Tokio1Executor>().send(mail).await;
    sent.map(drop).map_err(|error| format!("cannot send email through {address}: {error}"))
}
