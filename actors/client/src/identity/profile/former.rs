//! The former identities of a machine that has separated, as its key ring carries them.
//!
//! The machine that separated has their whole keys in its profile. Its replacement has only the keys that read, in the
//! key ring of the succession that gave it its own keys.

use protocol::{
    crypto::sign,
    format::kit::{FormerIdentity, KeyCertificate},
    replicated::Succession,
};

use super::ClientProfile;

impl ClientProfile {
    /// The read-only keys of all former identities that this machine knows, the latest first.
    pub fn former_identities(&self) -> Vec<FormerIdentity> {
        let Some(last) = self.enrollment.as_ref().and_then(|enrollment| enrollment.former) else { return Vec::new() };
        let own = self.former_keys.iter().rev().filter_map(|keys| {
            let author = keys.author();
            let commit_keys = KeyCertificate::verify(&author.key_certificate).ok()?.commit_keys();
            // Only the lease of the last separation is known. It is later than those of the others.
            Some(FormerIdentity { client: keys.client(), until: last.until, commit_keys, own: author.own_secrets })
        });
        own.chain(self.inherited_identities()).collect()
    }

    /// The former identities of the machines that this one has replaced.
    pub(crate) fn inherited_identities(&self) -> Vec<FormerIdentity> {
        // A machine may have been recovered and then have separated again, so the oldest keys count too.
        let rings = self.all_keys().rev().filter_map(|keys| {
            let succession: Succession = keys.succession()?.verify_and_decode("succession", sign::SUCCESSION).ok()?;
            succession.ring.decrypt(&keys.author().ring_key).ok()
        });
        let mut inherited: Vec<FormerIdentity> = Vec::new();
        for former in rings.flat_map(|(_, ring)| ring.former_identities()) {
            let is_known = self.all_keys().any(|keys| keys.client() == former.client)
                || inherited.iter().any(|known| known.client == former.client);
            if !is_known {
                inherited.push(former);
            }
        }
        inherited
    }
}
