//! Lookup of domains, shared by several commands.

use protocol::{
    record::{Domain, Payload, Record},
    token::Welcome,
    wire::ClientStatus,
};

use super::choose;
use crate::{error::CliError, session::OperatorSession};

impl OperatorSession {
    /// The domain of this name or id.
    #[env::boxed]
    pub async fn find_domain(&self, name: &str) -> Result<Domain, CliError> {
        find_among(&domains(self).await?, name).cloned()
    }

    /// The domain's members, except those that were revoked for good.
    #[env::boxed]
    pub async fn domain_members(&self, domain: &Domain) -> Result<Vec<ClientStatus>, CliError> {
        let all = self.operator.clients().await?.into_iter();
        Ok(all.filter(|client| client.enrollment.domain == domain.id && !client.is_permanently_revoked()).collect())
    }

    /// Fails for anyone but an admin. Orchestrators omit secret records for others, which would look like their absence.
    #[env::boxed]
    pub async fn require_admin(&self, purpose: &str) -> Result<(), CliError> {
        let (_, keyset) = self.operator.keyset().await?;
        if keyset.admins.iter().any(|admin| admin.key == self.operator.key()) {
            Ok(())
        } else {
            Err(CliError::denied(format!("only admins can {purpose}")))
        }
    }

    /// The domain's secrets. If an older version kept them only in this directory, they are first shared with the
    /// other admins.
    #[env::boxed]
    pub async fn domain_secrets(&self, domain: &Domain) -> Result<Welcome, CliError> {
        if let Some(secrets) = self.operator.domain_secrets(domain).await? {
            return Ok(secrets);
        }
        self.require_admin("create tokens or rotate a domain's secrets").await?;
        let secrets = self.home.legacy_domain_secrets(&domain.name)?.ok_or_else(|| {
            let message = format!("only the admin who created the domain {:?} has its secrets", domain.name);
            CliError::not_found(message).hint(
                "Run this command once with that admin's directory, or a copy of it. If the directory is lost, create \
                 another domain for new machines; the members of this one keep working.",
            )
        })?;
        self.operator.share_secrets(domain.id, &secrets).await?;
        Ok(secrets)
    }
}

/// The domains of the cluster.
#[env::boxed]
pub async fn domains(session: &OperatorSession) -> Result<Vec<Domain>, CliError> {
    let records = session.operator.records(Vec::new()).await?;
    let domain = |record: &Record| match record.payload() {
        Payload::Domain(domain) if !domain.is_removed => Some(domain.clone()),
        _ => None,
    };
    Ok(records.iter().filter_map(domain).collect())
}

/// Returns the one domain that a person means by a name or an id.
pub fn find_among<'a>(domains: &'a [Domain], wanted: &str) -> Result<&'a Domain, CliError> {
    choose::choose(
        domains,
        wanted,
        "domain",
        "nuthatch domain list",
        |domain| &domain.name,
        |domain| domain.id.to_string(),
    )
}
