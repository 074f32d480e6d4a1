//! Handlers that admit readers of a client's snapshots, and check their admissions.

use control::access::readers;
use protocol::{
    failure::Failure,
    ids::{ClientId, PublicKey},
    replicated::{Applied, Command, cluster_version},
    wire,
};

use crate::{
    consensus::unexpected,
    context::Context,
    requests::{Caller, await_cluster_version, checked, recovery_tokens},
};

/// Admits the caller as a reader, or renews its admission if that is a day old.
pub async fn admit(context: &Context, caller: &Caller<'_>, call: wire::AdmitReader) -> Result<(), Failure> {
    // The caller is unauthenticated, so validate the request before proposing it.
    await_cluster_version(context, cluster_version::RECOVERY).await?;
    context.log.check_clock()?;
    let author = call.admission.author;
    let (admission, kit) = {
        let ledger = context.log.ledger().read();
        let (admission, enrollment) = ledger.read_admission(&call.admission)?;
        (admission, enrollment.kit)
    };
    if admission.reader != caller.incoming.caller {
        return Err(Failure::denied(
            "the request to read snapshots names a different TLS key than the connection uses",
        ));
    }
    let terms = if author == kit.signing {
        readers::kit_may_read(&context.records.set().read(), &admission.client)?;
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
        other => Err(unexpected(&other)),
    }
}

/// Refuses a reader whose admission has ended.
pub async fn check(context: &Context, client: &ClientId, key: &PublicKey) -> Result<(), Failure> {
    context.log.check_clock()?;
    let may_read = || {
        let records = context.records.set().read();
        let ledger = context.log.ledger().read();
        readers::may_read(&records, &ledger, client, key, context.env.clock.now())
    };
    checked(context, may_read).await
}
