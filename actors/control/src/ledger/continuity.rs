//! Whether a ledger can have come of an earlier one.
//!
//! A voter that lags is handed an image in place of the entries that it has missed, and so checks none of them. A leader
//! that was taken over could hide a client in that way, or the want of its backups.
//!
//! Invariant: no sequence of entries makes a ledger contradict what it was.

use protocol::{decided::Enrollment, format::kit::Authority, ids::PublicKey};

use super::{Client, Ledger};

impl Ledger {
    /// What this has otherwise than any entries could have made of the `earlier` one, in words.
    pub fn contradictions(&self, earlier: &Self) -> Vec<String> {
        // An import may begin anew.
        if earlier.is_importing() || earlier.clients.is_empty() {
            return Vec::new();
        }
        let whole = [
            (self.level() < earlier.level(), "the level of the log has fallen"),
            (self.incarnation != earlier.incarnation || self.is_importing(), "it has begun again"),
        ];
        let whole = whole.into_iter().filter(|(is_so, _)| *is_so).map(|(_, what)| what.to_owned());
        let of_clients = earlier.clients.iter().filter_map(|(id, was)| {
            let what = self.clients.get(id).map_or(Some("is gone"), |now| now.contradiction(was))?;
            Some(format!("the client {:?} {what}", was.enrollment.name))
        });
        whole.chain(of_clients).collect()
    }
}

impl Client {
    fn contradiction(&self, was: &Self) -> Option<&'static str> {
        let (now, then) = (&self.enrollment, &was.enrollment);
        let terms = |it: &Enrollment| (it.client, it.name.clone(), it.token, it.domain, it.tags.clone());
        // Dates are set back if clocks were ahead, and never forward.
        if terms(now) != terms(then) || now.at > then.at {
            Some("has joined otherwise")
        } else if !self.has_snapshots_of(was) {
            Some("has other snapshots")
        } else if !self.has_keys_after(was) {
            Some("has keys that its recovery kit has not signed")
        } else {
            None
        }
    }

    fn has_snapshots_of(&self, was: &Self) -> bool {
        was.chains.iter().all(|(repository, chain)| {
            let mut now = self.chains.get(repository).into_iter().flat_map(|chain| chain.snapshots.values());
            chain
                .snapshots
                .values()
                .all(|then| now.next().is_some_and(|now| now.commit == then.commit && now.at <= then.at))
        })
    }

    /// Whether each kit has signed the keys that came after its own, from those that it had.
    fn has_keys_after(&self, was: &Self) -> bool {
        let (mut kit, mut signed): (_, Vec<PublicKey>) = (was.enrollment.kit, was.commit_keys().collect());
        for tenure in self.tenures.iter().filter(|tenure| tenure.number > was.enrollment.authority) {
            let authority = tenure.ring.as_ref().and_then(|ring| Authority::open(&ring.authority).ok());
            let is_next = |it: &Authority| it.client == was.enrollment.client && it.follows(&kit);
            let Some(authority) = authority.filter(is_next) else { return false };
            signed.push(authority.commit);
            kit = authority.kit;
        }
        self.enrollment.kit == kit && self.commit_keys().all(|key| signed.contains(&key))
    }
}
