//! Creates recovery tokens, which approve the use of a client's backups without its recovery kit.

use protocol::{
    failure::Failure,
    record::{Payload, RecoveryTerms, Revoked, TokenTerms},
    recovery_token::RecoveryToken,
    time::UnixMillis,
    token::Welcome,
    wire::ClientStatus,
};

use super::Operator;

/// The terms of a new recovery token.
#[derive(Debug, Clone, Copy)]
pub struct NewRecoveryToken<'a> {
    /// The display name.
    pub name: &'a str,
    /// The client, in the state that the admin has seen.
    pub client: &'a ClientStatus,
    /// Whether it may replace the client's keys. Otherwise it only admits a reader.
    pub may_replace: bool,
    /// The expiry time.
    pub expires: UnixMillis,
}

impl Operator {
    /// Creates a recovery token. `secrets` are those of the client's domain.
    #[env::boxed]
    pub async fn add_recovery_token(
        &self,
        new: NewRecoveryToken<'_>,
        secrets: &Welcome,
    ) -> Result<RecoveryToken, Failure> {
        let enrollment = &new.client.enrollment;
        let revoked = if new.client.is_permanently_revoked() {
            Revoked::Client
        } else if new.client.revoked {
            Revoked::Keys
        } else {
            Revoked::No
        };
        if new.may_replace && revoked == Revoked::Client {
            return Err(Failure::invalid(format!(
                "{:?} was permanently revoked, so no machine can take it over: add --read-only for a token that reads \
                 its snapshots",
                enrollment.name
            )));
        }

        // Update the addresses that the token carries.
        self.locate_orchestrators(&self.keyset_record().await?).await?;
        let token = RecoveryToken(self.trust().new_token(self.env.rng.array()));
        let recovery = RecoveryTerms {
            client: enrollment.client,
            certificate: enrollment.certificate_number,
            may_replace: new.may_replace,
            revoked,
        };
        let mut terms = TokenTerms {
            token: token.0.id(),
            name: new.name.into(),
            uses: 1,
            expires: new.expires,
            domain: enrollment.domain,
            tags: Vec::new(),
            welcome: token.encrypt_welcome(&recovery, &enrollment.domain, secrets)?,
            recovery: None,
            more: Default::default(),
        };
        terms.recovery = Some(recovery);
        self.submit(vec![Payload::Token(terms)]).await?;
        Ok(token)
    }
}
