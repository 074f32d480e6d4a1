//! A client's persistent profile: its keys, its trust anchors and its domain's secrets.
//!
//! Invariant: the keys are on disk before they are shown to anyone, and who redeems a
//! token again does so with the same keys. They are replaced only while nothing has
//! been sealed with them: when another token is tried before any has worked; or by others that open all that they did. A machine that
//! becomes a client of its own keeps the keys that it had, to read what it made with them.

mod keys;
mod previous;

use std::{collections::BTreeMap, time::Duration};

use control::escrow::Consent;
use env::{Disk, Env, Rng, disk::Guard};
use protocol::{
    crypto::sign::{Signed, Signer},
    failure::Failure,
    ids::{ClientId, TokenId},
    record::{Subject, Version},
    replicated::{ClientKeys, Enrollment},
    token::Welcome,
};
use repo::Author;
use serde::{Deserialize, Serialize};

pub use self::keys::MachineKeys;
use super::clone_detection;
use crate::{identity::Identity, net::link::Trust, small_file};

const FILE: &str = "client";
const LOCK: &str = "profile";
const LOCK_TRIES: u32 = 50;
const LOCK_PAUSE: Duration = Duration::from_millis(50);

/// A client's own state.
#[derive(Clone, Serialize, Deserialize)]
pub struct Profile {
    keys: MachineKeys,
    /// The token by which the client has joined.
    token: TokenId,
    trust: Trust,
    /// The highest version seen of each record that the client works by.
    floors: BTreeMap<Subject, Version>,
    /// Set once the log has decided the enrollment.
    pub enrollment: Option<Enrollment>,
    /// Set once the welcome was opened.
    pub welcome: Option<Welcome>,
    /// The keys that this machine is about to have: as a client of its own, or by a succession.
    next: Option<MachineKeys>,
    /// Those of the clients that it was before, oldest first.
    former: Vec<MachineKeys>,
    /// What may go into escrow from here.
    pub consent: Consent,
}

impl Profile {
    /// Reads the profile of a client that has begun to enroll; None if there is none.
    pub fn load(disk: &dyn Disk) -> Result<Option<Self>, Failure> {
        small_file::read_next::<Self, previous::Previous>(disk, FILE)
    }

    /// The profile of a client that is enrolled; says what to do if there is none.
    pub fn enrolled(disk: &dyn Disk) -> Result<(Self, Enrollment, Welcome), Failure> {
        let missing = || {
            Failure::invalid(format!(
                "this machine is not enrolled (nothing in {}): get a token from the operator and run `nuthatch enroll`",
                disk.place()
            ))
        };
        let profile = match Self::load(disk)? {
            Some(profile) => profile,
            None => return Err(Self::check_vacant(disk).err().unwrap_or_else(missing)),
        };
        match (profile.enrollment.clone(), profile.welcome.clone()) {
            (Some(enrollment), Some(welcome)) => Ok((profile, enrollment, welcome)),
            _ if profile.keys.succession().is_some() => Err(Failure::invalid(
                "the recovery of a client on this machine was not finished: run `nuthatch recover` again",
            )),
            _ => Err(Failure::invalid(
                "the enrollment of this machine was not finished: run `nuthatch enroll` again with the same token, or \
                 with a new one if that is refused",
            )),
        }
    }

    /// Fails if a client has worked here whose keys are gone.
    pub fn check_vacant(disk: &dyn Disk) -> Result<(), Failure> {
        if !disk.exists(clone_detection::FILE).map_err(|error| small_file::failure("read", disk, &error))? {
            return Ok(());
        }
        let place = disk.place();
        Err(Failure::invalid(format!(
            "the file {FILE} in {place}, which holds the client's keys, is missing: restore it from a copy. If you \
             have no copy, run `nuthatch recover` with the client's recovery kit; nothing else can decrypt its \
             backups. To enroll as a new client, use another data directory"
        )))
    }

    /// New keys, not on disk yet.
    pub fn create(rng: &dyn Rng, token: TokenId, trust: &Trust) -> Self {
        Self::of(MachineKeys::new(rng, trust.root), token, trust.clone())
    }

    /// That of a machine which has nothing but these keys yet.
    pub(in crate::client) fn of(keys: MachineKeys, token: TokenId, trust: Trust) -> Self {
        let (floors, enrollment, welcome, next, former, consent) = Default::default();
        Self { keys, token, trust, floors, enrollment, welcome, next, former, consent }
    }

    /// Writes the profile to disk.
    pub fn save(&self, disk: &dyn Disk) -> Result<(), Failure> {
        small_file::write_next(disk, FILE, self)
    }

    /// Changes the profile of a client that is enrolled, as it is on disk.
    pub async fn change<T>(env: &Env, change: impl FnOnce(&mut Self) -> Result<T, Failure>) -> Result<T, Failure> {
        let _guard = Self::lock_soon(env).await?;
        let (mut profile, ..) = Self::enrolled(&*env.disk)?;
        let changed = change(&mut profile)?;
        profile.save(&*env.disk).map(|()| changed)
    }

    /// Writes what was learnt to disk, beside what another process of this client has
    /// learnt meanwhile. If that one is at it right now, it is left for the next time. Keys and consent are
    /// not learnt: those on disk stay.
    pub fn keep(&mut self, disk: &dyn Disk) -> Result<(), Failure> {
        let Ok(_guard) = disk.lock(LOCK) else { return Ok(()) };
        if let Some(mut kept) = Self::load(disk)? {
            if !kept.keys.is_same(&self.keys) {
                return Ok(());
            }
            kept.learn(self.trust());
            for (subject, version) in &self.floors {
                let floor = kept.floors.entry(*subject).or_default();
                *floor = *version.max(floor);
            }
            kept.welcome.iter_mut().zip(&self.welcome).for_each(|(kept, learnt)| kept.add(learnt));
            *self = kept;
        }
        self.save(disk)
    }

    /// Whether this machine has got other keys since this was read.
    pub fn is_replaced(&self, disk: &dyn Disk) -> bool {
        matches!(Self::load(disk), Ok(Some(other)) if !other.keys.is_same(&self.keys))
    }

    /// The keys that this machine was about to have when it was interrupted.
    pub fn next(&self) -> Option<&MachineKeys> {
        self.next.as_ref()
    }

    /// This machine is about to have these keys, or not any more. On disk when this returns.
    pub fn prepare(&mut self, next: Option<MachineKeys>, disk: &dyn Disk) -> Result<(), Failure> {
        self.next = next;
        self.save(disk)
    }

    /// From now on this machine has those keys.
    pub fn replace(&mut self, enrollment: Enrollment, disk: &dyn Disk) -> Result<(), Failure> {
        let next =
            self.next.take().filter(|next| (next.client(), next.public()) == (enrollment.client, enrollment.keys));
        let next = next.ok_or_else(|| Failure::corrupt("the orchestrator returned another client's enrollment"))?;
        let before = std::mem::replace(&mut self.keys, next);
        self.former.extend(Some(before).filter(|before| before.client() != enrollment.client));
        // What a machine knows of its tags, no orchestrator changes.
        let tags = self.enrollment.take().map_or_else(|| enrollment.tags.clone(), |known| known.tags);
        self.enrollment = Some(Enrollment { tags, ..enrollment });
        self.save(disk)
    }

    /// Locks the keys against another process of this machine that learns something.
    pub fn lock(disk: &dyn Disk) -> Result<Box<dyn Guard>, Failure> {
        disk.lock(LOCK).map_err(|_| Failure::retry("another nuthatch command is using this data directory: try again"))
    }

    /// The same, once whoever is at it has learnt it.
    pub async fn lock_soon(env: &Env) -> Result<Box<dyn Guard>, Failure> {
        for _ in 0..LOCK_TRIES {
            if let Ok(guard) = env.disk.lock(LOCK) {
                return Ok(guard);
            }
            env.clock.sleep(LOCK_PAUSE).await;
        }
        Self::lock(&*env.disk)
    }

    /// The token for which the keys were made.
    pub fn token(&self) -> &TokenId {
        &self.token
    }

    /// Whom the client believes.
    pub fn trust(&self) -> Trust {
        self.trust.clone()
    }

    /// Takes over what a link has learnt, unless a newer keyset is known. True if anything is new.
    pub fn learn(&mut self, trust: Trust) -> bool {
        let is_new = trust.keyset_floor >= self.trust.keyset_floor && trust != self.trust;
        if is_new {
            self.trust = trust;
        }
        is_new
    }

    /// Refuses versions of records that are older than one seen before.
    pub fn check_floors(&self, versions: &[(Subject, Version)]) -> Result<(), Failure> {
        let floor = |subject| self.floors.get(subject).copied().unwrap_or_default();
        match versions.iter().find(|(subject, version)| *version < floor(subject)) {
            None => Ok(()),
            Some((subject, version)) => Err(Failure::denied(format!(
                "the orchestrator sent version {version} of {subject:?}, but version {} is already known: it is \
                 lagging or compromised",
                floor(subject)
            ))),
        }
    }

    /// Remembers the versions of records, after the same check. True if one is new.
    pub fn raise_floors(&mut self, versions: &[(Subject, Version)]) -> Result<bool, Failure> {
        self.check_floors(versions)?;
        let mut new = false;
        for (subject, version) in versions {
            let floor = self.floors.entry(*subject).or_default();
            new |= version > floor;
            *floor = *version;
        }
        Ok(new)
    }

    /// The version of each record that the client works by.
    pub fn works_by(&self) -> &BTreeMap<Subject, Version> {
        &self.floors
    }

    /// The keys with which it speaks TLS and opens what is sealed for it.
    pub fn identity(&self) -> Identity {
        self.keys.identity()
    }

    /// The public halves.
    pub fn keys(&self) -> ClientKeys {
        self.keys.public()
    }

    /// What the client's kit says of its commit key.
    pub fn authority(&self) -> Signed {
        self.keys.author().authority
    }

    /// The client's id.
    pub fn client(&self) -> ClientId {
        self.keys.client()
    }

    /// The key that signs commits and index segments.
    pub fn commit_signer(&self) -> Signer {
        self.keys.author().signer
    }

    /// What this machine has as the client that it is.
    pub fn present(&self) -> &MachineKeys {
        &self.keys
    }

    /// The same of all that it has been, the present one last.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = &MachineKeys> {
        self.former.iter().chain([&self.keys])
    }

    /// The same, to be changed.
    pub(in crate::client) fn all_mut(&mut self) -> impl Iterator<Item = &mut MachineKeys> {
        self.former.iter_mut().chain([&mut self.keys])
    }

    /// What opens what a client made: this one, or one that this machine was before.
    pub fn author(&self, client: &ClientId) -> Option<Author> {
        self.all().find(|keys| keys.client() == *client).map(MachineKeys::author)
    }
}
