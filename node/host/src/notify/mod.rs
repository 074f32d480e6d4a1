//! Alert delivery by email, by HTTP, or through a hook on this machine.

mod mail;
pub mod message;
mod ntfy;
pub mod services;
#[cfg(test)]
mod tests;
mod titles;
mod trust;
mod webhook;

use std::{sync::Arc, time::Duration};

use ::env::{
    Clock, Notifier,
    host::Hook,
    notifier::{Notice, SendError},
};
use protocol::record::{Channel, Target};

pub use self::trust::CertificateTrust;
use self::{mail::ReportExtent, services::WebhookRequest};
use crate::{HookRunner, http_client};

/// The timeout of a command, which is shorter than the sender's own timeout.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);

/// All channels.
pub struct ChannelNotifier {
    /// The clock for the date of emails.
    pub clock: Arc<dyn Clock>,
    /// The hooks that command channels run.
    pub hooks: HookRunner,
}

#[env::boxed]
impl Notifier for ChannelNotifier {
    async fn send(&self, target: &Target, notice: &Notice) -> Result<(), SendError> {
        match target.channel.as_ref().ok_or("the target was removed")? {
            Channel::Mail { server, login, from, to } => {
                let server = mail::MailServer::new(server, login.as_ref())?;
                let now = self.clock.now();
                let whole = mail::compose(from, to, notice, ReportExtent::Whole, now)?;
                match server.send(target.certificates.clone(), &whole, now).await {
                    Err(SendError::Refused(_)) if notice.report.is_some() => {
                        let summary = mail::compose(from, to, notice, ReportExtent::Summary, now)?;
                        server.send(target.certificates.clone(), &summary, now).await
                    }
                    sent => sent,
                }
            }
            Channel::Webhook { url, headers, template } => {
                // A custom template can fail for some alerts only.
                let request = services::request(url, headers, template, notice).map_err(SendError::Refused)?;
                webhook::send(request, &notice.id, target.certificates.clone(), services::refusal_advice(template))
                    .await
            }
            Channel::Heartbeat { url, .. } => {
                let request = WebhookRequest { url: url.clone(), headers: Vec::new(), body: None };
                webhook::send(request, &notice.id, target.certificates.clone(), "check the address").await
            }
            Channel::Command(name) => {
                let text = message::text(notice);
                let input = message::notice_json(notice, &text).to_string();
                let variables = [("NUTHATCH_TITLE", message::title(notice)), ("NUTHATCH_TEXT", text)];
                let hook = Hook { name, variables: &variables, input: input.as_bytes(), timeout: COMMAND_TIMEOUT };
                Ok(self.hooks.run(hook).await?)
            }
        }
    }
}

/// Describes a channel's destination without its secrets, or returns why the channel is invalid.
pub fn describe(channel: &Channel) -> Result<String, String> {
    match channel {
        Channel::Mail { server, login, from, to } => {
            mail::MailServer::new(server, login.as_ref())?;
            mail::compose(from, to, &message::sample_notice(), ReportExtent::Whole, Default::default())?;
            Ok(format!("{} via {server}", to.join(", ")))
        }
        Channel::Webhook { url, headers, template } => {
            services::request(url, headers, template, &message::sample_notice())?;
            webhook::parse_headers(headers)?;
            http_client::origin(url)
        }
        Channel::Heartbeat { url, every_secs } => {
            http_client::origin(url).map(|origin| format!("{origin}, every {every_secs} s"))
        }
        Channel::Command(name) => control::policy::action(name),
    }
}

/// Whether the channel would send a secret to another machine in plain HTTP. The path and the query of an address count
/// as one, because most services put a token there.
pub fn exposes_secret(channel: &Channel) -> bool {
    let (url, has_headers) = match channel {
        Channel::Webhook { url, headers, .. } => (url, !headers.is_empty()),
        Channel::Heartbeat { url, .. } => (url, false),
        Channel::Mail { .. } | Channel::Command(_) => return false,
    };
    let Ok(uri) = url.replace("{id}", "0").parse::<hyper::Uri>() else { return false };
    let has_path = uri.path_and_query().is_some_and(|path| path != "/");
    uri.scheme_str() == Some("http") && !is_loopback(uri.host().unwrap_or_default()) && (has_headers || has_path)
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

/// Whether the channel's server presents a certificate.
pub fn uses_tls(channel: &Channel) -> bool {
    match channel {
        Channel::Mail { server, .. } => mail::MailServer::new(server, None).is_ok_and(|server| server.uses_tls()),
        Channel::Webhook { url, .. } | Channel::Heartbeat { url, .. } => {
            http_client::origin(url).is_ok_and(|origin| origin.starts_with("https:"))
        }
        Channel::Command(_) => false,
    }
}
