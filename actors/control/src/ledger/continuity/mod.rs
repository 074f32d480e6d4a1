//! Continuity check: verifies that a ledger can be a successor of an earlier one.
//!
//! A lagging voter receives a Raft snapshot instead of the entries that it missed, so it validates none of them. A
//! compromised leader could use that to hide a client, or the fact that its backups are late.
//!
//! A tenure is one set of keys in a client's history. A floor marks the leases up to which records may have been
//! dropped.
//!
//! Invariant: no sequence of log entries produces a contradiction. A command that removes a snapshot or a client must
//! therefore leave its signed authorization in the ledger, and this module must check it.

mod dispositions;

use protocol::{
    format::kit::KeyCertificate,
    ids::{ClientId, Hash, PublicKey},
    replicated::{Enrollment, Findings, SnapshotRecord, Tenure},
};

use super::{ClientState, Ledger, replay_rules::ReplayRules};

/// Whether a record differs from its earlier state only by a corrected time, the findings of its measurement, and a new
/// link to its original. `disposition_contradiction` checks that the link is signed.
fn is_later_state(now: &SnapshotRecord, then: &SnapshotRecord) -> bool {
    let mut expected = SnapshotRecord { at: now.at.min(then.at), ..then.clone() };
    if then.findings() == Findings::default() && now.findings() != Findings::default() {
        expected.set_findings(&now.findings());
    }
    if let (None, Some(original)) = (then.replaces(), now.replaces()) {
        expected.set_replaces(original);
    }
    *now == expected
}

/// Whether a tenure has the same keys as before, and the same key ring if it had one.
fn is_same_tenure(now: &Tenure, then: &Tenure) -> bool {
    let ring_hashes = |tenure: &Tenure| {
        let wrapped = tenure.ring.as_ref()?;
        Some((wrapped.key_certificate.hash(), Hash::of(&wrapped.ring.0)))
    };
    let has_same_keys = now.number == then.number && now.keys == then.keys && now.kit == then.kit;
    has_same_keys && (then.ring.is_none() || ring_hashes(now) == ring_hashes(then))
}

impl Ledger {
    /// Describes the differences from `earlier` that no log entries could have caused.
    pub fn contradictions(&self, earlier: &Self) -> Vec<String> {
        // A rebuild that is still importing may start over.
        if earlier.is_importing() || earlier.clients.is_empty() {
            return Vec::new();
        }

        let mut contradictions = Vec::new();
        if self.cluster_version() < earlier.cluster_version() {
            contradictions.push("the cluster version has decreased".to_owned());
        }
        if self.incarnation != earlier.incarnation || self.is_importing() {
            contradictions.push("the ledger has restarted as if rebuilt".to_owned());
        }
        for (id, was) in &earlier.clients {
            if let Some(contradiction) = self.client_contradiction(earlier, id, was) {
                contradictions.push(format!("the client {:?} {contradiction}", was.enrollment.name));
            }
        }
        contradictions
    }

    /// The reason why a client's state cannot have come from `was`, which is its state in the `earlier` ledger.
    fn client_contradiction(&self, earlier: &Self, id: &ClientId, was: &ClientState) -> Option<&'static str> {
        let Some(now) = self.clients.get(id) else { return Some("is missing") };
        let is_approved = |certificate: &KeyCertificate| self.has_approval_for(earlier, certificate);
        now.contradiction(was, earlier.rules(), &is_approved)
            .or_else(|| self.disposition_contradiction(earlier, now, was))
    }

    /// Whether a key may have been an admin's at some time since the `earlier` ledger. If a keyset lies between the
    /// two, its admins are unknown, so any key may have been.
    pub(super) fn may_have_been_admin(&self, earlier: &Self, key: &PublicKey) -> bool {
        let keyset_number = |ledger: &Self| ledger.keyset().map_or(0, |(number, _)| number);
        self.is_admin(key) || earlier.is_admin(key) || keyset_number(self) > keyset_number(earlier) + 1
    }
}

/// Decides whether a recovery token has approved a key certificate.
type IsApproved<'a> = &'a dyn Fn(&KeyCertificate) -> bool;

impl ClientState {
    /// The reason, if any, why this client's enrollment, snapshots or keys cannot have come from its earlier state
    /// `earlier_state`. `rules` are those of that state.
    fn contradiction(
        &self,
        earlier_state: &Self,
        rules: ReplayRules,
        is_approved: IsApproved<'_>,
    ) -> Option<&'static str> {
        let now = &self.enrollment;
        let then = &earlier_state.enrollment;
        let fixed_fields = |enrollment: &Enrollment| {
            (
                enrollment.client,
                enrollment.name.clone(),
                enrollment.token,
                enrollment.domain,
                enrollment.tags.clone(),
                enrollment.former.map(|former| former.client),
            )
        };
        // Clock corrections only move timestamps back.
        if fixed_fields(now) != fixed_fields(then) || now.at > then.at {
            Some("has a different enrollment")
        } else if !self.keeps_snapshots_of(earlier_state) {
            Some("has different snapshots")
        } else if !self.are_floors_explained(earlier_state) {
            Some("has a floor that no dropped records explain")
        } else if !self.keeps_key_history_of(earlier_state) {
            Some("has different key rings")
        } else if rules.checks_key_certificates && !self.are_new_keys_certified(earlier_state, is_approved) {
            Some("has keys that neither its recovery kit nor a recovery token has signed")
        } else {
            None
        }
    }

    /// Whether every snapshot of `was` is unchanged, or lies below the floor of dropped records.
    fn keeps_snapshots_of(&self, was: &Self) -> bool {
        let is_kept_or_dropped = |then: &SnapshotRecord| {
            let Some(chain) = self.chains.get(&then.repository) else { return false };
            match chain.snapshots.get(&then.commit.sequence) {
                Some(now) => now == then || is_later_state(now, then),
                // `disposition_contradiction` checks that it can have been purged.
                None => chain.floor.is_some_and(|floor| floor.covers(then.commit.lease)),
            }
        };
        was.chains.values().flat_map(|chain| chain.snapshots.values()).all(is_kept_or_dropped)
    }

    fn are_floors_explained(&self, was: &Self) -> bool {
        let earlier = |repository| was.chains.get(repository).and_then(|chain| chain.floor);
        self.chains.iter().all(|(repository, chain)| chain.has_floor_after(earlier(repository)))
    }

    /// Whether the key history and the approvals of `was` are unchanged. Escrow boxes may be added and evicted.
    fn keeps_key_history_of(&self, was: &Self) -> bool {
        let has_approvals =
            was.recovery_approvals.iter().all(|(number, terms)| self.recovery_approvals.get(number) == Some(terms));
        let has_tenure = |then: &Tenure| self.key_history.iter().any(|now| is_same_tenure(now, then));
        has_approvals && was.key_history.iter().all(has_tenure)
    }

    /// Whether every key replacement since `was` is certified by the recovery kit that was current before it, or
    /// approved by an admin.
    fn are_new_keys_certified(&self, was: &Self, is_approved: IsApproved<'_>) -> bool {
        let Enrollment { client, certificate_number: mut number, mut keys, mut kit, .. } = was.enrollment;
        let mut certified_keys: Vec<PublicKey> = was.commit_keys().collect();
        for tenure in self.key_history.iter().filter(|tenure| tenure.number > was.enrollment.certificate_number) {
            let Some(ring) = &tenure.ring else { return false };
            let Ok(certificate) = KeyCertificate::verify(&ring.key_certificate) else { return false };
            let is_next = certificate.client == client
                && certificate.number == number + 1
                && certificate.commit == tenure.keys.commit;
            if !is_next || !(certificate.follows(&kit) || is_approved(&certificate)) {
                return false;
            }

            number = certificate.number;
            keys = tenure.keys;
            kit = certificate.kit;
            certified_keys.push(keys.commit);
        }
        let now = &self.enrollment;
        (now.certificate_number, now.keys, now.kit) == (number, keys, kit)
            && self.commit_keys().all(|key| certified_keys.contains(&key))
    }
}
