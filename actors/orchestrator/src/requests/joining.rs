//! Handlers for enrollment: redeeming tokens, and storing and releasing their enrollment secrets.

use control::{CallerRole, access::tokens, ledger};
use protocol::{
    failure::{Code, Failure},
    ids::TokenId,
    limits,
    record::{SignedRecord, Subject},
    replicated::{Applied, Command, Enrollment},
    wire,
};

use crate::{
    consensus::unexpected_result,
    context::Context,
    requests::{
        AuthorizedCaller,
        peer_records::{fetch_from_peers, fetch_revocation},
    },
};

/// Enrolls the caller by redeeming its token.
pub async fn redeem(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: wire::Redeem,
) -> Result<Enrollment, Failure> {
    // The caller is unauthenticated, so validate the request before it burdens the log.
    if call.redemption.body.len() > limits::REDEMPTION_BYTES_MAX {
        return Err(Failure::invalid("the enrollment request is too large"));
    }
    let redemption = ledger::read_redemption(&call.redemption)?;
    if redemption.exporter != caller.incoming.exporter(wire::REDEMPTION_EXPORTER)? {
        return Err(Failure::denied("the enrollment request was signed for another connection"));
    }
    if redemption.keys.tls != caller.incoming.caller {
        return Err(Failure::denied("the enrollment request names a different TLS key than the connection uses"));
    }
    let terms = token_terms(context, redemption.token).await?;
    if context.records.set().read().is_token_revoked(&redemption.token) {
        return Err(Failure::denied("the token was revoked: ask an admin for a new one"));
    }
    admit_authors(context).await?;
    match context.log.propose(Command::RedeemToken { terms, redemption: call.redemption }).await? {
        Applied::Redeemed(mut enrollment) => {
            if context.records.set().read().shares_name(&context.log.ledger().read(), &enrollment) {
                enrollment.more.set(Enrollment::NAME_IN_USE, &());
            }
            Ok(enrollment)
        }
        other => Err(unexpected_result(&other)),
    }
}

/// The signed terms of a token. When this returns, the local records have its revocation if a reachable orchestrator has.
pub async fn token_terms(context: &Context, token: TokenId) -> Result<SignedRecord, Failure> {
    let terms = find_terms(context, token).await?;
    fetch_revocation(context, &Subject::TokenRevocation(token)).await?;
    Ok(terms)
}

/// Fetches the terms of a token from the other orchestrators if they have not arrived here.
async fn find_terms(context: &Context, token: TokenId) -> Result<SignedRecord, Failure> {
    let subject = Subject::Token(token);
    let local_terms = || context.records.set().read().winner(&subject).map(|record| record.signed().clone());
    if let Some(terms) = local_terms() {
        return Ok(terms);
    }
    let all_answered = fetch_from_peers(context, &subject).await;
    local_terms().ok_or_else(|| {
        if all_answered {
            Failure::not_found("this cluster does not know the token")
        } else {
            // The token's record may have reached only one orchestrator.
            Failure::retry(
                "no reachable orchestrator knows the token, but an offline one may: try again when all of them are \
                 running",
            )
        }
    })
}

/// Admits the newest keyset to the log, because the author of a token's terms must be an admin there.
pub async fn admit_authors(context: &Context) -> Result<(), Failure> {
    match context.log.admit_newest_keyset(context.records.set()).await {
        Err(failure) if failure.code == Code::Retry => Err(failure),
        // After a partition, the local keyset may differ from the log's. The log's wins.
        _ => Ok(()),
    }
}

/// Returns a token's enrollment secret and terms to a client that has redeemed the token. If this node lacks the
/// secret, the error is retryable until the token expires.
pub fn get_enrollment_secret(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    token: TokenId,
) -> Result<wire::EnrollmentSecret, Failure> {
    let client = caller.client()?;
    if !context.log.ledger().read().has_redeemed(&client, &token) {
        return Err(Failure::denied("this client did not redeem that token"));
    }
    let terms = context.records.set().read().token(&token).cloned();
    let terms = terms.ok_or_else(|| Failure::retry("the token's record has not reached this orchestrator yet"))?;
    match context.enrollment_secrets.get(&token)? {
        Some(value) => Ok(wire::EnrollmentSecret { value, terms }),
        None if context.log.agreed_time().is_some_and(|now| terms.expires < now) => Err(Failure::denied(
            "the token expired before this machine finished enrolling: ask an admin for a new token and enroll \
             with that",
        )),
        None => {
            Err(Failure::retry("this orchestrator does not have the token's enrollment secret, but another one may"))
        }
    }
}

pub async fn acknowledge(context: &Context, caller: &AuthorizedCaller<'_>, token: TokenId) -> Result<(), Failure> {
    let client = caller.client()?;
    match context.log.propose(Command::AcknowledgeToken { client, token }).await? {
        Applied::Acknowledged => Ok(()),
        other => Err(unexpected_result(&other)),
    }
}

/// Stores an enrollment secret. One from an admin is copied to a majority, so that every quorum can release it.
pub async fn put_enrollment_secret(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: wire::PutEnrollmentSecret,
) -> Result<(), Failure> {
    if !matches!(caller.standing, CallerRole::Admin(_)) {
        // The sending orchestrator may not know yet that the secret is no longer needed.
        return if tokens::is_secret_unneeded(&context.records.set().read(), &context.log.ledger().read(), &call.token) {
            Ok(())
        } else {
            context.enrollment_secrets.put(call).await
        };
    }
    context.enrollment_secrets.put(call.clone()).await?;
    // Both counts include this orchestrator.
    let roster_size = context.peers.others().len() + 1;
    let stored_count = context.peers.broadcast(call).await.len() + 1;
    if stored_count > roster_size / 2 {
        return Ok(());
    }
    Err(Failure::retry(format!(
        "only {stored_count} of {roster_size} orchestrators stored the token's enrollment secret: try again when the \
         cluster has a quorum"
    )))
}
