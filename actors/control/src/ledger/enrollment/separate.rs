//! Separation of cloned machines into distinct clients.
//!
//! Invariant: separation grants no new rights. The machine stays in its domain, and can read the snapshots that the old
//! client made before the separation. The old client and all its snapshots remain with the other clones.

use std::sync::Arc;

use protocol::{
    codec,
    crypto::sign::{self, Signed},
    failure::Failure,
    ids::{ClientId, MarkerId, RepositoryId},
    limits,
    names::ObjectName,
    replicated::{
        ClientKeys, Clones, Enrollment, Former, Machine, Presence, Separation, SnapshotRecord, View, audit::Act,
    },
};

use super::redeem::check_client_name;
use crate::ledger::{ClientState, Ledger, LogPosition, decode_failure};

impl Ledger {
    /// Records that a machine acts as this client, and returns its clones.
    pub(in crate::ledger) fn record_presence(
        &mut self,
        client: &ClientId,
        presence: &Presence,
    ) -> Result<Clones, Failure> {
        check_client_name(&presence.host)?;
        let now = self.cluster_time();
        let client = self.clients.get_mut(client).map(Arc::make_mut).ok_or_else(|| not_enrolled(client))?;
        Ok(client.clone_tracker.record_presence(presence, now))
    }

    /// The machines that act as this client if it has clones, and otherwise none.
    pub fn active_clones(&self, client: &ClientId) -> Vec<Machine> {
        let now = self.cluster_time();
        self.clients
            .get(client)
            .into_iter()
            .flat_map(|client| client.clone_tracker.active_clones(now))
            .cloned()
            .collect()
    }

    /// The machine that last worked as a client.
    pub fn last_machine(&self, client: &ClientId) -> Option<&Machine> {
        self.clients.get(client)?.clone_tracker.last_machine()
    }

    /// The clients that separated from this one, directly or indirectly.
    pub fn separated_clients(&self, client: &ClientId) -> impl Iterator<Item = &Enrollment> {
        let has_separated =
            |other: &&Enrollment| self.former_identities(&other.client).any(|former| former.client == *client);
        self.enrollments().filter(|other| other.former.is_some()).filter(has_separated)
    }

    /// The clients that have active clones.
    pub fn cloned_clients(&self) -> impl Iterator<Item = &ClientId> {
        let now = self.cluster_time();
        self.clients
            .iter()
            .filter(move |(_, client)| client.clone_tracker.active_clones(now).next().is_some())
            .map(|(id, _)| id)
    }

    /// Makes a machine a client of its own.
    pub(in crate::ledger) fn separate_clone(
        &mut self,
        log_position: LogPosition,
        client: &ClientId,
        signed: &Signed,
    ) -> Result<Enrollment, Failure> {
        const WHAT: &str = "separation";
        signed.verify(WHAT, sign::SEPARATION).map_err(decode_failure)?;
        let separation: Separation = codec::decode(WHAT, &signed.body).map_err(decode_failure)?;
        separation.more.check_critical(WHAT, &[]).map_err(decode_failure)?;
        let Separation { cluster, client: from, marker, keys, key_certificate, name, warrant, .. } = separation;

        if (cluster, from, signed.author) != (self.cluster, *client, keys.tls) {
            return Err(Failure::denied(
                "the separation request is for another client, or is not signed with its new key",
            ));
        }
        let old = &self.enrollment(client).ok_or_else(|| not_enrolled(client))?.keys;
        sign::verify(WHAT, sign::WARRANT, &old.commit, &keys.tls.0, &warrant).map_err(decode_failure)?;
        check_client_name(&name)?;

        let id = ClientId::of_key(&keys.tls);
        if self.enrollment(&id).is_some() {
            return self.repeat_separation(log_position, &from, (&id, keys), marker);
        }
        if self.is_key_in_use(&keys.tls) {
            return Err(Failure::denied("this key is already in use: a client needs its own"));
        }

        let kit = self.check_first_certificate(&key_certificate, &id, &keys)?;
        let original = self.original_client(&from);
        let separated = self
            .enrollments()
            .filter(|enrollment| enrollment.former.is_some() && self.original_client(&enrollment.client) == original)
            .count();
        let until = self.lease_id_at(log_position)?;
        let old = self.clients.get_mut(&from).map(Arc::make_mut).ok_or_else(|| not_enrolled(client))?;
        if separated >= limits::SEPARATED_MAX {
            return Err(Failure::denied(format!(
                "{separated} machines have already separated from client {}, which is the limit: ask an admin for a \
                 token",
                from.short()
            )));
        }

        if let Some(marker) = &marker {
            old.clone_tracker.forget_machine(marker);
        }
        let former = Some(Former { client: from, until });
        let enrollment = Enrollment {
            client: id,
            keys,
            kit,
            certificate_number: 1,
            name,
            at: self.cluster_clock.cluster_time(),
            former,
            ..old.enrollment.clone()
        };
        // The machine already has the domain's secrets, so it counts as welcomed.
        self.clients.insert(id, Arc::new(ClientState::new(enrollment.clone(), true)));
        self.record_act(Act::Separated { from, client: id, name: enrollment.name.clone() });
        Ok(enrollment)
    }

    /// Answers a repeated separation whose first reply was lost. The machine may have continued as the old client, so
    /// its read access is extended unless it has already begun a backup as the new one.
    fn repeat_separation(
        &mut self,
        log_position: LogPosition,
        from: &ClientId,
        (id, keys): (&ClientId, ClientKeys),
        marker: Option<MarkerId>,
    ) -> Result<Enrollment, Failure> {
        probe::sometimes("a machine separates again, with the same keys");
        let has_begun = !self.history(id).is_empty() || self.open_leases_of(id).next().is_some();
        let until = self.lease_id_at(log_position)?;
        let new = self.clients.get_mut(id).map(Arc::make_mut).ok_or_else(|| not_enrolled(id))?;
        let has_same_keys = new.enrollment.keys == keys;
        let former = new.enrollment.former.as_mut().filter(|former| former.client == *from && has_same_keys);
        let Some(former) = former else {
            return Err(Failure::denied("these keys belong to another client: separate with new ones"));
        };

        if !has_begun {
            former.until = until;
        }
        let enrollment = new.enrollment.clone();
        if let Some(old) = self.clients.get_mut(from).map(Arc::make_mut)
            && let Some(marker) = &marker
        {
            old.clone_tracker.forget_machine(marker);
        }
        Ok(enrollment)
    }

    /// The original client at the start of a chain of separations.
    pub fn original_client(&self, client: &ClientId) -> ClientId {
        self.former_identities(client).last().map_or(*client, |former| former.client)
    }

    /// The snapshots that a client may read: its own, and those that its former identities began before the separation.
    /// They are listed oldest first, including forgotten ones.
    pub fn readable_snapshots(&self, client: &ClientId) -> Vec<&SnapshotRecord> {
        let mut snapshots = self.history(client);
        for former in self.former_identities(client) {
            let earlier =
                self.history(&former.client).into_iter().filter(|snapshot| snapshot.commit.lease < former.until);
            snapshots.splice(0..0, earlier);
        }
        snapshots
    }

    /// The view for reads. It adds the private segments of the client's former identities to the current view and, as a
    /// last resort, the segments that an open prune batch has replaced.
    pub fn read_view(&self, client: &ClientId, repository: &RepositoryId) -> Option<View> {
        let mut view = self.current_view(client, repository)?;
        let formers: Vec<ClientId> = self.former_identities(client).map(|former| former.client).collect();
        let domain = self.enrollment(client)?.domain;
        let Some(dedup) = self.dedup_state(repository, &domain) else { return Some(view) };
        for (name, segment) in dedup.published() {
            if segment.scope.is_some_and(|scope| formers.contains(&scope)) {
                view.shared.push(segment.view_entry(*name));
            }
        }

        let may_read = |scope: ClientId| scope == *client || formers.contains(&scope);
        let replaced =
            dedup.pruning.replaced_segments().iter().filter(|(_, segment)| segment.scope.is_none_or(may_read));
        let replaced = replaced.map(|(name, segment)| segment.view_entry(*name));
        // A reader searches the last segments first, so the last resort goes to the front.
        view.shared.splice(0..0, replaced);
        Some(view)
    }

    /// Whether `client` separated from `owner` after the object's lease was granted.
    pub fn inherits_object(&self, client: &ClientId, owner: &ClientId, object: &ObjectName) -> bool {
        self.former_identities(client).any(|former| former.client == *owner && object.lease < former.until)
    }

    /// A client's former identities, latest first, each with the lease at which its read access ends.
    fn former_identities(&self, client: &ClientId) -> impl Iterator<Item = Former> {
        let former = |client: &ClientId| self.enrollment(client)?.former;
        let formers = std::iter::successors(former(client), move |last| {
            former(&last.client).map(|earlier| Former { until: earlier.until.min(last.until), ..earlier })
        });
        // A forged ledger could contain a cycle.
        formers.take(limits::SEPARATED_MAX)
    }
}

fn not_enrolled(client: &ClientId) -> Failure {
    Failure::denied(format!("client {} is not enrolled: enroll it first", client.short()))
}
