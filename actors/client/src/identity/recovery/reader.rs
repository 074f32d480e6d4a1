//! Reads a client's snapshots before its keys are replaced.

use std::time::Duration;

use env::Env;
use protocol::{format::kit::Ring, reader::ReaderCredential};
use repo::RepoError;

use super::{ClientRecovery, RecoveryApprover};
use crate::{KitReader, RingOpener, identity::recovery_token::DecryptedRing, read::kit_reader::UnlockedClient};

/// The time for which an unreachable storage may delay a key replacement, which does not need it otherwise.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);

impl ClientRecovery {
    /// Opens the client's snapshots for reading. That leaves an entry in the audit trail, and revokes nothing.
    #[env::boxed]
    pub async fn open_reader(&self, env: &Env) -> Result<KitReader, RepoError> {
        let (credential, opener) = match &self.approver {
            RecoveryApprover::Kit(words) => (ReaderCredential::Kit(words.kit()), Some(RingOpener::Kit(words.clone()))),
            RecoveryApprover::Token { token, .. } => (ReaderCredential::Token(token.clone()), None),
        };
        let unlocked = UnlockedClient {
            enrollment: self.predecessor.status.enrollment.clone(),
            trust: self.trust.clone(),
            opened: DecryptedRing {
                certificate: self.key_certificate.clone(),
                ring: self.ring.clone(),
                deposited_rings: self.deposited_rings.clone(),
            },
            credential,
            opener,
        };
        KitReader::open(env, unlocked).await
    }

    /// Looks in the client's commits for its former identities, if it has separated and the ring lacks them.
    pub(super) async fn add_former_identities(&self, env: &Env, ring: &mut Ring, new_kit: bool) {
        let is_missing = self.predecessor.status.enrollment.former.is_some() && ring.former_identities().is_empty();
        let has_kit = matches!(self.approver, RecoveryApprover::Kit(_));
        // A token alone decrypts no commit's ring.
        let can_search = has_kit || !self.deposited_rings.is_empty();
        if !is_missing || !can_search {
            return;
        }
        let reason = match tokio::time::timeout(SEARCH_TIMEOUT, Box::pin(self.open_reader(env))).await {
            Ok(Ok(reader)) => {
                ring.add_former_identities(reader.ring().former_identities());
                reader.link().close().await;
                return;
            }
            Ok(Err(error)) => error.full_message(),
            Err(_) => "the storage does not answer".to_owned(),
        };
        let advice = if has_kit && !new_kit {
            "To try again later, run `nuthatch key rotate`"
        } else {
            "The new kit will not decrypt those snapshots, so keep the old kit, the recovery key or the keys from escrow"
        };
        tracing::warn!("cannot look for the keys of the snapshots from before `nuthatch separate`: {reason}. {advice}");
    }
}
