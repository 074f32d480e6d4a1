//! A client's key history: the key rings that it deposits, and the machines that replace it.
//!
//! A tenure is one set of keys in that history, and a succession is the signed statement that starts the next. A box is
//! the ring's key, encrypted to an escrow key.
//!
//! Invariant: only a client's recovery kit or an admin's recovery token can replace its keys, with consecutively
//! numbered key certificates. Old keys then serve only to verify old signatures. A compromised machine can add to its
//! deposits but not overwrite them: the first ring of each certificate is kept, and so is the first box for an escrow
//! key and an algorithm.

use std::sync::Arc;

use crate::ledger::replay_rules::ReplayRules;
use protocol::{
    crypto::{
        encryption::EncryptedBox,
        sign::{self, Signed},
    },
    failure::Failure,
    format::kit::{KeyCertificate, WrappedRing},
    ids::{ClientId, ClusterId, PublicKey},
    limits,
    record::SignedRecord,
    replicated::{
        Custody, Deposition, Enrollment, KitProof, Ownership, Succession, Tenure,
        audit::{AccessChange, Act},
    },
};

use crate::ledger::{ClientState, Ledger, decode_failure};

/// The size limit of a box that wraps one key, with headroom for future algorithms.
const BOX_BYTES_MAX: usize = 2048;

/// The further causes for an unknown kit in a cluster that was rebuilt.
const NEWER_KIT_HINT: &str = ". The kit may also be newer than the backup from which the cluster was rebuilt. Then use the \
    previous kit, or a token from `nuthatch token create --recover NAME` with the recovery key or \
    on the machine itself";
const NEWER_CLIENT_HINT: &str = ". Its machine may also have enrolled after the backup from which the cluster was rebuilt. \
    Then it must enroll again, and the kit reads its snapshots with --from-storage in a location that has them";

/// Decodes a succession and its key certificate. The caller must check who signed it.
fn read_succession(signed: &Signed, known_extensions: &[u32]) -> Result<(Succession, KeyCertificate), Failure> {
    const WHAT: &str = "succession";
    check_statement_len(WHAT, signed)?;
    let succession: Succession = signed.verify_and_decode(WHAT, sign::SUCCESSION).map_err(decode_failure)?;
    succession.more.check_critical(WHAT, known_extensions).map_err(decode_failure)?;
    let key_certificate = KeyCertificate::verify(&succession.ring.key_certificate).map_err(decode_failure)?;
    let named = (ClusterId::of_root(&key_certificate.root), key_certificate.client, key_certificate.commit);
    if named == (succession.cluster, succession.client, succession.keys.commit) {
        Ok((succession, key_certificate))
    } else {
        Err(Failure::denied("the recovery kit's key certificate does not match this client and its new keys"))
    }
}

/// Checks that the client's current recovery kit has signed a succession, and has certified a new kit in it.
fn check_signed_by_kit(
    signed: &Signed,
    key_certificate: &KeyCertificate,
    enrollment: &Enrollment,
    rules: ReplayRules,
) -> Result<(), Failure> {
    if signed.author != enrollment.kit.signing {
        return Err(Failure::denied("the key replacement is not signed by this client's current recovery kit"));
    }
    if rules.checks_key_certificates && !key_certificate.follows(&enrollment.kit) {
        return Err(Failure::denied("the current recovery kit has not certified the new one"));
    }
    Ok(())
}

/// Whether a deposited box repeats a stored one. Another algorithm makes it new, because admins must see that a client
/// has started or stopped using the hybrid key.
fn is_repeated_box(stored: &EncryptedBox, deposited: &EncryptedBox, rules: ReplayRules) -> bool {
    stored.to == deposited.to && (!rules.keeps_hybrid_boxes || stored.algorithm == deposited.algorithm)
}

fn check_statement_len(what: &str, signed: &Signed) -> Result<(), Failure> {
    if signed.body.len() <= limits::DEPOSITION_BYTES_MAX {
        Ok(())
    } else {
        Err(Failure::invalid(format!("the {what} is too long")))
    }
}

impl ClientState {
    /// All commit keys that the client has had, the current one first.
    pub(in crate::ledger) fn commit_keys(&self) -> impl Iterator<Item = PublicKey> {
        [self.enrollment.keys.commit].into_iter().chain(self.key_history.iter().map(|tenure| tenure.keys.commit))
    }

    /// The history entry for the current keys, which is created if it is missing.
    fn current_tenure_mut(&mut self) -> &mut Tenure {
        let Enrollment { certificate_number: number, keys, kit, .. } = self.enrollment;
        if self.key_history.last().is_none_or(|last| last.number != number) {
            self.key_history.push(Tenure { number, keys, kit, ring: None });
        }
        let last = self.key_history.len() - 1;
        &mut self.key_history[last]
    }
}

impl Ledger {
    /// Stores a client's key ring and custody state.
    pub(in crate::ledger) fn deposit_key_ring(&mut self, signed: &Signed) -> Result<(), Failure> {
        let Some(Deposition { client, ring, custody, .. }) = self.check_deposition(signed)? else { return Ok(()) };
        let rules = self.rules();
        if rules.audits_access {
            self.record_escrow_change(client, custody, signed)?;
        }
        let client_state = self.enrolled_client_mut(&client)?;
        // A kit that was saved once stays saved, whatever a later deposition says.
        let kit_kept = custody.kit_kept || client_state.custody.is_some_and(|existing| existing.kit_kept);
        client_state.custody = Some(Custody { kit_kept, ..custody });
        let WrappedRing { key_certificate, ring, escrow } = ring;
        let kept = &mut client_state.current_tenure_mut().ring;
        let boxes = &mut kept.get_or_insert(WrappedRing { key_certificate, ring, escrow: Vec::new() }).escrow;
        for sealed in escrow {
            if !boxes.iter().any(|existing| is_repeated_box(existing, &sealed, rules)) {
                boxes.push(sealed);
            }
        }
        if boxes.len() > limits::ESCROWS_MAX {
            // The first box always stays, so the oldest of the others goes.
            boxes.remove(1);
        }
        self.urgent_changes += 1;
        Ok(())
    }

    /// Compares a client's new custody with the known one, and records that it enters escrow or leaves the company.
    ///
    /// Enrollments, and company machines that follow a new escrow key, get no audit entry. The domain's entry covers
    /// them, and a large fleet would flush the trail.
    fn record_escrow_change(&mut self, client: ClientId, custody: Custody, signed: &Signed) -> Result<(), Failure> {
        let Some(previous) = self.custody(&client) else { return Ok(()) };
        let mut rings = self.key_history(&client).iter().filter_map(|tenure| tenure.ring.as_ref());
        let was_in_escrow = rings.any(|ring| !ring.escrow.is_empty());
        let was_company = previous.ownership == Ownership::Company;
        let uses_new_key = custody.escrow.is_some() && custody.escrow != previous.escrow;

        if custody.ownership == Ownership::Company {
            self.enrolled_client_mut(&client)?.enrollment.more.remove(Enrollment::WAS_COMPANY);
        } else if was_company && was_in_escrow {
            self.enrolled_client_mut(&client)?.enrollment.more.set(Enrollment::WAS_COMPANY, &());
            self.record_access_change(client, AccessChange::BecamePersonal, signed);
        }
        if uses_new_key && !was_company && self.last_taken_at(&client).is_some() {
            self.record_access_change(client, AccessChange::EnteredEscrow, signed);
        }
        Ok(())
    }

    /// Decodes and validates a deposition. Returns `None` if it adds nothing to the ledger.
    pub fn check_deposition(&self, signed: &Signed) -> Result<Option<Deposition>, Failure> {
        const WHAT: &str = "deposition";
        check_statement_len(WHAT, signed)?;
        let deposition: Deposition = signed.verify_and_decode(WHAT, sign::DEPOSITION).map_err(decode_failure)?;
        deposition.more.check_critical(WHAT, &[]).map_err(decode_failure)?;
        let Deposition { client, ring, custody, .. } = &deposition;
        let enrollment = self.check_signed_by_client(client, signed)?;

        let certificate = KeyCertificate::verify(&ring.key_certificate).map_err(decode_failure)?;
        let named = (ClusterId::of_root(&certificate.root), certificate.client, certificate.number, certificate.commit);
        let is_for_current_keys = named == (self.cluster, *client, enrollment.certificate_number, signed.author);
        if !is_for_current_keys || certificate.kit != enrollment.kit {
            return Err(Failure::denied("the key ring is not certified by this client's recovery kit"));
        }

        let is_within_limit =
            |sealed: &EncryptedBox| sealed.encapsulated.len() + sealed.ciphertext.len() <= BOX_BYTES_MAX;
        let is_for_escrow_key = ring.escrow.iter().map(|sealed| sealed.to).eq(custody.escrow.map(|key| key.0));
        if !is_for_escrow_key || !ring.escrow.iter().all(is_within_limit) {
            return Err(Failure::invalid("the key ring is not encrypted to the specified escrow key"));
        }

        let is_same = |stored: Custody| stored == Custody { kit_kept: custody.kit_kept || stored.kit_kept, ..*custody };
        let rules = self.rules();
        let has_boxes = |stored_ring: &WrappedRing| {
            ring.escrow.iter().all(|new| stored_ring.escrow.iter().any(|old| is_repeated_box(old, new, rules)))
        };
        let is_known = self.custody(client).is_some_and(is_same) && self.key_ring(client).is_some_and(has_boxes);
        Ok((!is_known).then_some(deposition))
    }

    /// The client's enrollment, provided that its current commit key is the author of `signed`.
    pub(in crate::ledger) fn check_signed_by_client(
        &self,
        client: &ClientId,
        signed: &Signed,
    ) -> Result<&Enrollment, Failure> {
        let enrollment = self.enrollment(client).filter(|enrollment| enrollment.keys.commit == signed.author);
        enrollment.ok_or_else(|| Failure::denied("the request is not signed with this client's current key"))
    }

    /// Validates a succession without applying it. Also returns its key certificate and the current enrollment.
    ///
    /// `approval` holds the terms of the recovery token that has signed it in place of the kit.
    pub fn check_succession(
        &self,
        signed: &Signed,
        approval: Option<&SignedRecord>,
    ) -> Result<(Succession, KeyCertificate, &Enrollment), Failure> {
        let known_extensions: &[u32] = if approval.is_some() { &[Succession::BY_TOKEN] } else { &[] };
        let (succession, certificate) = read_succession(signed, known_extensions)?;
        let enrollment = if succession.cluster == self.cluster { self.enrollment(&succession.client) } else { None };
        let enrollment =
            enrollment.ok_or_else(|| Failure::denied("the key replacement is not for a client of this cluster"))?;
        let is_already_applied =
            (enrollment.keys, enrollment.certificate_number) == (succession.keys, certificate.number);
        if is_already_applied {
            return Ok((succession, certificate, enrollment));
        }

        match approval {
            Some(terms) => self.check_approval(terms, &signed.author, enrollment, &certificate)?,
            None => check_signed_by_kit(signed, &certificate, enrollment, self.rules())?,
        }

        if certificate.number != enrollment.certificate_number + 1 {
            return Err(Failure::superseded(
                "another machine has replaced this client in the meantime: run the command again",
            ));
        }
        if certificate.number > limits::KEY_CERTIFICATES_MAX {
            return Err(Failure::denied(format!(
                "this client has had {} sets of keys, which is the limit: enroll with a token, and restore with \
                 --from-storage",
                enrollment.certificate_number
            )));
        }
        if self.is_key_in_use(&succession.keys.tls) || !succession.ring.escrow.is_empty() {
            return Err(Failure::denied("a key replacement needs keys that are all new"));
        }
        Ok((succession, certificate, enrollment))
    }

    /// Gives a client the keys that its recovery kit or a recovery token names.
    pub(in crate::ledger) fn replace_keys(
        &mut self,
        signed: &Signed,
        approval: Option<&SignedRecord>,
    ) -> Result<Enrollment, Failure> {
        let (Succession { client, keys, ring, .. }, certificate, enrollment) =
            self.check_succession(signed, approval)?;
        if enrollment.keys == keys {
            return Ok(enrollment.clone());
        }

        let recovered = self.rules().has_retention.then(|| self.cluster_time());
        let client_state = self.enrolled_client_mut(&client)?;
        client_state.expiry_guards.recovered_at = recovered;
        let new_kit = certificate.kit != client_state.current_tenure_mut().kit;
        client_state.enrollment.keys = keys;
        client_state.enrollment.kit = certificate.kit;
        client_state.enrollment.certificate_number = certificate.number;
        client_state.current_tenure_mut().ring = Some(ring);
        if let Some(terms) = approval {
            client_state.recovery_approvals.insert(certificate.number, terms.clone());
        }
        // Assume no escrow until the new machine reports its own custody state.
        client_state.custody = client_state.custody.map(|custody| Custody {
            kit_kept: custody.kit_kept && !new_kit,
            escrow: None,
            ..custody
        });
        client_state.clone_tracker = Default::default();

        let closed_leases: Vec<_> = client_state.chains.values_mut().filter_map(|chain| chain.close_lease()).collect();
        let enrollment = client_state.enrollment.clone();
        for lease in closed_leases.iter() {
            self.open_lease_index.remove(lease);
        }
        // A thief of the old machine may have created shares to keep access.
        self.end_shares(&client);
        self.set_readers(&client, Default::default());

        self.clients_by_later_key.insert(keys.tls, client);
        self.urgent_changes += 1;
        self.record_act(Act::Succeeded { client, name: enrollment.name.clone(), new_kit });
        Ok(enrollment)
    }

    /// Appends a tenure from a serialized ledger. Tenures must arrive oldest first. Returns `None` for an unknown
    /// client.
    pub(in crate::ledger) fn load_tenure(&mut self, client: &ClientId, tenure: Tenure) -> Option<()> {
        let client_state = self.clients.get_mut(client).map(Arc::make_mut)?;
        if tenure.number > 1 {
            self.clients_by_later_key.insert(tenure.keys.tls, *client);
        }
        client_state.key_history.push(tenure);
        Some(())
    }

    /// Whether this key belongs to an admin, an orchestrator, a guest or a reader, or has ever belonged to a client.
    pub(in crate::ledger) fn is_key_in_use(&self, key: &PublicKey) -> bool {
        self.is_in_keyset(key)
            || self.client_by_any_key(key).is_some()
            || self.clients_by_guest_key.contains_key(key)
            || self.clients_by_reader_key.contains_key(key)
    }

    /// The client that has this TLS key, or has had it.
    pub fn client_by_any_key(&self, key: &PublicKey) -> Option<&Enrollment> {
        self.enrollment(&self.clients_by_later_key.get(key).copied().unwrap_or_else(|| ClientId::of_key(key)))
    }

    /// The client whose recovery kit has signed this proof.
    pub fn client_of_kit(&self, kit: &PublicKey, proof: &KitProof) -> Result<&Enrollment, Failure> {
        // The proof has only the first bytes of the client id.
        let padded =
            |filler: u8| ClientId(std::array::from_fn(|index| proof.client.get(index).copied().unwrap_or(filler)));
        let candidates = || self.clients.range(padded(0)..=padded(u8::MAX)).map(|(_, client)| client);
        if let Some(client) = candidates().find(|client| client.enrollment.kit.signing == *kit) {
            return Ok(&client.enrollment);
        }
        let if_rebuilt = |cause: &'static str| if self.incarnation > 1 { cause } else { "" };
        let former_owner =
            candidates().find(|client| client.key_history.iter().any(|tenure| tenure.kit.signing == *kit));
        Err(match former_owner {
            Some(client) => Failure::denied(format!(
                "client {} has a newer recovery kit: use that one. With --from-storage, this kit still decrypts the \
                 backups made before it was replaced",
                client.enrollment.client.short()
            )),
            None if candidates().next().is_some() => Failure::not_found(format!(
                "this recovery kit almost matches that of a client of this cluster: compare each word with your \
                 written copy{}",
                if_rebuilt(NEWER_KIT_HINT)
            )),
            None => Failure::not_found(format!(
                "no client of this cluster has this recovery kit: it belongs to another cluster, or one of its last \
                 words is mistyped{}",
                if_rebuilt(NEWER_CLIENT_HINT)
            )),
        })
    }

    /// A client's key history, oldest first. It is empty until the client deposits a key ring.
    pub fn key_history(&self, client: &ClientId) -> &[Tenure] {
        self.clients.get(client).map_or(&[], |client| &client.key_history)
    }

    /// The key ring for a client's current keys.
    pub fn key_ring(&self, client: &ClientId) -> Option<&WrappedRing> {
        self.key_history(client).last()?.ring.as_ref()
    }

    /// The state of a client's recovery kit and escrow, if it has reported one.
    pub fn custody(&self, client: &ClientId) -> Option<Custody> {
        self.clients.get(client)?.custody
    }

    /// The keys that may have signed a client's commits and index segments.
    pub fn commit_keys(&self, client: &ClientId) -> Vec<PublicKey> {
        self.clients.get(client).into_iter().flat_map(|client| client.commit_keys()).collect()
    }

    /// Counts changes that only the ledger records: to keys, custody and snapshot marks, and deletions of data.
    pub fn urgent_changes(&self) -> u64 {
        self.urgent_changes
    }
}
