//! Handlers that admit readers of a client's snapshots, and check their admissions.

use control::access::readers;
use protocol::{
    failure::Failure,
    ids::{ClientId, PublicKey},
    replicated::{Applied, Command},
    wire,
};

use crate::{
    consensus::unexpected_result,
    context::Context,
    requests::{AuthorizedCaller, check_or_catch_up, recovery_tokens},
};

/// Admits the caller as a reader, or renews its admission if that is a day old.
pub async fn admit(context: &Context, caller: &AuthorizedCaller<'_>, call: wire::AdmitReader) -> Result<(), Failure> {
    // The caller is unauthenticated, so validate the request before proposing it.
    context.log.catch_up().await?;
    context.log.check_clock()?;
    let author = call.admission.author;
    let (admission, kit) = {
        let ledger = context.log.ledger().read();
        let (admission, enrollment) = ledger.decode_admission(&call.admission)?;
        (admission, enrollment.kit)
    };
    if admission.reader != caller.incoming.caller {
        return Err(Failure::denied(
            "the request to read snapshots names a different TLS key than the connection uses",
        ));
    }
    let terms = if author == kit.signing {
        readers::check_kit_access(&context.records.set().read(), &context.log.ledger().read(), &admission.client)?;
        None
    } else {
        let token = recovery_tokens::check(context, &author).await?;
        if token.recovery.client != admission.client {
            return Err(Failure::denied(format!("token {} is for another client", author.short())));
        }
        Some(token.signed)
    };

    let now = context.env.clock.now();
    let is_due = context.log.ledger().read().is_admission_due(&admission, &author, now)?;
    if !is_due {
        return Ok(());
    }
    match context.log.propose(Command::AdmitReader { admission: call.admission, terms }).await? {
        Applied::Noted => Ok(()),
        other => Err(unexpected_result(&other)),
    }
}

/// Refuses a reader whose admission has ended.
pub async fn check(context: &Context, client: &ClientId, key: &PublicKey) -> Result<(), Failure> {
    context.log.check_clock()?;
    let may_read = || {
        let records = context.records.set().read();
        let ledger = context.log.ledger().read();
        readers::check_reader_access(&records, &ledger, client, key, context.env.clock.now())
    };
    check_or_catch_up(context, may_read).await
}
