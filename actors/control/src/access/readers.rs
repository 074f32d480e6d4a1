//! Decides how revocations affect those who read a client's snapshots with its recovery kit or a recovery token.
//!
//! Invariant: a permanent revocation or a lockout stops a stolen kit. Only a token that an admin creates afterwards still reads.

use protocol::{
    failure::Failure,
    ids::{ClientId, PublicKey},
    replicated::Enrollment,
    time::UnixMillis,
};

use super::tokens;
use crate::{Ledger, RecordSet};

/// Checks that the admitted reader with this TLS key may still read a client's snapshots at `now`.
pub fn check_reader_access(
    records: &RecordSet,
    ledger: &Ledger,
    client: &ClientId,
    key: &PublicKey,
    now: UnixMillis,
) -> Result<(), Failure> {
    match ledger.check_reader(key, now)? {
        Some((token, recovery)) => tokens::check_revocations(records, &token, &recovery),
        None => check_kit_access(records, ledger, client),
    }
}

/// Checks that a client's recovery kit may read through the orchestrators. Revoking only the keys does not stop it.
pub fn check_kit_access(records: &RecordSet, ledger: &Ledger, client: &ClientId) -> Result<(), Failure> {
    if records.is_client_revoked(client) {
        return Err(Failure::denied(
            "this client was permanently revoked, so its recovery kit alone cannot read its snapshots: ask an admin \
             to run `nuthatch token create --recover NAME --read-only`, and add --token-file",
        ));
    }
    ledger.enrollment(client).map_or(Ok(()), |enrollment| check_kit_not_locked_out(records, enrollment))
}

/// Refuses the recovery kit of a machine that is locked out, because it may lie on that machine's disk. A takeover with
/// a recovery token replaces the kit.
pub fn check_kit_not_locked_out(records: &RecordSet, enrollment: &Enrollment) -> Result<(), Failure> {
    if records.current_lockout(enrollment).is_some_and(|lockout| lockout.refuses_kit) {
        return Err(Failure::denied(
            "this client is locked out, so its recovery kit is refused: run `nuthatch recover` with the line that the \
             lockout has shown, or ask an admin for another with `nuthatch token create --recover NAME`",
        ));
    }
    Ok(())
}
