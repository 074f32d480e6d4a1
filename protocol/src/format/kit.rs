//! A client's recovery kit: one secret that decrypts the key ring in each of the client's commits.
//!
//! Three keys are derived from it. The ring key decrypts **key rings**, which hold all keys needed for a restore. The
//! signing key signs **key certificates**, which name the client's commit key. The third decrypts messages to the kit.
//! A machine needs only the ring key to back up. Each certificate has its own, so a replaced machine cannot decrypt its
//! successor's rings.
//!
//! Invariant: recovery trusts a key ring only from a commit whose author the kit has certified. An attacker with write
//! access to the storage therefore cannot plant keys on a recovered client.

use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use crate::{
    codec::{self, DecodeError, blob::Blob, extensions::Extensions},
    crypto::{
        encryption::{DecryptionKey, EncryptedBox},
        sign::{self, SignatureContext, Signed, Signer},
        siv,
    },
    format::keys::{self, Generation, IndexKeys},
    ids::{ClientId, EncryptionKey, LeaseId, PublicKey},
    limits,
    record::Domain,
    token::Welcome,
};

const KEY_CERTIFICATE: &str = "client key certificate";
const RING: &str = "key ring";
/// The critical certificate extension that lists the client's earlier commit keys.
const EARLIER_KEYS_TAG: u32 = 1;
/// The certificate extension in which the previous kit, or a recovery token, signs a new kit.
const HANDOVER_TAG: u32 = 2;
/// The ring extension that lists `FormerIdentity`s, the latest first.
const FORMER_IDENTITIES_TAG: u32 = 2;

/// The secret of a recovery kit.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct Kit(pub [u8; 32]);

/// The public halves of a kit's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KitKeys {
    /// The key to which messages for the kit are encrypted.
    pub opening: EncryptionKey,
    /// The key that verifies key certificates.
    pub signing: PublicKey,
}

/// Binds a commit key to a client. It is signed by the client's recovery kit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCertificate {
    /// The first root key of its cluster.
    pub root: PublicKey,
    /// The client.
    pub client: ClientId,
    /// The serial number, from 1. A certificate supersedes those with lower numbers.
    pub number: u64,
    /// The commit key.
    pub commit: PublicKey,
    /// The recovery kit for commits under this certificate.
    pub kit: KitKeys,
    /// Extension fields.
    pub more: Extensions,
}

/// All keys needed to restore a client's snapshots.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ring {
    /// The domain, as the client knows it.
    pub domain: Domain,
    /// The secrets of its generations.
    pub generations: Vec<Generation>,
    /// Its index keys.
    pub index: IndexKeys,
    /// The client's own secrets.
    pub own: Vec<OwnSecret>,
    /// Extension fields.
    pub more: Extensions,
}

/// The keys that read the snapshots which a machine made as another client, before it separated. They sign nothing.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerIdentity {
    /// The former client.
    pub client: ClientId,
    /// Its snapshots from this lease on are another machine's.
    pub until: LeaseId,
    /// The keys that may have signed its commits.
    pub commit_keys: Vec<PublicKey>,
    /// Its own secrets.
    pub own: Vec<OwnSecret>,
}

/// Wraps the key rings of one key certificate. The client has it too, since it already knows their contents.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct RingKey(pub [u8; 32]);

/// An encrypted key ring, as it is stored outside the client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrappedRing {
    /// The `KeyCertificate` that it belongs to.
    pub key_certificate: Signed,
    /// The encrypted `Ring`.
    pub ring: Blob,
    /// The ring key, wrapped for each escrow key (`format::escrow`).
    pub escrow: Vec<EncryptedBox>,
}

/// A secret of the client alone, from which the keys of its trees and manifests come.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct OwnSecret {
    /// The secret's number, from 1. Each key replacement adds a higher one.
    pub number: u32,
    /// The secret.
    pub secret: [u8; 32],
}

impl std::fmt::Debug for Kit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Kit(..)")
    }
}

impl std::fmt::Debug for Ring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Ring({}, ..)", self.domain.name)
    }
}

impl Ring {
    /// Adds the missing keys from a later ring of the same client. Existing keys are never replaced, because the later
    /// ring may come from a compromised machine.
    pub fn add_missing_keys(&mut self, later: &Self) {
        self.add_domain_secrets(&later.domain_secrets());
        self.add_own(&later.own);
        self.add_former_identities(later.former_identities());
    }

    /// The client's former identities, the latest first.
    pub fn former_identities(&self) -> Vec<FormerIdentity> {
        self.more.read(RING, FORMER_IDENTITIES_TAG).ok().flatten().unwrap_or_default()
    }

    /// Appends the missing former identities, as far as they fit into `limits::FORMER_IDENTITIES_BYTES_MAX`.
    pub fn add_former_identities(&mut self, others: Vec<FormerIdentity>) {
        if others.is_empty() {
            return;
        }
        let mut all = self.former_identities();
        for other in others {
            if all.iter().any(|known| known.client == other.client) {
                continue;
            }
            all.push(other);
            if Zeroizing::new(codec::encode(&all)).len() > limits::FORMER_IDENTITIES_BYTES_MAX {
                all.pop();
            }
        }
        self.more.set(FORMER_IDENTITIES_TAG, &all);
    }

    /// Adds the missing secrets of the domain.
    pub fn add_domain_secrets(&mut self, later: &Welcome) {
        keys::add_missing(&mut self.generations, &later.generations, |generation| generation.number);
        self.index.add_missing(&later.index);
    }

    fn add_own(&mut self, later: &[OwnSecret]) {
        keys::add_missing(&mut self.own, later, |own| own.number);
    }

    /// The domain's secrets in this ring.
    pub fn domain_secrets(&self) -> Welcome {
        Welcome { generations: self.generations.clone(), index: self.index.clone(), more: Extensions::default() }
    }
}

impl WrappedRing {
    /// Wraps a ring under a key certificate, which is given in both signed and decoded form.
    pub fn new(signed: Signed, key_certificate: &KeyCertificate, key: &RingKey, ring: &Ring) -> Self {
        Self { key_certificate: signed, ring: Blob(key_certificate.wrap_ring(key, ring)), escrow: Vec::new() }
    }

    /// Verifies the key certificate and decrypts the ring.
    pub fn decrypt(&self, key: &RingKey) -> Result<(KeyCertificate, Ring), DecodeError> {
        let key_certificate = KeyCertificate::verify(&self.key_certificate)?;
        let ring = key_certificate.unwrap_ring(key, &self.ring.0)?;
        Ok((key_certificate, ring))
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        self.generations.iter_mut().for_each(|generation| generation.secret.zeroize());
    }
}

/// The random part of a kit, which fits in words (`crate::kit_words`). Zeros follow it.
const SEED_LEN: usize = 16;

impl Kit {
    /// The kit of a seed.
    pub fn new(seed: [u8; SEED_LEN]) -> Self {
        let mut secret = [0; 32];
        secret[..SEED_LEN].copy_from_slice(&seed);
        Self(secret)
    }

    /// The seed of the kit, or `None` if its secret is not a seed followed by zeros.
    pub fn seed(&self) -> Option<[u8; SEED_LEN]> {
        let (seed, rest) = self.0.split_first_chunk()?;
        rest.iter().all(|byte| *byte == 0).then_some(*seed)
    }

    /// The kit's public keys.
    pub fn public_keys(&self) -> KitKeys {
        KitKeys { opening: self.decryption_key().public(), signing: self.signer().public() }
    }

    /// The private key that decrypts messages to the kit.
    pub fn decryption_key(&self) -> DecryptionKey {
        DecryptionKey::from_seed(&Zeroizing::new(blake3::derive_key("nuthatch v2 kit opening key", &self.0)))
    }

    fn signer(&self) -> Signer {
        Signer::from_seed(&Zeroizing::new(blake3::derive_key("nuthatch v2 kit signing key", &self.0)))
    }

    /// Signs a value with the kit's signing key.
    pub fn sign<T: Serialize>(&self, context: SignatureContext, value: &T) -> Signed {
        Signed::new(&self.signer(), context, codec::encode(value))
    }

    /// Issues a new client's first key certificate.
    pub fn issue_first_certificate(&self, root: PublicKey, client: ClientId, commit: PublicKey) -> Signed {
        let key_certificate =
            KeyCertificate { root, client, number: 1, commit, kit: self.public_keys(), more: Extensions::default() };
        self.sign(sign::KEY_CERTIFICATE, &key_certificate)
    }

    /// Issues the certificate that follows `last`, listing the earlier commit keys. `next` may be this kit or a new
    /// one.
    pub fn issue_next_certificate(&self, last: &KeyCertificate, commit: PublicKey, next: &Self) -> Signed {
        if next == self {
            self.sign(sign::KEY_CERTIFICATE, &last.next(commit, self.public_keys()))
        } else {
            next.issue_handover_certificate(last, commit, &self.signer())
        }
    }

    /// Issues the certificate that follows `last` as a new kit. `from` signs the handover: it is the key of the
    /// previous kit, or of a recovery token.
    pub fn issue_handover_certificate(&self, last: &KeyCertificate, commit: PublicKey, from: &Signer) -> Signed {
        let mut key_certificate = last.next(commit, self.public_keys());
        let signature = from.sign(sign::NEXT_KIT, &key_certificate.handover_message());
        key_certificate.more.set(HANDOVER_TAG, &signature);
        self.sign(sign::KEY_CERTIFICATE, &key_certificate)
    }

    /// The ring key of a client's first key certificate.
    pub fn first_ring_key(&self) -> RingKey {
        RingKey(blake3::derive_key("nuthatch v2 key ring", &self.0))
    }

    /// The ring key of a key certificate, or `None` if the certificate names another kit.
    pub fn ring_key(&self, key_certificate: &KeyCertificate) -> Option<RingKey> {
        let later = || {
            let mut hasher = blake3::Hasher::new_derive_key("nuthatch v2 later key ring");
            RingKey(*hasher.update(&self.0).update(&key_certificate.commit.0).finalize().as_bytes())
        };
        let is_own = key_certificate.kit.signing == self.signer().public();
        is_own.then(|| if key_certificate.number == 1 { self.first_ring_key() } else { later() })
    }
}

impl KeyCertificate {
    /// Decodes a certificate and checks its self-signature. The caller must check that the kit is the client's.
    pub fn verify(signed: &Signed) -> Result<Self, DecodeError> {
        let key_certificate: Self = signed.verify_and_decode(KEY_CERTIFICATE, sign::KEY_CERTIFICATE)?;
        if key_certificate.kit.signing != signed.author {
            return Err(DecodeError::Forged {
                what: KEY_CERTIFICATE,
                reason: "it is not signed by the recovery kit that it names",
            });
        }
        key_certificate.more.read::<Vec<PublicKey>>(KEY_CERTIFICATE, EARLIER_KEYS_TAG)?;
        key_certificate.more.check_critical(KEY_CERTIFICATE, &[EARLIER_KEYS_TAG]).map(|()| key_certificate)
    }

    /// Whether the certificate names `kit`, or `kit` has signed the handover to the kit that it names.
    pub fn follows(&self, kit: &KitKeys) -> bool {
        self.kit == *kit || self.is_handed_over_by(&kit.signing)
    }

    /// Whether this key has signed the handover to the certificate's kit.
    pub fn is_handed_over_by(&self, key: &PublicKey) -> bool {
        let verify =
            |signature| sign::verify(KEY_CERTIFICATE, sign::NEXT_KIT, key, &self.handover_message(), &signature);
        self.more.read(KEY_CERTIFICATE, HANDOVER_TAG).ok().flatten().is_some_and(|signature| verify(signature).is_ok())
    }

    /// The certificate that follows this one, without a handover.
    fn next(&self, commit: PublicKey, kit: KitKeys) -> Self {
        let mut more = Extensions::default();
        more.set(EARLIER_KEYS_TAG, &self.commit_keys());
        Self { number: self.number.saturating_add(1), commit, kit, more, ..*self }
    }

    /// The bytes that the previous kit, or a recovery token, signs to hand the client over to this certificate's kit.
    fn handover_message(&self) -> Vec<u8> {
        codec::encode(&(self.client, self.number, self.kit))
    }

    /// The commit keys that the client has had so far, this one's last.
    pub fn commit_keys(&self) -> Vec<PublicKey> {
        let mut keys: Vec<PublicKey> =
            self.more.read(KEY_CERTIFICATE, EARLIER_KEYS_TAG).ok().flatten().unwrap_or_default();
        keys.push(self.commit);
        keys
    }

    /// Encrypts a key ring for the holder of the kit.
    pub fn wrap_ring(&self, key: &RingKey, ring: &Ring) -> Vec<u8> {
        siv::seal(&key.0, &self.associated_data(), &Zeroizing::new(codec::encode(ring)))
    }

    /// Decrypts a key ring that was wrapped under this certificate.
    pub fn unwrap_ring(&self, key: &RingKey, ring: &[u8]) -> Result<Ring, DecodeError> {
        let ring: Ring = codec::decode(RING, &Zeroizing::new(siv::open(RING, &key.0, &self.associated_data(), ring)?))?;
        ring.more.check_critical(RING, &[]).map(|()| ring)
    }

    /// The associated data that binds a ring to this certificate.
    fn associated_data(&self) -> Vec<u8> {
        [&self.client.0[..], &self.number.to_le_bytes()].concat()
    }
}
