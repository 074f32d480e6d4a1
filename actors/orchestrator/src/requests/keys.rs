//! Handlers for key management: key ring deposits, client recovery, domain secret rotation and shares.

use control::{Ledger, RecordSet, access::readers::check_kit_not_locked_out};
use protocol::{
    crypto::sign::{self, Signed},
    failure::Failure,
    format::escrow::EscrowKey,
    ids::ClientId,
    record::{SecretId, SignedRecord, Subject},
    replicated::{Applied, Command, Enrollment, KitProof, Succession, Tenure},
    wire,
};

use crate::{
    configurations,
    consensus::unexpected_result,
    context::Context,
    requests::{AuthorizedCaller, catch_up_and_propose, client_status, domain_of, not_caught_up, recovery_tokens},
};

/// Commits the caller's encrypted key ring to the ledger for a later recovery. A deposit that adds nothing succeeds
/// without a proposal.
pub async fn deposit_key_ring(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: wire::DepositKeyRing,
) -> Result<(), Failure> {
    let deposition = context.log.ledger().read().check_deposition(&call.deposition)?;
    match deposition {
        None => Ok(()),
        Some(deposition) if deposition.client != caller.client()? => {
            Err(Failure::denied("a client may deposit only its own key ring"))
        }
        // Copies for escrow keys of the client's choosing would displace the real ones.
        Some(deposition)
            if deposition.custody.escrow.is_some_and(|key| Some(key) != escrow_of(context, &deposition.client)) =>
        {
            Err(Failure::invalid("the domain's escrow key has changed"))
        }
        Some(_) => {
            match catch_up_and_propose(context, Command::DepositKeyRing { deposition: call.deposition }).await? {
                Applied::Deposited => Ok(()),
                other => Err(unexpected_result(&other)),
            }
        }
    }
}

fn escrow_of(context: &Context, client: &ClientId) -> Option<EscrowKey> {
    let domain = domain_of(context, client).ok()?;
    let records = context.records.set().read();
    records.domain(&domain)?.escrow_key(records.root())
}

/// Gives the holder of a recovery kit the data needed to recover its client.
pub async fn find_client(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: &wire::FindClient,
) -> Result<wire::Predecessor, Failure> {
    let proof = open_proof(caller, &call.proof)?;
    context.log.catch_up().await?;
    let records = context.records.set().read();
    let ledger = context.log.ledger().read();
    let enrollment = ledger.client_of_kit(&call.proof.author, &proof)?;
    if records.is_client_revoked(&enrollment.client) {
        return Err(revoked_refusal(records.client_name(enrollment)));
    }
    check_kit_not_locked_out(&records, enrollment)?;
    recovery_data(&records, &ledger, enrollment)
}

/// Verifies that the author of a proof has signed it for the caller's connection.
pub fn open_proof(caller: &AuthorizedCaller<'_>, signed: &Signed) -> Result<KitProof, Failure> {
    let proof: KitProof = signed.verify_and_decode("proof of a recovery kit", sign::KIT_PROOF)?;
    if proof.exporter != caller.incoming.exporter(wire::KIT_EXPORTER)? {
        return Err(Failure::denied("the proof was signed for another connection"));
    }
    Ok(proof)
}

/// Collects the data needed to recover a client.
pub fn recovery_data(
    records: &RecordSet,
    ledger: &Ledger,
    enrollment: &Enrollment,
) -> Result<wire::Predecessor, Failure> {
    let Enrollment { client, domain, .. } = enrollment;
    let name = records.client_name(enrollment);
    let ring = ledger.key_ring(client).cloned().ok_or_else(|| {
        Failure::invalid(format!(
            "{name:?} never deposited its key ring with the orchestrators; \
             {KIT_STILL_READS}"
        ))
    })?;
    let mut to_send = configurations::domain_records(domain, records).ok_or_else(not_caught_up)?;
    to_send.extend(records.winner(&Subject::MemberSecrets(*client)).map(|record| record.signed().clone()));
    let copies = ledger.separated_clients(client).filter(|copy| !records.is_client_revoked(&copy.client));
    Ok(wire::Predecessor {
        status: client_status(&Default::default(), records, ledger, enrollment, false),
        ring,
        records: to_send,
        machine: ledger.last_machine(client).cloned(),
        copies: copies.map(|copy| (copy.client, copy.name.clone())).collect(),
        more: Default::default(),
    })
}

/// Replaces a client's keys with those of the caller, which is recovering it. The request, a succession, is signed by
/// the client's recovery kit or by a recovery token.
pub async fn replace_keys(
    context: &Context,
    caller: &AuthorizedCaller<'_>,
    call: wire::ReplaceKeys,
) -> Result<Enrollment, Failure> {
    // The caller is unauthenticated, so validate the request before proposing it.
    context.log.catch_up().await?;
    let signed = call.succession;
    let succession: Succession = signed.verify_and_decode("succession", sign::SUCCESSION)?;
    if succession.keys.tls != caller.incoming.caller {
        return Err(Failure::denied("the key change request names a different TLS key than the connection uses"));
    }
    let approval = match succession.more.get(Succession::BY_TOKEN) {
        Some(_) => recovery_tokens::check(context, &signed.author).await.map(|token| Some(token.signed)),
        None => Ok(None),
    };
    let terms = {
        let records = context.records.set().read();
        let ledger = context.log.ledger().read();
        let enrollment = ledger.enrollment(&succession.client);
        let is_applied = enrollment.is_some_and(|enrollment| enrollment.keys == succession.keys);
        let check_revocation = |enrollment: &Enrollment| {
            if records.is_client_revoked(&enrollment.client) {
                Err(revoked_refusal(records.client_name(enrollment)))
            } else {
                Ok(())
            }
        };
        // A repeated request succeeds although the first one has spent its token.
        if is_applied && let Some(enrollment) = enrollment {
            probe::sometimes("a machine takes a client's place again, with the same keys");
            return check_revocation(enrollment).map(|()| enrollment.clone());
        }
        let terms = approval?;
        let (_, _, enrollment) = ledger.check_succession(&signed, terms.as_ref())?;
        check_revocation(enrollment)?;
        if terms.is_none() {
            check_kit_not_locked_out(&records, enrollment)?;
        }
        terms
    };
    let command = match terms {
        Some(terms) => Command::ReplaceKeysByToken { terms, succession: signed },
        None => Command::ReplaceKeys { succession: signed },
    };
    match catch_up_and_propose(context, command).await? {
        Applied::KeysReplaced(enrollment) => Ok(enrollment),
        other => Err(unexpected_result(&other)),
    }
}

const KIT_STILL_READS: &str =
    "its recovery kit can still read its snapshots: nuthatch restore --kit-file - --from-storage";

/// The refusal to recover a client that was permanently revoked.
fn revoked_refusal(name: &str) -> Failure {
    Failure::denied(format!(
        "{name:?} was permanently revoked, so it cannot be recovered, and its recovery kit alone no longer reads its \
         snapshots through the cluster. To read them, ask an admin to run `nuthatch token create --recover NAME \
         --read-only` and add --token-file, or use --from-storage"
    ))
}

/// Lists a page of a client's tenures: the keys and the key ring that it had under each key certificate.
pub async fn list_tenures(context: &Context, call: &wire::ListTenures) -> Result<wire::Page<Tenure>, Failure> {
    context.log.catch_up().await?;
    let ledger = context.log.ledger().read();
    Ok(wire::Page::of(ledger.key_history(&call.client).iter().filter(|tenure| tenure.number > call.after).cloned()))
}

/// Returns the domain's newer secrets. Orchestrators supply the index keys, because every reader needs them, including
/// one that enrolled during a rotation.
pub fn later_secrets(context: &Context, caller: &AuthorizedCaller<'_>) -> Result<wire::LaterSecrets, Failure> {
    let index = context.secrets.decrypt(&SecretId::DomainIndex(domain_of(context, &caller.reads_as()?)?))?;
    let records = context.records.set().read();
    let sealed =
        |client: ClientId| records.winner(&Subject::MemberSecrets(client)).map(|record| record.signed().clone());
    // They are also encrypted to the recovery kit, which a reader may have.
    let is_guest = matches!(caller.standing, control::CallerRole::Guest(_));
    let member = if is_guest { None } else { caller.standing.readable_client() };
    Ok(wire::LaterSecrets { generations: member.and_then(sealed), index: index.to_bytes().to_vec() })
}

/// Commits a domain's next generation.
pub async fn rotate(context: &Context, call: wire::Rotate) -> Result<SignedRecord, Failure> {
    // Its author may have become an admin just now.
    context.log.admit_newest_keyset(context.records.set()).await?;
    match catch_up_and_propose(context, Command::RotateSecrets { secrets: call.secrets }).await? {
        Applied::Rotated(newest) => Ok(newest),
        other => Err(unexpected_result(&other)),
    }
}

/// Begins, renews or ends a share.
pub async fn put_share(context: &Context, call: wire::PutShare) -> Result<(), Failure> {
    match catch_up_and_propose(context, Command::UpdateShare { offer: call.offer }).await? {
        Applied::ShareUpdated => Ok(()),
        other => Err(unexpected_result(&other)),
    }
}

/// Lists all shares of a calling client. A guest gets only the share that was made for its key.
pub async fn list_shares(context: &Context, caller: &AuthorizedCaller<'_>) -> Result<wire::Shares, Failure> {
    context.log.catch_up().await?;
    let ledger = context.log.ledger().read();
    if let Some(client) = caller.standing.client() {
        return Ok(ledger.shares(&client));
    }
    let (owner, share) = ledger
        .share_of_guest(&caller.incoming.caller)
        .ok_or_else(|| Failure::denied("the share has expired or was revoked"))?;
    Ok(wire::Shares { owner, offers: 0, shares: vec![share.clone()] })
}
