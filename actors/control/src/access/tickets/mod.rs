//! Authorization of tickets: the objects that a client may read or write.
//!
//! Invariant: an upload ticket is only for a name under the caller's open lease, below its own or its domain's prefix
//! (I10). A read ticket is only for its domain's packs and index and for its own snapshots, including those from before
//! it separated from another client.

#[cfg(test)]
mod tests;

use protocol::{
    failure::Failure,
    ids::ClientId,
    limits,
    names::{ObjectKey, ObjectPrefix},
    replicated::Enrollment,
    wire::{MintGets, MintPuts, PutRequest, Report},
};

use crate::{Ledger, OpenLease};

/// Checks that a client may have all these upload tickets.
pub fn authorize_uploads(ledger: &Ledger, client: &ClientId, request: &MintPuts) -> Result<(), Failure> {
    check_ticket_count(request.objects.len())?;
    let enrollment = enrollment(ledger, client)?;
    let lease = ledger
        .open_lease(&request.lease)
        .filter(|lease| lease.client == *client)
        .ok_or_else(|| ledger.lease_ended_failure(client, &request.lease))?;
    if lease.repository != request.repository {
        return Err(Failure::invalid(format!("lease {} is for repository {}", lease.id, lease.repository)));
    }
    request.objects.iter().try_for_each(|object| check_upload(enrollment, lease, object))
}

/// Checks that a client may have all these read tickets.
pub fn authorize_downloads(ledger: &Ledger, client: &ClientId, request: &MintGets) -> Result<(), Failure> {
    check_ticket_count(request.objects.len())?;
    let enrollment = enrollment(ledger, client)?;
    let is_inherited = |key: &ObjectKey| match key.prefix {
        ObjectPrefix::Snapshot(owner) => ledger.inherits_object(client, &owner, &key.name),
        _ => false,
    };
    match request.objects.iter().find(|key| !is_own_prefix(enrollment, key.prefix) && !is_inherited(key)) {
        None => Ok(()),
        Some(key) => Err(Failure::denied(format!("{key} belongs to another client or domain"))),
    }
}

/// Checks that a guest of `owner` may have these read tickets. Commits are refused, since they contain the key ring.
pub fn authorize_guest_downloads(ledger: &Ledger, owner: &ClientId, request: &MintGets) -> Result<(), Failure> {
    match request.objects.iter().find(|key| matches!(key.prefix, ObjectPrefix::Snapshot(_))) {
        None => authorize_downloads(ledger, owner, request),
        Some(key) => Err(Failure::denied(format!("{key} is not shared"))),
    }
}

/// Checks that a client may report these objects as damaged.
pub fn authorize_damage_report(ledger: &Ledger, client: &ClientId, request: &Report) -> Result<(), Failure> {
    let enrollment = enrollment(ledger, client)?;
    if request.objects.len() > limits::REPORT_OBJECTS_MAX {
        return Err(Failure::invalid(format!(
            "too many objects in one report: the limit is {}",
            limits::REPORT_OBJECTS_MAX
        )));
    }
    match request.objects.iter().find(|key| !is_own_prefix(enrollment, key.prefix)) {
        None => Ok(()),
        Some(key) => Err(Failure::denied(format!("{key} belongs to another client or domain"))),
    }
}

fn check_upload(enrollment: &Enrollment, lease: &OpenLease, object: &PutRequest) -> Result<(), Failure> {
    let PutRequest { key, len } = object;
    if !is_own_prefix(enrollment, key.prefix) {
        return Err(Failure::denied(format!("{key} belongs to another client or domain")));
    }
    if key.name.lease != lease.id {
        return Err(Failure::denied(format!("{key} does not belong to lease {}", lease.id)));
    }
    let len_max = match key.prefix {
        ObjectPrefix::Snapshot(_) => limits::COMMIT_BYTES_MAX,
        _ => limits::OBJECT_BYTES_MAX,
    };
    // A ticket of length 0 would let some storages honour headers that were not signed.
    if !(1..=len_max as u64).contains(len) {
        return Err(Failure::invalid(format!(
            "{key} has {len} bytes, but an object of this kind must have 1 to {len_max}"
        )));
    }
    Ok(())
}

/// Whether a prefix belongs to the client or its domain.
fn is_own_prefix(enrollment: &Enrollment, prefix: ObjectPrefix) -> bool {
    match prefix {
        ObjectPrefix::Pack(domain) | ObjectPrefix::Index(domain) => domain == enrollment.domain,
        ObjectPrefix::Snapshot(client) => client == enrollment.client,
    }
}

fn check_ticket_count(count: usize) -> Result<(), Failure> {
    if count <= limits::TICKETS_PER_CALL_MAX {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "{count} tickets were requested at once: the limit is {}",
        limits::TICKETS_PER_CALL_MAX
    )))
}

fn enrollment<'a>(ledger: &'a Ledger, client: &ClientId) -> Result<&'a Enrollment, Failure> {
    ledger
        .enrollment(client)
        .ok_or_else(|| Failure::denied(format!("client {} is not enrolled: enroll it first", client.short())))
}
