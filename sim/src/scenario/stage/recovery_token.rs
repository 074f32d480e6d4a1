//! The replacement of a client's keys and kit with a recovery token, including the admin's part.

use actors_client::{ClientProfile, ClientRecovery, RingOpener};
use actors_operator::{NewRecoveryToken, Operator};
use anyhow::ensure;
use protocol::{
    crypto::encryption::DecryptionKey,
    failure::{Code, Failure},
    format::escrow::OpenRing,
    ids::ClientId,
    record::Domain,
    replicated::Enrollment,
};

use super::{Player, founding::Home};
use crate::world::KeyCopy;

const TOKEN_SECS: u64 = 3600;

/// The client whose keys are replaced.
pub struct Replacement<'a> {
    /// Its id.
    pub client: ClientId,
    /// Its domain.
    pub domain: &'a Domain,
    /// The private escrow key, if the machine has lost its own keys too.
    pub escrow: Option<&'a DecryptionKey>,
}

impl Replacement<'_> {
    /// Resumes or repeats the replacement until the machine's enrollment `is_done`, and saves a key copy.
    ///
    /// Each attempt gets a new token from the admin's current `home`, because a rotation or a rebuild ends tokens.
    pub async fn run<S>(
        &self,
        me: &Player<S>,
        home: impl Fn() -> Home,
        is_done: impl Fn(&Enrollment) -> bool,
    ) -> anyhow::Result<()> {
        let is_done =
            || ClientProfile::load_enrolled(&*me.env.disk).is_ok_and(|(_, enrollment, _)| is_done(&enrollment));
        loop {
            let attempt = match ClientRecovery::resume(&me.env, "person").await {
                Ok(_) if is_done() => break,
                Ok(_) => {
                    let operator = home().operator(&me.env)?;
                    let attempt = Box::pin(self.attempt(me, &operator)).await;
                    operator.close().await;
                    attempt
                }
                Err(failure) => Err(failure),
            };
            if let Err(failure) = attempt {
                ensure!(failure.code != Code::Corrupt, "I8: a replacement by token: {failure}");
                me.note(format_args!("a replacement by token: {failure}"));
                me.pause().await;
            }
        }
        let copy = KeyCopy { node: me.info.node, keys: me.env.disk.read("client")? };
        me.info.copies.renew(&self.client.to_string(), copy);
        Ok(())
    }

    /// `token create --recover`, and then `key rotate --new-kit` or `recover` with the token.
    async fn attempt<S>(&self, me: &Player<S>, operator: &Operator) -> Result<(), Failure> {
        let client = operator.clients().await?.into_iter().find(|status| status.enrollment.client == self.client);
        let client = client.ok_or_else(|| Failure::not_found("the cluster does not list the client"))?;
        let secrets = operator.domain_secrets(self.domain).await?;
        let secrets = secrets.ok_or_else(|| Failure::not_found("the admin does not have the domain's secrets"))?;
        let expires = me.env.clock.now().plus_secs(TOKEN_SECS);
        let new = NewRecoveryToken { name: "recover", client: &client, may_replace: true, expires };
        let token = operator.add_recovery_token(new, &secrets).await?;

        let recovery = match self.escrow {
            None => ClientRecovery::of_this_machine(&me.env, &token).await?,
            Some(key) => {
                let rings = operator.key_history(self.client).await?.into_iter().filter_map(|tenure| tenure.ring);
                let opened = rings.filter_map(|ring| OpenRing::from_escrow(ring, key)).collect::<Result<_, _>>()?;
                ClientRecovery::with_keys(
                    ClientRecovery::find_by_token(&me.env, &token).await?,
                    &RingOpener::Escrow(opened),
                )?
            }
        };
        recovery.replace_keys(&me.env, true, "person").await.map(drop)
    }
}
