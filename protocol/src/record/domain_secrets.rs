//! A domain's secrets, encrypted for admins and for members. Orchestrators relay them but cannot decrypt them.

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::Subject;
use crate::{
    codec::{self, DecodeError, extensions::Extensions},
    crypto::{
        encryption::{DecryptionKey, EncryptedToMany},
        siv,
    },
    format::keys::Generation,
    ids::{ClientId, DomainId, EncryptionKey},
    token::Welcome,
};

const WHAT: &str = "secrets of a domain";

/// All secrets of a domain, encrypted to the admins and the root, so that no single machine holds the only copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminSecrets {
    /// The domain.
    pub domain: DomainId,
    /// The newest generation in it.
    pub generation: u32,
    /// A `Welcome`.
    pub sealed: EncryptedToMany,
    /// Extension fields.
    pub more: Extensions,
}

impl AdminSecrets {
    /// Encrypts the secrets to the keys in `to`.
    pub fn encrypt(
        domain: DomainId,
        secrets: &Welcome,
        to: &[EncryptionKey],
        fill: &mut dyn FnMut(&mut [u8]),
    ) -> Result<Self, DecodeError> {
        let info = codec::encode(&Subject::AdminSecrets(domain));
        let sealed = EncryptedToMany::encrypt(to, &info, &Zeroizing::new(codec::encode(secrets)), fill)?;
        Ok(Self { domain, generation: secrets.newest_generation(), sealed, more: Extensions::default() })
    }

    /// Decrypts the secrets.
    pub fn decrypt(&self, key: &DecryptionKey) -> Result<Welcome, DecodeError> {
        let secrets: Welcome =
            codec::decode(WHAT, &self.sealed.decrypt(key, &codec::encode(&Subject::AdminSecrets(self.domain)))?)?;
        secrets.more.check_critical(WHAT, &[]).map(|()| secrets)
    }
}

/// The generations of a domain, encrypted for one member and its recovery kit.
///
/// An admin learns the recipients' keys from orchestrators. Decryption therefore also needs the domain's first secret,
/// so an orchestrator gains nothing by substituting its own keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberSecrets {
    /// The recipient.
    pub client: ClientId,
    /// The newest generation in it.
    pub generation: u32,
    /// A sequence of `Generation`s, with an inner encryption under the first generation.
    pub sealed: EncryptedToMany,
    /// Extension fields.
    pub more: Extensions,
}

impl MemberSecrets {
    /// Encrypts the generations of a domain to a member's keys.
    pub fn encrypt(
        client: ClientId,
        secrets: &Welcome,
        to: &[EncryptionKey],
        fill: &mut dyn FnMut(&mut [u8]),
    ) -> Result<Self, DecodeError> {
        let generations = Zeroizing::new(codec::encode(&secrets.generations));
        let inner = siv::seal(&*members_key(secrets)?, &client.0, &generations);
        let sealed = EncryptedToMany::encrypt(to, &codec::encode(&Subject::MemberSecrets(client)), &inner, fill)?;
        Ok(Self { client, generation: secrets.newest_generation(), sealed, more: Extensions::default() })
    }

    /// Decrypts the generations. `known` must contain the domain's first generation.
    pub fn decrypt(&self, key: &DecryptionKey, known: &Welcome) -> Result<Vec<Generation>, DecodeError> {
        let inner = self.sealed.decrypt(key, &codec::encode(&Subject::MemberSecrets(self.client)))?;
        codec::decode(WHAT, &Zeroizing::new(siv::open(WHAT, &*members_key(known)?, &self.client.0, &inner)?))
    }
}

/// A key derived from the first generation, which all past and present members have.
fn members_key(secrets: &Welcome) -> Result<Zeroizing<[u8; 32]>, DecodeError> {
    let first = secrets.generations.first();
    let first = first.ok_or_else(|| DecodeError::Malformed { what: WHAT, reason: "there are none".into() })?;
    Ok(Zeroizing::new(blake3::derive_key("nuthatch v2 member secrets", &first.secret)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{crypto::aead::Cipher, format::keys::IndexKeys};

    fn secrets(first: u8, count: u8) -> Welcome {
        let generation =
            |number: u8| Generation { number: number.into(), cipher: Cipher::Aes256Gcm, secret: [first + number; 32] };
        let generations = (0..count).map(generation).collect();
        Welcome { generations, index: IndexKeys::new([7; 32]), more: Extensions::default() }
    }

    #[test]
    fn member_secrets_need_the_members_key_and_the_first_generation() {
        let [member, kit, other] = [1, 2, 3].map(|seed| DecryptionKey::from_seed(&[seed; 32]));
        let all = secrets(10, 3);
        let to = [member.public(), kit.public()];
        let sealed = MemberSecrets::encrypt(ClientId([4; 16]), &all, &to, &mut |bytes| bytes.fill(5)).unwrap();
        for key in [&member, &kit] {
            assert!(sealed.decrypt(key, &secrets(10, 1)).unwrap() == all.generations);
        }
        assert!(sealed.decrypt(&other, &secrets(10, 1)).is_err(), "a member that has left");
        assert!(sealed.decrypt(&member, &secrets(20, 1)).is_err(), "an orchestrator that named its own key");
        let moved = MemberSecrets { client: ClientId([6; 16]), ..sealed };
        assert!(moved.decrypt(&member, &secrets(10, 1)).is_err());
    }
}
