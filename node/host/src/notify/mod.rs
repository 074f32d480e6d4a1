//! Alert delivery by email, by HTTP, or through a hook on this machine.

mod mail;
pub mod message;
mod ntfy;
mod webhook;

use std::{sync::Arc, time::Duration};

use ::env::{Clock, Notifier, host::Hook, notifier::Notice};
use async_trait::async_trait;
use protocol::record::Channel;

use crate::Hooks;

/// The timeout of a command, which is shorter than the sender's own timeout.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);

/// All channels.
pub struct Notifiers {
    /// The clock for the date of emails.
    pub clock: Arc<dyn Clock>,
    /// The hooks that command channels run.
    pub actions: Hooks,
}

#[async_trait]
impl Notifier for Notifiers {
    async fn send(&self, channel: &Channel, notice: &Notice) -> Result<(), String> {
        match channel {
            Channel::Mail { server, login, from, to } => {
                mail::send(server, login.as_ref(), mail::compose(from, to, notice, self.clock.now())?).await
            }
            Channel::Webhook { url, headers, template } if template == ntfy::TEMPLATE => {
                let (headers, body) = ntfy::request(url, headers, notice);
                webhook::send(url, &notice.id, &headers, Some(body)).await
            }
            Channel::Webhook { url, headers, template } => {
                webhook::send(url, &notice.id, headers, Some(message::render(template, notice)?)).await
            }
            Channel::Heartbeat { url, .. } => webhook::send(url, &notice.id, &[], None).await,
            Channel::Command(name) => {
                let variables = [("NUTHATCH_TITLE", message::title(notice)), ("NUTHATCH_TEXT", message::text(notice))];
                let input = message::object(notice).to_string();
                self.actions
                    .run(Hook { name, variables: &variables, input: input.as_bytes(), timeout: COMMAND_TIMEOUT })
                    .await
            }
        }
    }
}

/// Describes a channel's destination without its secrets, or returns why the channel is invalid.
pub fn describe(channel: &Channel) -> Result<String, String> {
    match channel {
        Channel::Mail { server, from, to, .. } => {
            mail::server(server)?;
            mail::compose(from, to, &message::sample(), Default::default())
                .map(|_| format!("{} via {server}", to.join(", ")))
        }
        Channel::Webhook { url, template, .. } => {
            message::render(template, &message::sample()).and_then(|_| crate::http_client::origin(url))
        }
        Channel::Heartbeat { url, every_secs } => {
            crate::http_client::origin(url).map(|origin| format!("{origin}, every {every_secs} s"))
        }
        Channel::Command(name) => control::policy::action(name),
    }
}
