//! Selectors such as `tag:NAME`, which name the clients that a policy or an order applies to.

use protocol::{
    failure::Failure,
    record::{Domain, Selector},
    wire::ClientStatus,
};
use tokio::sync::OnceCell;

use super::{clients, domain, domain::domains};
use crate::{error::CliError, session::OperatorSession};

/// The names of domains and clients. They are fetched on first use, because listing clients needs a quorum.
pub struct SelectorNames<'a> {
    session: &'a OperatorSession,
    domains: OnceCell<Vec<Domain>>,
    /// A failure is kept, too: each takes long.
    clients: OnceCell<Result<Vec<ClientStatus>, Failure>>,
}

impl<'a> SelectorNames<'a> {
    /// Creates a resolver for the connected cluster.
    pub fn new(session: &'a OperatorSession) -> Self {
        Self { session, domains: OnceCell::new(), clients: OnceCell::new() }
    }

    /// Everyone who is enrolled.
    #[env::boxed]
    pub async fn clients(&self) -> Result<&[ClientStatus], CliError> {
        Ok(self.clients.get_or_init(|| self.session.operator.clients()).await.as_ref().map_err(Failure::clone)?)
    }

    async fn domains(&self) -> Result<&[Domain], CliError> {
        Ok(self.domains.get_or_try_init(|| domains(self.session)).await?)
    }

    /// Parses `cluster`, `domain:NAME`, `tag:NAME`, `client:NAME`, or the bare name of a machine.
    #[env::boxed]
    pub async fn parse(&self, text: &str) -> Result<Selector, CliError> {
        match text.split_once(':') {
            None if text == "cluster" => Ok(Selector::Cluster),
            Some(("tag", tag)) if !tag.is_empty() => Ok(Selector::Tag(tag.into())),
            Some(("client", name)) => {
                Ok(Selector::Client(clients::find_among(self.clients().await?, name)?.enrollment.client))
            }
            Some(("domain", name)) => Ok(Selector::Domain(domain::find_among(self.domains().await?, name)?.id)),
            None => self.parse_bare_name(text).await,
            Some(_) => Err(invalid_selector(text)),
        }
    }

    /// The machine with exactly this name, unless a tag or a domain has it too.
    async fn parse_bare_name(&self, name: &str) -> Result<Selector, CliError> {
        let all_clients = self.clients().await?;
        if !all_clients.iter().any(|client| client.enrollment.name == name) {
            return Err(invalid_selector(name));
        }
        let tags = |client: &ClientStatus| client.health.as_ref().map(|health| health.tags.clone()).unwrap_or_default();
        let other_kind = if all_clients.iter().flat_map(tags).any(|tag| tag == name) {
            "tag"
        } else if self.domains().await?.iter().any(|domain| domain.name == name) {
            "domain"
        } else {
            return Ok(Selector::Client(clients::find_among(all_clients, name)?.enrollment.client));
        };
        Err(CliError::usage(format!("{name:?} is the name of a machine and of a {other_kind}"))
            .hint(format!("Write client:NAME or {other_kind}:NAME.")))
    }

    /// Formats a selector as `parse` reads it, with an id if the name is ambiguous or unknown.
    #[env::boxed]
    pub async fn format(&self, selector: &Selector) -> String {
        match selector {
            Selector::Cluster => "cluster".into(),
            Selector::Tag(tag) => format!("tag:{tag}"),
            Selector::Domain(id) => {
                let all = self.domains().await.unwrap_or_default();
                match all.iter().find(|domain| domain.id == *id) {
                    Some(named) if domain::find_among(all, &named.name).is_ok() => format!("domain:{}", named.name),
                    _ => format!("domain:{id}"),
                }
            }
            Selector::Client(id) => {
                let all = self.clients().await.unwrap_or_default();
                let client = all.iter().find(|client| client.enrollment.client == *id);
                let selects_it =
                    |name: &str| clients::find_among(all, name).is_ok_and(|selected| selected.enrollment.client == *id);
                match client {
                    Some(client) if selects_it(&client.enrollment.name) => format!("client:{}", client.enrollment.name),
                    _ => format!("client:{id}"),
                }
            }
        }
    }
}

fn invalid_selector(text: &str) -> CliError {
    CliError::usage(format!("{text:?} is not a valid selector"))
        .hint("Write a machine's name, or cluster, domain:NAME, tag:NAME or client:NAME.")
}
