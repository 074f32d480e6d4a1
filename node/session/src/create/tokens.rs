//! Token creation and descriptions, shared by several commands.

use std::{path::Path, time::Duration};

use control::{advice::sentences::first_sentence, network::addresses};
use node_host::{human, text};
use protocol::{
    time::UnixMillis,
    token::Token,
    wire::{self, TokenStatus},
};

use crate::{command, error::CliError, session::OperatorSession};

/// The warning for whatever is made for another machine while no other machine can reach the server.
pub const LOOPBACK_ONLY: &str = "Only this machine can reach the server, which listens on loopback. To open it to \
    other machines, run `nuthatch setup --address HOST`.";

/// The warning for a new token if all orchestrator addresses are on loopback. It names the `setup` command only for a
/// cluster that `setup` has made.
pub fn loopback_warning(session: &OperatorSession) -> Option<&'static str> {
    let address_lists = session.operator.trust().addresses;
    let is_local = address_lists.iter().flat_map(|list| addresses::split_list(list)).all(addresses::is_loopback);
    let is_from_setup = Path::new(&session.home.location()).join("setup.json").exists();
    let warning = if is_from_setup { LOOPBACK_ONLY } else { first_sentence(LOOPBACK_ONLY).0 };
    is_local.then_some(warning)
}

/// The settings of a new token.
pub struct TokenSettings<'a> {
    /// The domain that its clients join.
    pub domain: &'a str,
    /// How many clients may redeem it.
    pub uses: u32,
    /// How long it is valid.
    pub lifetime: Duration,
    /// Tags that its clients get.
    pub tags: &'a [String],
    /// The token's name.
    pub name: &'a str,
}

impl TokenSettings<'_> {
    /// Creates the token. Also returns its expiry, in milliseconds since 1970.
    #[env::boxed]
    pub async fn create(&self, session: &OperatorSession) -> Result<(Token, u64), CliError> {
        let domain = session.find_domain(self.domain).await?;
        let secrets = session.domain_secrets(&domain).await?;
        let expires = checked_expiry(session, self.lifetime).await?;
        let new_token = actors_operator::NewEnrollmentToken {
            name: self.name.into(),
            uses: self.uses,
            expires,
            domain: domain.id,
            tags: self.tags.to_vec(),
        };
        Ok((session.operator.add_token(new_token, &secrets).await?, expires.0))
    }
}

/// The time at which a new token with this lifetime expires. Fails if that has passed in the cluster.
#[env::boxed]
pub async fn checked_expiry(session: &OperatorSession, lifetime: Duration) -> Result<UnixMillis, CliError> {
    let now = session.env().clock.now();
    let expires = UnixMillis(now.0.saturating_add(u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX)));
    let cluster_time = session.operator.call(wire::Status {}).await?.decided;
    if expires <= cluster_time {
        return Err(CliError::invalid(format!(
            "the token would already be expired: this machine's clock shows {}, but the cluster's time is {}",
            human::time(now),
            human::time(cluster_time)
        ))
        .hint(format!("Run {} to see which clock is wrong.", command!("nuthatch cluster status"))));
    }
    Ok(expires)
}

/// A token's name, and the start of its id.
pub fn name_with_id(token: &TokenStatus) -> String {
    format!("{} ({})", text::escape_controls(&token.name), token.token.short())
}

/// How many more machines may join with it.
pub fn uses_left(token: &TokenStatus, now: UnixMillis) -> u32 {
    if token.revoked || token.expires <= now { 0 } else { token.uses.saturating_sub(token.redeemed) }
}
