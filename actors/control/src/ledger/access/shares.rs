//! Shares in the ledger: the guest keys that may read a client's shared data.
//!
//! Invariant: a client's offers are committed in the order in which it made them, so an ended share stays ended.

use std::{collections::BTreeMap, sync::Arc};

use protocol::{
    crypto::sign::{self, Signed},
    failure::Failure,
    ids::{ClientId, PublicKey},
    limits,
    replicated::{Offer, Share, audit::AccessChange},
    time::UnixMillis,
    wire,
};
use serde::{Deserialize, Serialize};

use crate::ledger::{Ledger, decode_failure};

/// The shares of one client.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct ClientShares {
    /// The number of committed offers.
    offer_count: u64,
    by_guest: BTreeMap<PublicKey, Share>,
}

impl ClientShares {
    /// The guests whose shares have not expired.
    pub fn active_guests(&self, now: UnixMillis) -> impl Iterator<Item = &PublicKey> {
        self.by_guest.iter().filter(move |(_, share)| share.expires > now).map(|(guest, _)| guest)
    }
}

/// The audit entry for an offer. A share that only moves on to a later snapshot gets none.
fn access_change(guest: &PublicKey, before: Option<&Share>, after: Option<&Share>) -> Option<AccessChange> {
    let id = *guest.0.first_chunk()?;
    let Some(share) = after else { return Some(AccessChange::ShareEnded(id)) };
    let is_renewal = before.is_some_and(|before| share.expires <= before.expires);
    (!is_renewal).then_some(AccessChange::Shared(id, share.expires))
}

impl Ledger {
    /// Applies a client's signed offer, which begins or renews a guest's share, or ends it if the offer has none. An
    /// offer that would change nothing succeeds whatever its number, so that it can be retried.
    pub(in crate::ledger) fn update_share(&mut self, signed: &Signed) -> Result<(), Failure> {
        const WHAT: &str = "offer";
        let Offer { client, number, guest, share, more } =
            signed.verify_and_decode(WHAT, sign::OFFER).map_err(decode_failure)?;
        more.check_critical(WHAT, &[]).map_err(decode_failure)?;
        let is_ended_by_admin =
            share.is_none() && self.rules().audits_access && self.admin_name(&signed.author).is_some();
        if !is_ended_by_admin {
            self.check_signed_by_client(&client, signed)?;
        }

        if share.as_ref().is_some_and(|share| share.sealed.0.len() > limits::SHARE_BYTES_MAX) {
            return Err(Failure::invalid(
                "the description of this share is too large: share the parent directory instead",
            ));
        }
        if self.clients_by_guest_key.get(&guest) != Some(&client) && self.is_key_in_use(&guest) {
            return Err(Failure::denied("a share needs a key of its own"));
        }

        let now = self.cluster_time();
        let mut shares = self.enrolled_client_mut(&client)?.shares.clone();
        if shares.by_guest.get(&guest) == share.as_ref() {
            return Ok(());
        }
        // An admin's offer takes the next number too, so that a renewal that is under way cannot revive the share.
        let offers = shares.offer_count + 1;
        if number != offers && !is_ended_by_admin {
            return Err(Failure::superseded(
                "this client's shares were changed in the meantime: run the command again",
            ));
        }

        let change = access_change(&guest, shares.by_guest.get(&guest), share.as_ref());
        shares.by_guest.retain(|other, share| *other != guest && share.expires > now);
        if let Some(share) = share {
            shares.by_guest.insert(guest, share);
        }
        if shares.by_guest.len() > limits::SHARES_MAX {
            return Err(Failure::denied(format!(
                "this client has {} shares, which is the limit: end one with `nuthatch share end`",
                limits::SHARES_MAX
            )));
        }

        if self.rules().has_retention {
            let shared = &mut self.enrolled_client_mut(&client)?.expiry_guards.shared_snapshots;
            shared.remove(&guest);
            if let Ok(Some(snapshot)) = more.read(WHAT, Offer::SNAPSHOT) {
                shared.insert(guest, snapshot);
            }
            shared.retain(|guest, _| shares.by_guest.contains_key(guest));
        }
        self.set_shares(&client, ClientShares { offer_count: offers, ..shares });
        if let Some(change) = change {
            self.record_access_change(client, change, signed);
        }
        Ok(())
    }

    /// Ends all shares of a client.
    pub(super) fn end_shares(&mut self, client: &ClientId) {
        let offers = self.clients.get(client).map_or(0, |client_state| client_state.shares.offer_count);
        self.set_shares(client, ClientShares { offer_count: offers, by_guest: BTreeMap::new() });
    }

    /// Replaces a client's shares, and updates the index of guests. Returns `None` if the client is not enrolled.
    pub(in crate::ledger) fn set_shares(&mut self, client: &ClientId, shares: ClientShares) -> Option<()> {
        let client_state = self.clients.get_mut(client).map(Arc::make_mut)?;
        for guest in client_state.shares.by_guest.keys() {
            self.clients_by_guest_key.remove(guest);
        }
        self.clients_by_guest_key.extend(shares.by_guest.keys().map(|guest| (*guest, *client)));
        client_state.shares = shares;
        Some(())
    }

    /// The owner and the share for a guest key. The share may have expired.
    pub fn share_of_guest(&self, guest: &PublicKey) -> Option<(ClientId, &Share)> {
        let owner = self.clients_by_guest_key.get(guest)?;
        Some((*owner, self.clients.get(owner)?.shares.by_guest.get(guest)?))
    }

    /// The guest key and the expiry of each share of a client that is open at `now`.
    pub fn open_shares(&self, owner: &ClientId, now: UnixMillis) -> Vec<(PublicKey, UnixMillis)> {
        let shares = self.clients.get(owner).into_iter().flat_map(|client_state| &client_state.shares.by_guest);
        shares.filter(|(_, share)| share.expires > now).map(|(guest, share)| (*guest, share.expires)).collect()
    }

    /// The shares of a client.
    pub fn shares(&self, owner: &ClientId) -> wire::Shares {
        let ClientShares { offer_count: offers, by_guest } =
            self.clients.get(owner).map(|client_state| client_state.shares.clone()).unwrap_or_default();
        wire::Shares { owner: *owner, offers, shares: by_guest.into_values().collect() }
    }
}
