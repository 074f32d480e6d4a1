//! The keys of one client identity.
//!
//! A succession is the signed statement that replaces a client's keys. The key ring holds the secrets that decrypt the
//! client's snapshots.

use actors_net::identity::NodeIdentity;
use env::Rng;
use protocol::{
    codec,
    crypto::{
        encryption::DecryptionKey,
        sign::{self, Signed, Signer},
    },
    failure::Failure,
    format::kit::{KeyCertificate, Kit, OwnSecret, Ring, RingKey, WrappedRing},
    ids::{ClientId, ClusterId, PublicKey},
    kit_words::KitWords,
    recovery_token::RecoveryToken,
    replicated::{ClientKeys, Succession},
};
use repo::AuthorKeys;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop};

/// The secret halves of a client's three keys.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct ClientSeeds {
    tls: [u8; 32],
    commit: [u8; 32],
    sealing: [u8; 32],
}

impl ClientSeeds {
    fn new(rng: &dyn Rng) -> Self {
        Self { tls: rng.array(), commit: rng.array(), sealing: rng.array() }
    }

    fn public(&self) -> ClientKeys {
        ClientKeys {
            tls: Signer::from_seed(&self.tls).public(),
            commit: Signer::from_seed(&self.commit).public(),
            sealing: DecryptionKey::from_seed(&self.sealing).public(),
        }
    }
}

/// The secrets of one client identity on a machine.
#[derive(Clone, Serialize, Deserialize)]
pub struct MachineKeys {
    client: ClientId,
    seeds: ClientSeeds,
    /// The secrets that encrypt trees and manifests, newest last. See FORMAT.md.
    own_secrets: Vec<OwnSecret>,
    /// The key certificate in which the recovery kit signs the commit key.
    key_certificate: Signed,
    ring_key: RingKey,
    /// The recovery kit. It allows taking over the client, so it is kept only until the user has saved it.
    kit: Option<Kit>,
    /// The succession that introduced these keys. `None` for a client's first keys.
    succession: Option<Signed>,
}

impl MachineKeys {
    /// Generates the keys of a new client.
    pub fn new(rng: &dyn Rng, root: PublicKey) -> Self {
        Self::from_first_secrets(ClientSeeds::new(rng), rng.array(), Kit::new(rng.array()), root)
    }

    pub(super) fn from_first_secrets(seeds: ClientSeeds, secret: [u8; 32], kit: Kit, root: PublicKey) -> Self {
        let keys = seeds.public();
        let client = ClientId::of_key(&keys.tls);
        let key_certificate = kit.issue_first_certificate(root, client, keys.commit);
        let ring_key = kit.first_ring_key();
        let own = vec![OwnSecret { number: 1, secret }];
        Self { client, seeds, own_secrets: own, key_certificate, ring_key, kit: Some(kit), succession: None }
    }

    /// Generates successors to the keys in `last`, signed by `kit`. They decrypt everything that `ring` does. With
    /// `new_kit`, the old kit cannot decrypt later backups.
    pub fn successor_by_kit(
        rng: &dyn Rng,
        kit: &Kit,
        last: &KeyCertificate,
        ring: Ring,
        new_kit: bool,
    ) -> Result<Self, Failure> {
        let seeds = ClientSeeds::new(rng);
        let new_kit = new_kit.then(|| Kit::new(rng.array()));
        let next_kit = new_kit.as_ref().unwrap_or(kit);
        let certificate = kit.issue_next_certificate(last, seeds.public().commit, next_kit);
        let mut keys = Self::with_succession(rng, seeds, certificate, next_kit, ring, |succession| {
            kit.sign(sign::SUCCESSION, &succession)
        })?;
        keys.kit = new_kit;
        Ok(keys)
    }

    /// Generates successors to the keys in `last` and a new recovery kit, signed by a recovery token.
    pub fn successor_by_token(
        rng: &dyn Rng,
        token: &RecoveryToken,
        last: &KeyCertificate,
        ring: Ring,
    ) -> Result<Self, Failure> {
        let seeds = ClientSeeds::new(rng);
        let kit = Kit::new(rng.array());
        let signer = token.0.signer();
        let certificate = kit.issue_handover_certificate(last, seeds.public().commit, &signer);
        let mut keys = Self::with_succession(rng, seeds, certificate, &kit, ring, |mut succession| {
            succession.more.set(Succession::BY_TOKEN, &());
            Signed::new(&signer, sign::SUCCESSION, codec::encode(&succession))
        })?;
        keys.kit = Some(kit);
        Ok(keys)
    }

    /// Completes the keys of a new key certificate with a new secret and their succession.
    fn with_succession(
        rng: &dyn Rng,
        seeds: ClientSeeds,
        signed: Signed,
        next_kit: &Kit,
        mut ring: Ring,
        sign_succession: impl FnOnce(Succession) -> Signed,
    ) -> Result<Self, Failure> {
        let key_certificate = KeyCertificate::verify(&signed)?;
        let ring_key = next_kit
            .ring_key(&key_certificate)
            .ok_or_else(|| Failure::internal("the recovery kit does not match the key certificate that it signed"))?;
        // Leave a random gap to avoid reusing a number: a rebuilt ledger may lack the last succession.
        let highest = ring.own.iter().map(|own| own.number).max().unwrap_or(1);
        let number = highest.checked_add(1 + u32::from(u8::from_le_bytes(rng.array())));
        let number =
            number.ok_or_else(|| Failure::corrupt("the client's key ring has a secret with a forged number"))?;
        ring.own.push(OwnSecret { number, secret: rng.array() });
        let succession = Succession {
            cluster: ClusterId::of_root(&key_certificate.root),
            client: key_certificate.client,
            keys: seeds.public(),
            ring: WrappedRing::new(signed.clone(), &key_certificate, &ring_key, &ring),
            more: Default::default(),
        };
        let succession = Some(sign_succession(succession));
        Ok(Self {
            client: key_certificate.client,
            seeds,
            own_secrets: ring.own.clone(),
            key_certificate: signed,
            ring_key,
            kit: None,
            succession,
        })
    }

    /// The client's id.
    pub fn client(&self) -> ClientId {
        self.client
    }

    /// The public keys.
    pub fn public(&self) -> ClientKeys {
        self.seeds.public()
    }

    /// Whether the keys are equal. This is faster than deriving and comparing the public keys.
    pub fn is_same(&self, other: &Self) -> bool {
        self.seeds == other.seeds
    }

    /// The client's TLS and decryption keys.
    pub fn identity(&self) -> NodeIdentity {
        NodeIdentity::of_client(self.seeds.tls, self.seeds.sealing)
    }

    /// The keys that sign, encrypt and decrypt snapshots.
    pub fn author(&self) -> AuthorKeys {
        let own = self.own_secrets.clone();
        let key_certificate = self.key_certificate.clone();
        let ring_key = self.ring_key.clone();
        AuthorKeys { signer: Signer::from_seed(&self.seeds.commit), own_secrets: own, key_certificate, ring_key }
    }

    /// The signed succession that introduces these keys. `None` for a client's first keys.
    pub fn succession(&self) -> Option<&Signed> {
        self.succession.as_ref()
    }

    /// Whether the succession also replaced the recovery kit.
    pub fn has_new_kit(&self) -> bool {
        self.succession.as_ref().is_some_and(|succession| succession.author != self.key_certificate.author)
    }

    /// Whether the user has proved to have the recovery kit, so that it is no longer on this machine.
    pub fn is_kit_confirmed(&self) -> bool {
        self.kit.is_none()
    }

    /// The recovery kit as words. `None` if it is not on this machine or cannot be written as words.
    pub fn kit_words(&self) -> Option<KitWords> {
        KitWords::new(self.kit.as_ref()?, &self.client)
    }

    /// Whether this is the client's recovery kit.
    pub fn matches_kit(&self, words: &KitWords) -> bool {
        self.key_certificate.author == words.kit().public_keys().signing
            && self.client.0.starts_with(&words.client_prefix())
    }

    /// Stores or erases the local copy of the kit.
    pub fn set_kit(&mut self, kit: Option<Kit>) {
        self.kit = kit;
    }
}
