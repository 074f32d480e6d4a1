//! Continuity check: verifies that a ledger can be a successor of an earlier one.
//!
//! A lagging voter receives a Raft snapshot instead of the entries that it missed, so it validates none of them. A
//! compromised leader could use that to hide a client, or the fact that its backups are late.
//!
//! Invariant: no sequence of log entries produces a contradiction. A command that removes a snapshot or a client must
//! therefore leave its signed authorization in the ledger, and this module must check it.

use protocol::{
    format::kit::KeyCertificate,
    ids::{Hash, PublicKey},
    replicated::{Enrollment, Findings, SnapshotRecord, Tenure, cluster_version},
};

use super::{Client, Ledger};

/// Whether a record differs from its earlier state only by a corrected time, and by the findings of its measurement.
fn is_later_state(now: &SnapshotRecord, then: &SnapshotRecord) -> bool {
    let mut expected = SnapshotRecord { at: now.at.min(then.at), ..then.clone() };
    if then.findings() == Findings::default() && now.findings() != Findings::default() {
        expected.set_findings(&now.findings());
    }
    *now == expected
}

impl Ledger {
    /// Describes the differences from `earlier` that no log entries could have caused.
    pub fn contradictions(&self, earlier: &Self) -> Vec<String> {
        // A rebuild that is still importing may start over.
        if earlier.is_importing() || earlier.clients.is_empty() {
            return Vec::new();
        }
        let whole = [
            (self.cluster_version() < earlier.cluster_version(), "the cluster version has decreased"),
            (self.incarnation != earlier.incarnation || self.is_importing(), "the ledger has restarted as if rebuilt"),
        ];
        let whole = whole.into_iter().filter(|(is_so, _)| *is_so).map(|(_, what)| what.to_owned());
        let of_clients = earlier.clients.iter().filter_map(|(id, was)| {
            let what = self.clients.get(id).map_or(Some("is missing"), |now| {
                now.contradiction(was, earlier.cluster_version(), &|next| self.has_approved(earlier, next))
                    .or_else(|| self.disposition_contradiction(earlier, now, was))
            })?;
            Some(format!("the client {:?} {what}", was.enrollment.name))
        });
        whole.chain(of_clients).collect()
    }
}

/// Decides whether a recovery token has approved a key certificate.
type IsApproved<'a> = &'a dyn Fn(&KeyCertificate) -> bool;

impl Client {
    fn contradiction(&self, was: &Self, level: u8, is_approved: IsApproved<'_>) -> Option<&'static str> {
        let now = &self.enrollment;
        let then = &was.enrollment;
        let terms = |it: &Enrollment| {
            (it.client, it.name.clone(), it.token, it.domain, it.tags.clone(), it.former.map(|former| former.client))
        };
        // Clock corrections only move timestamps back.
        if terms(now) != terms(then) || now.at > then.at {
            Some("has a different enrollment")
        } else if !self.has_snapshots_of(was) {
            Some("has different snapshots")
        } else if !self.has_floors_after(was) {
            Some("has a floor that no dropped records explain")
        } else if !self.has_tenures_of(was) {
            Some("has different key rings")
        } else if level >= cluster_version::FLEET && !self.has_keys_after(was, is_approved) {
            Some("has keys that neither its recovery kit nor a recovery token has signed")
        } else {
            None
        }
    }

    fn has_snapshots_of(&self, was: &Self) -> bool {
        let is_there = |then: &SnapshotRecord| {
            let Some(chain) = self.chains.get(&then.repository) else { return false };
            match chain.snapshots.get(&then.commit.sequence) {
                Some(now) => now == then || is_later_state(now, then),
                // `disposition_contradiction` checks that it can have been purged.
                None => chain.floor.is_some_and(|floor| floor.covers(then.commit.lease)),
            }
        };
        was.chains.values().flat_map(|chain| chain.snapshots.values()).all(is_there)
    }

    fn has_floors_after(&self, was: &Self) -> bool {
        let earlier = |repository| was.chains.get(repository).and_then(|chain| chain.floor);
        self.chains.iter().all(|(repository, chain)| chain.has_floor_after(earlier(repository)))
    }

    /// Ignores the escrow boxes, which may be added and evicted.
    fn has_tenures_of(&self, was: &Self) -> bool {
        let keys = |it: &Tenure| (it.number, it.keys, it.kit);
        let ring =
            |it: &Tenure| it.ring.as_ref().map(|sealed| (sealed.key_certificate.hash(), Hash::of(&sealed.ring.0)));
        let is_same = |now, then| keys(now) == keys(then) && (then.ring.is_none() || ring(now) == ring(then));
        let has_approvals = was.approvals.iter().all(|(number, terms)| self.approvals.get(number) == Some(terms));
        has_approvals && was.tenures.iter().all(|then| self.tenures.iter().any(|now| is_same(now, then)))
    }

    /// Whether every key replacement since `was` is certified by the recovery kit that was current before it, or
    /// approved by an admin.
    fn has_keys_after(&self, was: &Self, is_approved: IsApproved<'_>) -> bool {
        let Enrollment { client, certificate_number: mut number, mut keys, mut kit, .. } = was.enrollment;
        let mut signed: Vec<PublicKey> = was.commit_keys().collect();
        for tenure in self.tenures.iter().filter(|tenure| tenure.number > was.enrollment.certificate_number) {
            let key_certificate =
                tenure.ring.as_ref().and_then(|ring| KeyCertificate::open(&ring.key_certificate).ok());
            let is_next =
                |it: &KeyCertificate| (it.client, it.number, it.commit) == (client, number + 1, tenure.keys.commit);
            let is_certified = |it: &KeyCertificate| it.follows(&kit) || is_approved(it);
            let Some(key_certificate) = key_certificate.filter(|it| is_next(it) && is_certified(it)) else {
                return false;
            };
            number = key_certificate.number;
            keys = tenure.keys;
            kit = key_certificate.kit;
            signed.push(keys.commit);
        }
        let now = &self.enrollment;
        (now.certificate_number, now.keys, now.kit) == (number, keys, kit)
            && self.commit_keys().all(|key| signed.contains(&key))
    }
}
