//! The keys and parameters with which a client reads and writes its repository.

use std::collections::BTreeMap;

use protocol::{
    crypto::{
        aead::Cipher,
        encryption::EncryptedBox,
        sign::{Signed, Signer},
    },
    format::{
        chunk::{ChunkKey, Under},
        keys::{self, Generation, IndexKeys, KeeperKey},
        kit::{FormerIdentity, KeyCertificate, OwnSecret, Ring, RingKey, WrappedRing},
        node::NodeKeys,
    },
    ids::{ClientId, PublicKey, RepositoryId, SeriesId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    path::PathBuf,
    record::{Domain, Trust},
    share::Excerpt,
    token::Welcome,
};
use zeroize::{Zeroize, ZeroizeOnDrop};

use crate::error::RepoError;

/// The keys of a client that creates snapshots.
pub struct AuthorKeys {
    /// Signs commits and index segments.
    pub signer: Signer,
    /// The client's own secrets, from which the keys of trees and manifests are derived.
    pub own_secrets: Vec<OwnSecret>,
    /// A `KeyCertificate` that binds the signer's key to a client.
    pub key_certificate: Signed,
    /// The key that wraps key rings for the client's recovery kit.
    pub ring_key: RingKey,
}

/// A client's keys, and the choices of its domain. Secrets are wiped when it is dropped.
pub struct RepoKeys {
    pub(crate) repository: RepositoryId,
    pub(crate) domain: Domain,
    pub(crate) client: ClientId,
    /// The public keys that may have signed the client's commits and index segments.
    commit_keys: Vec<PublicKey>,
    /// The signing key, and the wrapped key ring that each commit carries. `None` for read-only keys.
    write_keys: Option<(Signer, WrappedRing)>,
    /// The ring key that each commit carries for the domain's recovery key, if the client uses one.
    pub(crate) stored_key: Option<EncryptedBox>,
    /// The shared excerpt, if these are a guest's keys. They then contain none of the client's secrets.
    pub(crate) guest_excerpt: Option<Excerpt>,
    pub(crate) secrets: DerivedSecrets,
}

/// The derived keys.
#[derive(Zeroize, ZeroizeOnDrop)]
pub(crate) struct DerivedSecrets {
    #[zeroize(skip)]
    generations: BTreeMap<u32, ChunkKey>,
    /// The keys from the newest client secret, used for new data.
    pub(crate) own: OwnSecretKeys,
    /// The keys from earlier client secrets, oldest first.
    earlier_own: Vec<OwnSecretKeys>,
    pub(crate) gear_table: [u64; 256],
    pub(crate) index: IndexKeys,
    pub(crate) cache_key: [u8; 32],
}

/// The keys derived from one client secret.
#[derive(Zeroize, ZeroizeOnDrop)]
pub(crate) struct OwnSecretKeys {
    pub(crate) number: u32,
    pub(crate) secret: [u8; 32],
    chunks: ChunkKey,
    pub(crate) nodes: NodeKeys,
}

impl OwnSecretKeys {
    fn derive(OwnSecret { number, secret }: &OwnSecret) -> Self {
        Self { number: *number, secret: *secret, chunks: keys::own_chunk_key(secret), nodes: NodeKeys::new(secret) }
    }
}

impl DerivedSecrets {
    fn new(own: &[OwnSecret], generations: &[Generation], index: IndexKeys) -> Result<Self, RepoError> {
        let mut earlier: Vec<OwnSecretKeys> = own.iter().map(OwnSecretKeys::derive).collect();
        earlier.sort_by_key(|own| own.number);
        let own = earlier.pop().ok_or_else(|| RepoError::corrupt("a key ring contains no client secret"))?;
        // The chunker's table comes from the first generation, so that a rotation does not move chunk boundaries.
        let first_generation = generations.iter().min_by_key(|generation| generation.number);
        Ok(Self {
            generations: generations
                .iter()
                .map(|generation| (generation.number, keys::chunk_key(generation)))
                .collect(),
            gear_table: keys::gear_table(
                first_generation.map_or(&own.secret, |first_generation| &first_generation.secret),
            ),
            cache_key: keys::cache_key(&own.secret),
            own,
            earlier_own: earlier,
            index,
        })
    }

    /// The keys of every client secret, newest first.
    pub(crate) fn all_own(&self) -> impl Iterator<Item = &OwnSecretKeys> {
        [&self.own].into_iter().chain(self.earlier_own.iter().rev())
    }
}

impl std::fmt::Debug for RepoKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Keys({:?}, {:?}, ..)", self.client, self.domain.id)
    }
}

impl RepoKeys {
    /// Derives the keys for reading and writing.
    pub fn new(
        domain: Domain,
        author: AuthorKeys,
        generations: &[Generation],
        index: IndexKeys,
    ) -> Result<Self, RepoError> {
        Self::with_former(domain, author, generations, index, Vec::new())
    }

    /// Like `new`, for a machine that had `former` client identities. The key ring, which each commit carries encrypted
    /// for the recovery kit, then opens the snapshots of those too.
    pub fn with_former(
        domain: Domain,
        author: AuthorKeys,
        generations: &[Generation],
        index: IndexKeys,
        former: Vec<FormerIdentity>,
    ) -> Result<Self, RepoError> {
        let AuthorKeys { signer, own_secrets: own, key_certificate: signed, ring_key } = author;
        let key_certificate =
            KeyCertificate::verify(&signed).map_err(|error| RepoError::decoding("the client's keys", error))?;
        if key_certificate.commit != signer.public() {
            return Err(RepoError::internal("the client's key certificate is for different keys"));
        }
        let mut ring = Ring { domain, generations: generations.to_vec(), index, own, more: Default::default() };
        ring.add_former_identities(former);
        let keys = Self::of_ring(&ring, key_certificate.client, key_certificate.commit_keys())?;
        Ok(Self { write_keys: Some((signer, WrappedRing::new(signed, &key_certificate, &ring_key, &ring))), ..keys })
    }

    /// Derives read-only keys from a key ring, for data signed with `commit_keys`.
    pub fn of_ring(ring: &Ring, client: ClientId, commit_keys: Vec<PublicKey>) -> Result<Self, RepoError> {
        let Ring { domain, generations, index, own, .. } = ring;
        let repository = domain.repository;
        let secrets = DerivedSecrets::new(own, generations, index.clone().encrypting_for(domain.generation))?;
        let domain = domain.clone();
        Ok(Self {
            repository,
            domain,
            client,
            commit_keys,
            write_keys: None,
            stored_key: None,
            guest_excerpt: None,
            secrets,
        })
    }

    /// The same keys, whose commits carry this stored key.
    pub fn with_stored_key(self, stored_key: Option<EncryptedBox>) -> Self {
        Self { stored_key, ..self }
    }

    /// Derives read-only keys for a former identity, from the secrets of its domain.
    pub fn of_former(domain: Domain, welcome: &Welcome, former: &FormerIdentity) -> Result<Self, RepoError> {
        let generations = welcome.generations.clone();
        let own = former.own.clone();
        let ring = Ring { domain, generations, index: welcome.index.clone(), own, more: Default::default() };
        Self::of_ring(&ring, former.client, former.commit_keys.clone())
    }

    /// The keys with which a guest reads a share. `secret` can be any secret of the guest.
    pub fn of_guest(excerpt: Excerpt, domain: Domain, index: IndexKeys, secret: [u8; 32]) -> Result<Self, RepoError> {
        Ok(Self {
            repository: domain.repository,
            domain,
            client: excerpt.commit.client,
            commit_keys: excerpt.commit_keys.clone(),
            write_keys: None,
            stored_key: None,
            guest_excerpt: Some(excerpt),
            secrets: DerivedSecrets::new(&[OwnSecret { number: 0, secret }], &[], index)?,
        })
    }

    /// The client that these keys belong to.
    pub fn client(&self) -> ClientId {
        self.client
    }

    /// The domain whose chunks are written.
    pub fn domain(&self) -> &Domain {
        &self.domain
    }

    /// The key that lets orchestrators see which chunks the client's snapshots need.
    pub fn keeper_key(&self) -> KeeperKey {
        *self.secrets.own.nodes.keeper()
    }

    /// The public keys that may have signed the client's commits and index segments.
    pub fn commit_keys(&self) -> &[PublicKey] {
        &self.commit_keys
    }

    /// Signs commits and index segments.
    pub(crate) fn signer(&self) -> Result<&Signer, RepoError> {
        self.require_write_keys().map(|(signer, _)| signer)
    }

    /// The key certificate and wrapped key ring that each commit carries for the recovery kit.
    pub fn wrapped_ring(&self) -> Result<&WrappedRing, RepoError> {
        self.require_write_keys().map(|(_, ring)| ring)
    }

    fn require_write_keys(&self) -> Result<&(Signer, WrappedRing), RepoError> {
        self.write_keys.as_ref().ok_or_else(|| RepoError::invalid("these keys are read-only and cannot create backups"))
    }

    /// The series of backups of these sources: those that build on each other, on whichever machine.
    pub fn series_id(&self, sources: &[PathBuf]) -> SeriesId {
        let sources: Vec<&[u8]> = sources.iter().map(|path| path.as_os_str().as_encoded_bytes()).collect();
        // The first secret is used, so that a key rotation does not start a new series.
        keys::series_id(&self.secrets.earlier_own.first().unwrap_or(&self.secrets.own).secret, &sources)
    }

    /// A pad that hides a node's key from a local user. It survives restarts of the agent and rotations of the keys.
    pub(crate) fn mask_pad(&self, subject: &[u8]) -> [u8; 32] {
        let secret = &self.secrets.earlier_own.first().unwrap_or(&self.secrets.own).secret;
        let key = zeroize::Zeroizing::new(blake3::derive_key("nuthatch v2 local mask", secret));
        *blake3::keyed_hash(&key, subject).as_bytes()
    }

    /// The keys derived from the client secret with this number.
    pub(crate) fn own_secret_keys(&self, number: u32) -> Result<&OwnSecretKeys, RepoError> {
        self.secrets.all_own().find(|own| own.number == number).ok_or_else(|| {
            RepoError::invalid(format!(
                "it was encrypted with secret {number} of this client, which this machine does not have"
            ))
        })
    }

    /// The chunk key for a client secret or domain generation.
    pub(crate) fn chunk_key(&self, under: Under) -> Result<&ChunkKey, RepoError> {
        match under {
            Under::Own(number) => self.own_secret_keys(number).map(|own| &own.chunks),
            Under::Generation(number) => self.secrets.generations.get(&number).ok_or_else(|| {
                RepoError::invalid(format!(
                    "this machine does not have generation {number} of the secret of domain {}: ask an admin to run \
                     `nuthatch domain deliver`",
                    self.domain.name
                ))
            }),
        }
    }

    /// A chunk's cipher and, except for guests, the key for checking that its message key matches its plaintext.
    pub(crate) fn cipher_and_chunk_key(&self, under: Under) -> Result<(Cipher, Option<&ChunkKey>), RepoError> {
        let Some(excerpt) = &self.guest_excerpt else {
            return self.chunk_key(under).map(|key| (key.cipher, Some(key)));
        };
        let cipher = match under {
            Under::Own(_) => Some(self.secrets.own.chunks.cipher),
            Under::Generation(number) => excerpt
                .ciphers
                .iter()
                .find(|generation_cipher| generation_cipher.0 == number)
                .map(|generation_cipher| generation_cipher.1),
        };
        Ok((cipher.ok_or_else(|| RepoError::corrupt("the share does not name the cipher of its chunks"))?, None))
    }

    /// The cipher of each generation.
    pub(crate) fn ciphers(&self) -> Vec<(u32, Cipher)> {
        self.secrets.generations.iter().map(|(number, key)| (*number, key.cipher)).collect()
    }

    /// The secret for new file chunks: the domain's current generation, or a fallback if this client lacks it.
    pub(crate) fn newest_data_secret(&self) -> Under {
        let mut up_to_current = self.secrets.generations.range(..=self.domain.generation);
        up_to_current.next_back().map_or(self.newest_own_secret(), |(newest, _)| Under::Generation(*newest))
    }

    /// The secret that this one has replaced, if the client has it.
    pub(crate) fn secret_before(&self, secret: Under) -> Option<Under> {
        match secret {
            Under::Own(number) => {
                self.secrets.all_own().find(|own| own.number < number).map(|own| Under::Own(own.number))
            }
            Under::Generation(number) => {
                self.secrets.generations.range(..number).next_back().map(|(earlier, _)| Under::Generation(*earlier))
            }
        }
    }

    /// The secret for new tree nodes and private chunks.
    pub(crate) fn newest_own_secret(&self) -> Under {
        Under::Own(self.secrets.own.number)
    }

    /// Whether data of this length is encrypted with the client's own secret. Members could guess a short file, and
    /// deduplicating it saves little. Only a trusting domain shares one, and only if `may_be_shared`.
    pub(crate) fn encrypts_privately(&self, file_len: u64, may_be_shared: bool) -> bool {
        (self.domain.trust == Trust::Untrusting || !may_be_shared) && file_len < limits::PRIVATE_FILE_BYTES_MAX
    }

    pub(crate) fn pack_object(&self, name: ObjectName) -> ObjectKey {
        ObjectPrefix::Pack(self.domain.id).object(name)
    }

    pub(crate) fn segment_object(&self, name: ObjectName) -> ObjectKey {
        ObjectPrefix::Index(self.domain.id).object(name)
    }

    pub(crate) fn commit_object(&self, name: ObjectName) -> ObjectKey {
        ObjectPrefix::Snapshot(self.client).object(name)
    }

    /// The name of something in the local cache, which other repositories, clients
    /// and kinds never share.
    pub(crate) fn cache_name(&self, kind: &[u8; 4], parts: &[&[u8]]) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_keyed(&self.secrets.cache_key);
        hasher.update(kind).update(&self.repository.0).update(&self.client.0);
        for part in parts {
            hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
        }
        *hasher.finalize().as_bytes()
    }
}
