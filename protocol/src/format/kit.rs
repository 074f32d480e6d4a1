//! A client's recovery kit: one secret that decrypts the key ring in each of the client's commits.
//!
//! From the kit's secret come a key that opens **key rings**: all keys that it takes to restore what the client
//! made; one that signs **authorities**: which commit key speaks for the client; and one to which others seal what
//! they have for the kit. To back up, the client needs only the first, and each authority has another: a machine
//! whose place was taken opens nothing of its successor's.
//!
//! Invariant: who has the kit believes no key ring but one of a commit whose author the kit itself has named. So
//! nobody who can write to the storage can have a client go on with keys that are not its own.

use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use crate::{
    codec::{self, DecodeError, blob::Blob, extensions::Extensions},
    crypto::{
        encryption::{DecryptionKey, EncryptedBox},
        sign::{self, Context, Signed, Signer},
        siv,
    },
    format::keys::{self, Generation, IndexKeys},
    ids::{ClientId, EncryptionKey, PublicKey},
    record::Domain,
    token::Welcome,
};

const KEY_CERTIFICATE: &str = "client key certificate";
const RING: &str = "key ring";
/// The extension of an authority that has the commit keys of those before it. It must be understood.
const EARLIER: u32 = 1;
/// The extension of an authority that names a new kit: the signature of the one before.
const HANDED_OVER: u32 = 2;

/// The secret of a recovery kit.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct Kit(pub [u8; 32]);

/// The public halves of a kit's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KitKeys {
    /// What others have for it later is sealed to this.
    pub opening: EncryptionKey,
    /// Signs authorities.
    pub signing: PublicKey,
}

/// Which commit key speaks for a client, as its kit has signed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCertificate {
    /// The first root key of its cluster.
    pub root: PublicKey,
    /// Which client.
    pub client: ClientId,
    /// Counts up from 1: a higher one ends those before it.
    pub number: u64,
    /// The commit key.
    pub commit: PublicKey,
    /// The kit that opens what is committed from now on.
    pub kit: KitKeys,
    /// What later programs add.
    pub more: Extensions,
}

/// All that it takes to restore what a client made.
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
    /// What later programs add.
    pub more: Extensions,
}

/// What the key rings of one authority are sealed under. The client has it as well, which has all that is in them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct RingKey(pub [u8; 32]);

/// A key ring as it lies with others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrappedRing {
    /// The `KeyCertificate` under which it was sealed.
    pub authority: Signed,
    /// The sealed `Ring`.
    pub ring: Blob,
    /// Its key, for each escrow key that is to open it (`format::escrow`).
    pub escrow: Vec<EncryptedBox>,
}

/// A secret of the client alone, from which the keys of its trees and manifests come.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct OwnSecret {
    /// Which one, from 1: each succession brings a higher one.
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
    /// Takes what a later ring of the same client has beyond this one. Nothing is replaced: whoever had the machine
    /// later may have put anything into that.
    pub fn add(&mut self, later: &Self) {
        self.add_welcome(&later.welcome());
        self.add_own(&later.own);
    }

    /// The same of a domain's secrets.
    pub fn add_welcome(&mut self, later: &Welcome) {
        keys::add_missing(&mut self.generations, &later.generations, |generation| generation.number);
        self.index.add(&later.index);
    }

    /// The same of own secrets.
    fn add_own(&mut self, later: &[OwnSecret]) {
        keys::add_missing(&mut self.own, later, |own| own.number);
    }

    /// What it has of its domain's secrets.
    pub fn welcome(&self) -> Welcome {
        Welcome { generations: self.generations.clone(), index: self.index.clone(), more: Extensions::default() }
    }
}

impl WrappedRing {
    /// Seals a ring under an authority, which was `signed` so.
    pub fn new(signed: Signed, authority: &KeyCertificate, key: &RingKey, ring: &Ring) -> Self {
        Self { authority: signed, ring: Blob(authority.wrap_ring(key, ring)), escrow: Vec::new() }
    }

    /// Its authority, and what is in it.
    pub fn open(&self, key: &RingKey) -> Result<(KeyCertificate, Ring), DecodeError> {
        let authority = KeyCertificate::open(&self.authority)?;
        let ring = authority.open_ring(key, &self.ring.0)?;
        Ok((authority, ring))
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

    /// The seed that it was made from, if it was made from one.
    pub fn seed(&self) -> Option<[u8; SEED_LEN]> {
        let (seed, rest) = self.0.split_first_chunk()?;
        rest.iter().all(|byte| *byte == 0).then_some(*seed)
    }

    /// What others may know of it.
    pub fn keys(&self) -> KitKeys {
        KitKeys { opening: self.opener().public(), signing: self.signer().public() }
    }

    /// Opens what is sealed to it.
    pub fn opener(&self) -> DecryptionKey {
        DecryptionKey::from_seed(&Zeroizing::new(blake3::derive_key("nuthatch v2 kit opening key", &self.0)))
    }

    fn signer(&self) -> Signer {
        Signer::from_seed(&Zeroizing::new(blake3::derive_key("nuthatch v2 kit signing key", &self.0)))
    }

    /// Signs something in its client's name.
    pub fn sign<T: Serialize>(&self, context: Context, value: &T) -> Signed {
        Signed::new(&self.signer(), context, codec::encode(value))
    }

    /// Says that a new client's commit key speaks for it.
    pub fn authorize(&self, root: PublicKey, client: ClientId, commit: PublicKey) -> Signed {
        let authority =
            KeyCertificate { root, client, number: 1, commit, kit: self.keys(), more: Extensions::default() };
        self.sign(sign::KEY_CERTIFICATE, &authority)
    }

    /// Says that another commit key speaks for a client from now on, and which did before. The `next` kit may be this one.
    pub fn authorize_next(&self, last: &KeyCertificate, commit: PublicKey, next: &Self) -> Signed {
        let mut more = Extensions::default();
        more.set(EARLIER, &last.commit_keys());
        let number = last.number.saturating_add(1);
        let mut authority = KeyCertificate { number, commit, kit: next.keys(), more, ..*last };
        if next != self {
            let signature = self.signer().sign(sign::NEXT_KIT, &authority.handover());
            authority.more.set(HANDED_OVER, &signature);
        }
        next.sign(sign::KEY_CERTIFICATE, &authority)
    }

    /// What the key rings of a new client are sealed under.
    pub fn first_ring_key(&self) -> RingKey {
        RingKey(blake3::derive_key("nuthatch v2 key ring", &self.0))
    }

    /// What the key rings of an authority are sealed under. None if this kit has not signed that.
    pub fn ring_key(&self, authority: &KeyCertificate) -> Option<RingKey> {
        let later = || {
            let mut hasher = blake3::Hasher::new_derive_key("nuthatch v2 later key ring");
            RingKey(*hasher.update(&self.0).update(&authority.commit.0).finalize().as_bytes())
        };
        let is_own = authority.kit.signing == self.signer().public();
        is_own.then(|| if authority.number == 1 { self.first_ring_key() } else { later() })
    }
}

impl KeyCertificate {
    /// Reads one that the kit has signed which it names itself. Whether that is the client's, who asks has to know.
    pub fn open(signed: &Signed) -> Result<Self, DecodeError> {
        let authority: Self = signed.open(KEY_CERTIFICATE, sign::KEY_CERTIFICATE)?;
        if authority.kit.signing != signed.author {
            return Err(DecodeError::Forged {
                what: KEY_CERTIFICATE,
                reason: "it is not signed by the recovery kit that it names",
            });
        }
        authority.more.read::<Vec<PublicKey>>(KEY_CERTIFICATE, EARLIER)?;
        authority.more.understood(KEY_CERTIFICATE, &[EARLIER]).map(|()| authority)
    }

    /// Whether a kit has signed it, or has handed over to the one that has.
    pub fn follows(&self, kit: &KitKeys) -> bool {
        let is_its =
            |signature| sign::verify(KEY_CERTIFICATE, sign::NEXT_KIT, &kit.signing, &self.handover(), &signature);
        self.kit == *kit
            || self.more.read(KEY_CERTIFICATE, HANDED_OVER).ok().flatten().is_some_and(|it| is_its(it).is_ok())
    }

    fn handover(&self) -> Vec<u8> {
        codec::encode(&(self.client, self.number, self.kit))
    }

    /// The commit keys that the client has had so far, this one's last.
    pub fn commit_keys(&self) -> Vec<PublicKey> {
        let mut keys: Vec<PublicKey> = self.more.read(KEY_CERTIFICATE, EARLIER).ok().flatten().unwrap_or_default();
        keys.push(self.commit);
        keys
    }

    /// Seals a key ring for whoever has the kit.
    pub fn wrap_ring(&self, key: &RingKey, ring: &Ring) -> Vec<u8> {
        siv::seal(&key.0, &self.place(), &Zeroizing::new(codec::encode(ring)))
    }

    /// Opens one that was sealed under this authority.
    pub fn open_ring(&self, key: &RingKey, ring: &[u8]) -> Result<Ring, DecodeError> {
        let ring: Ring = codec::decode(RING, &Zeroizing::new(siv::open(RING, &key.0, &self.place(), ring)?))?;
        ring.more.understood(RING, &[]).map(|()| ring)
    }

    /// A ring is for one authority.
    fn place(&self) -> Vec<u8> {
        [&self.client.0[..], &self.number.to_le_bytes()].concat()
    }
}
