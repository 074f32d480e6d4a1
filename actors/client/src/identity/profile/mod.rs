//! A client's persistent profile: its keys, its trust anchors and its domain's secrets.
//!
//! Invariant: keys are saved before they are used, and a repeated redemption uses the same keys. They are replaced only
//! if they have encrypted nothing (another token is tried before enrollment succeeds), or by keys that decrypt all that
//! they did. A machine that becomes a separate client keeps its old keys to read its old snapshots.

mod former;
mod keys;
mod previous;

use std::collections::BTreeMap;

use actors_net::{identity::NodeIdentity, link::TrustAnchors, small_file};
use control::{advice::Cure, escrow::EscrowConsent};
use env::{Disk, Env, Rng, disk::DiskLockGuard};
use protocol::{
    crypto::sign::{Signed, Signer},
    failure::Failure,
    ids::{ClientId, TokenId},
    record::{Subject, Version},
    replicated::{ClientKeys, Enrollment},
    token::Welcome,
};
use repo::AuthorKeys;
use serde::{Deserialize, Serialize};

pub use self::keys::MachineKeys;
use crate::state;

/// A client's own state.
#[derive(Clone, Serialize, Deserialize)]
pub struct ClientProfile {
    keys: MachineKeys,
    /// The token by which the client has joined.
    token: TokenId,
    trust: TrustAnchors,
    /// The highest version seen of each configuration record, to prevent rollbacks.
    version_floors: BTreeMap<Subject, Version>,
    /// Set once the enrollment is committed.
    pub enrollment: Option<Enrollment>,
    /// Set once the token's welcome has been decrypted.
    pub welcome: Option<Welcome>,
    /// The pending keys of an unfinished separation or succession.
    pending_keys: Option<MachineKeys>,
    /// The keys of this machine's former client identities, oldest first.
    former_keys: Vec<MachineKeys>,
    /// The local user's consent to escrow.
    pub consent: EscrowConsent,
}

impl ClientProfile {
    /// Reads the profile of a client that has begun to enroll; None if there is none.
    pub fn load(disk: &dyn Disk) -> Result<Option<Self>, Failure> {
        small_file::read_either_format::<Self, previous::ProfileV2>(disk, state::KEYS.name)
    }

    /// The profile of a client that is enrolled; says what to do if there is none.
    pub fn load_enrolled(disk: &dyn Disk) -> Result<(Self, Enrollment, Welcome), Failure> {
        let missing = || {
            Failure::invalid(format!(
                "this machine is not enrolled (nothing in {}): get a token from an admin and run {}",
                disk.location(),
                Cure::Enroll
            ))
        };
        let profile = match Self::load(disk)? {
            Some(profile) => profile,
            None => return Err(Self::check_never_used(disk).err().unwrap_or_else(missing)),
        };
        match (profile.enrollment.clone(), profile.welcome.clone()) {
            (Some(enrollment), Some(welcome)) => Ok((profile, enrollment, welcome)),
            _ if profile.keys.succession().is_some() => Err(Failure::invalid(format!(
                "the recovery of a client on this machine was not finished: run {} again",
                Cure::Recover
            ))),
            _ => Err(Failure::invalid(format!(
                "the enrollment of this machine was not finished: run {} again with the same token, or with a new one \
                 if that is refused",
                Cure::Enroll
            ))),
        }
    }

    /// Fails if a client has used this directory. Called when there is no profile, to detect lost keys.
    pub fn check_never_used(disk: &dyn Disk) -> Result<(), Failure> {
        if !disk.exists(state::PRESENCE.name).map_err(|error| small_file::disk_failure("read", disk, &error))? {
            return Ok(());
        }
        let file = state::KEYS.name;
        let directory = disk.location();
        Err(Failure::invalid(format!(
            "the file {file} in {directory}, which holds the client's keys, is missing: restore it from a copy. If you \
             have no copy, run {} with the client's recovery kit; nothing else can decrypt its backups. To enroll as a \
             new client, use another data directory",
            Cure::Recover
        )))
    }

    /// Whether the keys in this directory are a disposable copy of a file that is kept elsewhere.
    pub(crate) fn is_borrowed(disk: &dyn Disk) -> bool {
        disk.exists(state::BORROWED_KEYS.name).unwrap_or(false)
    }

    /// Refuses a change that would be lost with this directory, and with it perhaps the only copy of new keys.
    fn check_not_borrowed(disk: &dyn Disk) -> Result<(), Failure> {
        if !Self::is_borrowed(disk) {
            return Ok(());
        }
        Err(Failure::invalid(format!(
            "the keys in {} are a copy of NUTHATCH_KEYS_FILE, so this change would not last: make it in the data \
             directory that the file came from, and then replace the file",
            disk.location()
        )))
    }

    /// Creates an unsaved profile with new keys.
    pub fn create(rng: &dyn Rng, token: TokenId, trust: &TrustAnchors) -> Self {
        Self::with_keys(MachineKeys::new(rng, trust.root), token, trust.clone())
    }

    /// Creates an unenrolled profile with these keys.
    pub(crate) fn with_keys(keys: MachineKeys, token: TokenId, trust: TrustAnchors) -> Self {
        Self {
            keys,
            token,
            trust,
            version_floors: BTreeMap::new(),
            enrollment: None,
            welcome: None,
            pending_keys: None,
            former_keys: Vec::new(),
            consent: EscrowConsent::default(),
        }
    }

    /// Writes the profile to disk.
    pub fn save(&self, disk: &dyn Disk) -> Result<(), Failure> {
        small_file::write_new_format(disk, state::KEYS.name, self)
    }

    /// Reads, modifies and writes an enrolled client's profile under its lock.
    pub async fn change<T>(env: &Env, change: impl FnOnce(&mut Self) -> Result<T, Failure>) -> Result<T, Failure> {
        Self::check_not_borrowed(&*env.disk)?;
        let _guard = Self::lock_soon(env).await?;
        let (mut profile, ..) = Self::load_enrolled(&*env.disk)?;
        let changed = change(&mut profile)?;
        profile.save(&*env.disk).map(|()| changed)
    }

    /// Merges trust anchors, version floors and domain secrets into the profile on disk, whose keys and consent stay.
    /// Does nothing if another process holds the lock or has replaced the keys.
    pub fn merge_and_save(&mut self, disk: &dyn Disk) -> Result<(), Failure> {
        let Ok(_guard) = Self::lock(disk) else { return Ok(()) };
        if let Some(mut on_disk) = Self::load(disk)? {
            if !on_disk.keys.is_same(&self.keys) {
                return Ok(());
            }
            on_disk.update_trust(self.trust());
            for (subject, version) in &self.version_floors {
                let floor = on_disk.version_floors.entry(*subject).or_default();
                *floor = *version.max(floor);
            }
            if let Some(welcome) = &mut on_disk.welcome
                && let Some(in_memory) = &self.welcome
            {
                welcome.add_missing(in_memory);
            }
            *self = on_disk;
        }
        self.save(disk)
    }

    /// Whether the keys on disk have been replaced since this profile was read.
    pub fn are_keys_replaced(&self, disk: &dyn Disk) -> bool {
        matches!(Self::load(disk), Ok(Some(other)) if !other.keys.is_same(&self.keys))
    }

    /// The pending keys of an unfinished separation or succession.
    pub fn pending_keys(&self) -> Option<&MachineKeys> {
        self.pending_keys.as_ref()
    }

    /// Sets or clears the pending keys, and saves the profile.
    pub fn save_pending_keys(&mut self, next: Option<MachineKeys>, disk: &dyn Disk) -> Result<(), Failure> {
        Self::check_not_borrowed(disk)?;
        self.pending_keys = next;
        self.save(disk)
    }

    /// Makes the pending keys current, and saves the profile.
    pub fn activate_pending_keys(&mut self, enrollment: Enrollment, disk: &dyn Disk) -> Result<(), Failure> {
        let next = self
            .pending_keys
            .take()
            .filter(|next| (next.client(), next.public()) == (enrollment.client, enrollment.keys));
        let next = next.ok_or_else(|| Failure::corrupt("the orchestrator returned another client's enrollment"))?;
        let old_keys = std::mem::replace(&mut self.keys, next);
        // The new keys of the same client decrypt all that the old ones did. Those of a separate client do not.
        if old_keys.client() != enrollment.client {
            self.former_keys.push(old_keys);
        }
        // Keep the known tags: an orchestrator must not be able to change them.
        let tags = self.enrollment.take().map_or_else(|| enrollment.tags.clone(), |enrolled| enrolled.tags);
        self.enrollment = Some(Enrollment { tags, ..enrollment });
        self.save(disk)
    }

    /// Locks the profile against other processes, without waiting.
    pub fn lock(disk: &dyn Disk) -> Result<Box<dyn DiskLockGuard>, Failure> {
        state::PROFILE_LOCK.take(disk)
    }

    /// Locks the profile against other processes, and waits briefly for the current holder.
    pub async fn lock_soon(env: &Env) -> Result<Box<dyn DiskLockGuard>, Failure> {
        state::PROFILE_LOCK.take_soon(env).await
    }

    /// The token for which the keys were made.
    pub fn token(&self) -> &TokenId {
        &self.token
    }

    /// The client's trust anchors.
    pub fn trust(&self) -> TrustAnchors {
        self.trust.clone()
    }

    /// Adopts a link's trust anchors, unless a newer keyset is known. Returns whether they changed.
    pub fn update_trust(&mut self, trust: TrustAnchors) -> bool {
        self.trust.merge_if_newer(trust)
    }

    /// Refuses versions of records that are older than one seen before.
    pub fn check_floors(&self, versions: &[(Subject, Version)]) -> Result<(), Failure> {
        let floor = |subject| self.version_floors.get(subject).copied().unwrap_or_default();
        match versions.iter().find(|(subject, version)| *version < floor(subject)) {
            None => Ok(()),
            Some((subject, version)) => Err(Failure::denied(format!(
                "the orchestrator sent version {version} of {subject:?}, but version {} is already known: it was \
                 rolled back, or is lagging or compromised. An admin finds the next step with `nuthatch status`, or on \
                 the page \"Rebuild reference\" of the manual",
                floor(subject)
            ))),
        }
    }

    /// Checks the versions as `check_floors` does, and records them. Returns whether a floor was raised.
    pub fn raise_floors(&mut self, versions: &[(Subject, Version)]) -> Result<bool, Failure> {
        self.check_floors(versions)?;
        let mut is_raised = false;
        for (subject, version) in versions {
            let floor = self.version_floors.entry(*subject).or_default();
            is_raised |= version > floor;
            *floor = *version;
        }
        Ok(is_raised)
    }

    /// The highest version seen of each configuration record.
    pub fn version_floors(&self) -> &BTreeMap<Subject, Version> {
        &self.version_floors
    }

    /// The client's TLS and decryption keys.
    pub fn identity(&self) -> NodeIdentity {
        self.keys.identity()
    }

    /// The public keys.
    pub fn public_keys(&self) -> ClientKeys {
        self.keys.public()
    }

    /// The key certificate in which the recovery kit signs the commit key.
    pub fn key_certificate(&self) -> Signed {
        self.keys.author().key_certificate
    }

    /// The client's id.
    pub fn client(&self) -> ClientId {
        self.keys.client()
    }

    /// The key that signs commits and index segments.
    pub fn commit_signer(&self) -> Signer {
        self.keys.author().signer
    }

    /// The keys of the current client identity.
    pub fn current_keys(&self) -> &MachineKeys {
        &self.keys
    }

    /// The keys of all of this machine's identities, the current one last.
    pub fn all_keys(&self) -> impl DoubleEndedIterator<Item = &MachineKeys> {
        self.former_keys.iter().chain([&self.keys])
    }

    pub(crate) fn all_keys_mut(&mut self) -> impl Iterator<Item = &mut MachineKeys> {
        self.former_keys.iter_mut().chain([&mut self.keys])
    }

    /// The snapshot keys of `client`, if it is this machine's current identity or a former one.
    pub fn author(&self, client: &ClientId) -> Option<AuthorKeys> {
        self.all_keys().find(|keys| keys.client() == *client).map(MachineKeys::author)
    }
}
