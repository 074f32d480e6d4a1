//! Handlers for the holder of a recovery token.

use control::access::tokens;
use protocol::{
    crypto::sign::Signed,
    failure::Failure,
    ids::{PublicKey, TokenId},
    record::{RecoveryTerms, SignedRecord, Subject, TokenTerms},
    wire,
};

use crate::{
    context::Context,
    requests::{AuthorizedCaller, joining, keys, not_caught_up, peer_records::fetch_revocation},
};

/// A recovery token that is currently valid.
pub struct ValidRecoveryToken {
    /// Its terms as an admin signed them, for a log command.
    pub signed: SignedRecord,
    pub terms: TokenTerms,
    pub recovery: RecoveryTerms,
}

/// Checks that the caller has proved possession of a valid recovery token on this connection.
pub async fn check_proof(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    proof: &Signed,
) -> Result<ValidRecoveryToken, Failure> {
    keys::open_proof(caller, proof)?;
    check(context, &proof.author).await
}

/// Checks that the recovery token with this key is neither spent, expired nor revoked, after a linearizable read.
pub async fn check(context: &Context, key: &PublicKey) -> Result<ValidRecoveryToken, Failure> {
    let token = TokenId(key.0);
    let signed = joining::token_terms(context, token).await?;
    joining::admit_authors(context).await?;
    context.log.catch_up().await?;

    let time = context.log.agreed_time();
    let (terms, recovery) = {
        let ledger = context.log.ledger().read();
        // The ledger's time advances only with log entries.
        let now = ledger.cluster_time().max(time.unwrap_or_default());
        ledger.check_recovery_token(&signed, key, now)?
    };

    fetch_revocation(context, &Subject::ClientRevocation(recovery.client)).await?;
    tokens::check_revocations(&context.records.set().read(), &token, &recovery)?;
    Ok(ValidRecoveryToken { signed, terms, recovery })
}

/// Gives the holder of a recovery token the encrypted key rings and the configuration of its client.
pub async fn find(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: &wire::FindByToken,
) -> Result<wire::Recoverable, Failure> {
    let ValidRecoveryToken { terms, recovery, .. } = check_proof(context, caller, &call.proof).await?;
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let enrollment = ledger.enrollment(&recovery.client).ok_or_else(not_caught_up)?;
    let tenures = ledger.key_history(&recovery.client).iter().filter(|tenure| tenure.number > call.after);
    Ok(wire::Recoverable {
        client: keys::recovery_data(&records, &ledger, enrollment)?,
        terms,
        tenures: wire::Page::of(tenures.cloned()),
    })
}
