//! A key file that is encrypted with a passphrase.
//!
//! The file is JSON: a version, the public key, Argon2id's parameters and salt, and the encrypted seed. Each file has
//! its own random salt, so each derived key encrypts only one message.

use actors_net::TrustAnchors;
use data_encoding::HEXLOWER;
use env::Rng;
use node_host::passphrase::{Kdf, Passphrase};
use protocol::{
    crypto::{encryption, sign::Signer},
    failure::Failure,
    ids::PublicKey,
};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{FILE_VERSION, key_text};

/// The first byte of a root key in binary, without and with the cluster's first root key. Printed sheets have it.
const FIRST_ROOT_FORM: u8 = 1;
const LATER_ROOT_FORM: u8 = 2;
/// The length of the encrypted seed with its tag.
const ENCRYPTED_SEED_BYTES: usize = 48;

/// The purpose of a key. The kinds are not interchangeable.
#[derive(Debug, Clone, Copy)]
pub enum KeyKind {
    /// It signs keysets.
    Root,
    /// It signs programs.
    Release,
    /// It is the admin key of a web service.
    Service,
}

impl KeyKind {
    fn name(self) -> &'static str {
        match self {
            Self::Root => "root key",
            Self::Release => "release key",
            Self::Service => "web service key",
        }
    }
}

/// The JSON content of a key file.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EncryptedKeyFile {
    kind: String,
    version: u32,
    public: String,
    /// The root key by which the cluster is named, if this is a later one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    first: Option<String>,
    kdf: Kdf,
    /// Seed and tag, ChaCha20-Poly1305, with the public key as associated data.
    sealed: String,
}

impl EncryptedKeyFile {
    /// Encrypts a seed. Takes a tenth of a second.
    pub fn encrypt(
        kind: KeyKind,
        seed: &[u8; 32],
        first_root: Option<PublicKey>,
        passphrase: &Passphrase,
        rng: &dyn Rng,
    ) -> Result<Self, Failure> {
        let kdf = Kdf::new(rng);
        let public = Signer::from_seed(seed).public();
        let mut buffer = seed.to_vec();
        let key = kdf.derive(passphrase.as_str())?;
        encryption::seal_in_place(&key, &encryption::counter_nonce(0), &public.0, &mut buffer);
        Ok(Self {
            kind: format!("nuthatch {}", kind.name()),
            version: FILE_VERSION,
            public: public.to_string(),
            first: first_root.map(|first_root| first_root.to_string()),
            kdf,
            sealed: HEXLOWER.encode(&buffer),
        })
    }

    /// A root key in binary: its form, the key derivation, the encrypted seed, and the public keys.
    pub(super) fn to_bytes(&self) -> Result<Vec<u8>, Failure> {
        let sealed = HEXLOWER.decode(self.sealed.as_bytes()).ok().filter(|sealed| sealed.len() == ENCRYPTED_SEED_BYTES);
        let first_root: Option<PublicKey> =
            self.first.as_deref().map(str::parse).transpose().map_err(|_| damaged_key_file())?;
        let mut bytes = vec![if first_root.is_some() { LATER_ROOT_FORM } else { FIRST_ROOT_FORM }];
        bytes.extend(self.kdf.to_bytes()?);
        bytes.extend(sealed.ok_or_else(damaged_key_file)?);
        bytes.extend([self.public()?].into_iter().chain(first_root).flat_map(|key| key.0));
        Ok(bytes)
    }

    /// Parses the binary form that `to_bytes` writes. It returns `None` until the bytes are complete, and ignores any
    /// that follow.
    pub(super) fn from_bytes(bytes: &[u8]) -> Result<Option<Self>, Failure> {
        let Some((form, rest)) = bytes.split_first() else { return Ok(None) };
        if ![FIRST_ROOT_FORM, LATER_ROOT_FORM].contains(form) {
            return Err(Failure::invalid("this root key was printed by a newer program: update nuthatch"));
        }
        let read = || {
            let (kdf, rest) = rest.split_first_chunk()?;
            let (sealed, rest) = rest.split_first_chunk::<ENCRYPTED_SEED_BYTES>()?;
            let (public, rest) = rest.split_first_chunk()?;
            let first_root = if *form == LATER_ROOT_FORM { Some(PublicKey(*rest.first_chunk()?)) } else { None };
            Some(Self {
                kind: format!("nuthatch {}", KeyKind::Root.name()),
                version: FILE_VERSION,
                public: PublicKey(*public).to_string(),
                first: first_root.map(|first_root| first_root.to_string()),
                kdf: Kdf::from_bytes(kdf),
                sealed: HEXLOWER.encode(sealed),
            })
        };
        Ok(read())
    }

    /// The public half.
    pub fn public(&self) -> Result<PublicKey, Failure> {
        self.public.parse().map_err(|_| damaged_key_file())
    }

    /// The trust anchors that follow from this file alone.
    pub fn trust(&self, addresses: Vec<String>) -> Result<TrustAnchors, Failure> {
        let first_root: Option<PublicKey> =
            self.first.as_deref().map(str::parse).transpose().map_err(|_| damaged_key_file())?;
        let public = self.public()?;
        Ok(TrustAnchors {
            later_root: first_root.map(|_| public),
            ..TrustAnchors::new(first_root.unwrap_or(public), 0, addresses)
        })
    }

    /// Decrypts the key.
    pub fn decrypt(&self, kind: KeyKind, passphrase: &Passphrase) -> Result<Signer, Failure> {
        self.decrypt_seed(kind, passphrase).map(|seed| Signer::from_seed(&seed))
    }

    /// Decrypts the key's secret bytes.
    pub fn decrypt_seed(&self, kind: KeyKind, passphrase: &Passphrase) -> Result<Zeroizing<[u8; 32]>, Failure> {
        let name = kind.name();
        if self.kind.strip_prefix("nuthatch ") != Some(name) {
            return Err(Failure::invalid(format!("this file holds a {:?}, not a {name}", self.kind)));
        }
        if self.version != FILE_VERSION {
            return Err(Failure::invalid(format!(
                "this is a {name} of version {}, but this program knows version {FILE_VERSION}: update nuthatch",
                self.version
            )));
        }
        let public = self.public()?;
        let encrypted = HEXLOWER.decode(self.sealed.as_bytes()).map_err(|_| damaged_key_file())?;
        let typed = passphrase.as_str();
        let printed = key_text::printed_passphrase(typed).filter(|printed| printed.as_str() != typed);
        for spelling in passphrase.spellings().chain(printed.as_ref().map(|printed| printed.as_str())) {
            let key = self.kdf.derive(spelling)?;
            let mut buffer = Zeroizing::new(encrypted.clone());
            if encryption::open_in_place(name, &key, &encryption::counter_nonce(0), &public.0, &mut buffer).is_ok() {
                return Ok(Zeroizing::new(buffer.as_slice().try_into().map_err(|_| damaged_key_file())?));
            }
        }
        let advice = if matches!(kind, KeyKind::Root) { LOST_ROOT_PASSPHRASE } else { "" };
        Err(Failure::denied(format!("wrong passphrase for the {name}{advice}")))
    }
}

const LOST_ROOT_PASSPHRASE: &str = ". A forgotten one cannot be reset. Backups and restores go on without it, but a lost \
                                    cluster cannot be rebuilt, so secure each machine's recovery kit and follow \
                                    \"A lost root key or passphrase\" in the manual";

fn damaged_key_file() -> Failure {
    Failure::corrupt("the key file is damaged: restore it from a copy")
}

#[cfg(test)]
mod tests {
    use node_host::OsRandom;

    use super::*;

    #[test]
    fn a_passphrase_opens_its_key_in_either_unicode_form() {
        let [composed, decomposed] = ["caf\u{e9}", "cafe\u{301}"].map(Passphrase::new);
        let mut file = EncryptedKeyFile::encrypt(KeyKind::Root, &[7; 32], None, &decomposed, &OsRandom).unwrap();
        file.decrypt(KeyKind::Root, &composed).unwrap();

        // The oldest keys were derived from the bytes as they were typed.
        let key = file.kdf.derive("cafe\u{301}").unwrap();
        let mut buffer = vec![7; 32];
        encryption::seal_in_place(&key, &encryption::counter_nonce(0), &file.public().unwrap().0, &mut buffer);
        file.sealed = HEXLOWER.encode(&buffer);
        file.decrypt(KeyKind::Root, &decomposed).unwrap();
        file.decrypt(KeyKind::Root, &composed).unwrap();
    }

    #[test]
    fn only_the_passphrase_opens_it() {
        let seed = [7; 32];
        let file = EncryptedKeyFile::encrypt(KeyKind::Root, &seed, None, &Passphrase::new("correct horse"), &OsRandom)
            .unwrap();
        let text = serde_json::to_string(&file).unwrap();
        assert!(!text.contains(&HEXLOWER.encode(&seed)));
        let mut read: EncryptedKeyFile = serde_json::from_str(&text).unwrap();
        assert_eq!(
            read.decrypt(KeyKind::Root, &Passphrase::new("correct horse")).unwrap().public(),
            Signer::from_seed(&seed).public()
        );
        let wrong = read.decrypt(KeyKind::Root, &Passphrase::new("correct hors")).unwrap_err();
        assert_eq!(wrong.code, protocol::failure::Code::Denied);
        assert!(wrong.message.contains("A lost root key or passphrase"), "{}", wrong.message);
        read.decrypt(KeyKind::Release, &Passphrase::new("correct horse")).unwrap_err();
        // The public half is bound to it.
        read.public = Signer::from_seed(&[8; 32]).public().to_string();
        read.decrypt(KeyKind::Root, &Passphrase::new("correct horse")).unwrap_err();
    }
}
