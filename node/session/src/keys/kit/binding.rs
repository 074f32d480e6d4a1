//! Carries the binding key and the hybrid key of a new recovery key to the command that sets it for a domain.
//!
//! The words are shown once and the key is set later, by its public X25519 half. Until then its binding key and its
//! public hybrid key wait in the operator's directory. They decrypt nothing.

use std::{io, path::Path};

use node_host::os;
use protocol::{
    codec::blob::Blob,
    crypto::{encryption::HybridKey, sign::Signer},
    format::{
        escrow::{EscrowKey, EscrowRecipient},
        recovery_key::BindingKey,
    },
    ids::{DomainId, Hash},
    kit_words::KitWords,
};
use zeroize::Zeroizing;

use super::RecoveryKey;
use crate::{command, error::CliError, session::OperatorSession, terminal::output::write_secret_file};

/// The parts of a recovery key that a domain needs.
pub struct PreparedRecoveryKey {
    /// Its public halves.
    pub recipient: EscrowRecipient,
    /// The key with which it vouches for a domain.
    pub binding_key: BindingKey,
}

impl PreparedRecoveryKey {
    /// Derives them from the words.
    pub fn of(words: &KitWords) -> Self {
        Self { recipient: EscrowRecipient::of(&words.kit().decryption_key()), binding_key: BindingKey::of(words) }
    }

    /// The binding key, the hybrid key and the hash of both, in hexadecimal.
    ///
    /// A damaged hybrid key would still encrypt, but the words would open nothing.
    fn encode(&self) -> Zeroizing<String> {
        let hybrid = self.recipient.hybrid.as_ref().map_or(&[][..], |hybrid| &hybrid.0.0[..]);
        let keys = Zeroizing::new([&self.binding_key.0[..], hybrid].concat());
        let bytes = Zeroizing::new([&keys[..], &Hash::of(&keys).0[..]].concat());
        Zeroizing::new(data_encoding::HEXLOWER.encode(&bytes))
    }

    fn decode(key: EscrowKey, text: &[u8]) -> Option<Self> {
        let bytes = Zeroizing::new(data_encoding::HEXLOWER.decode(text).ok()?);
        let (binding_key, rest) = bytes.split_first_chunk()?;
        let hybrid = rest.get(..HybridKey::LEN).map(|hybrid| HybridKey(Blob(hybrid.to_vec())));
        let prepared = Self { recipient: EscrowRecipient { key, hybrid }, binding_key: BindingKey(*binding_key) };
        // An old file has the binding key alone.
        let is_intact = rest.is_empty() || prepared.encode().as_bytes() == text;
        is_intact.then_some(prepared)
    }
}

fn binding_key_file_name(key: &EscrowKey) -> String {
    format!("new-recovery-key-{}", data_encoding::HEXLOWER.encode(&key.0.0[..8]))
}

impl RecoveryKey {
    /// Saves the binding key and the hybrid key in the operator's directory, which is created if it is missing.
    pub fn save_binding_key(&self, home: &Path) -> Result<(), CliError> {
        let created = std::fs::create_dir_all(home).and_then(|()| os::make_dir_private(home));
        created.map_err(|error| CliError::file("create", home, &error))?;
        let text = PreparedRecoveryKey::of(&self.words).encode();
        write_secret_file(&home.join(binding_key_file_name(&self.public)), &text)
    }
}

/// The keys that [`RecoveryKey::save_binding_key`] has saved for this public key, if any.
pub fn prepared_recovery_key(
    session: &OperatorSession,
    key: &EscrowKey,
) -> Result<Option<PreparedRecoveryKey>, CliError> {
    let name = binding_key_file_name(key);
    let path = Path::new(&session.home.location()).join(&name);
    let text = match session.env().disk.read(&name) {
        Ok(text) => Zeroizing::new(text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(CliError::file("read", &path, &error)),
    };
    let damaged = || {
        CliError::invalid(format!("{} is damaged", path.display())).hint(format!(
            "Type the recovery key instead: {}",
            command!("nuthatch escrow set DOMAIN --kit-file -").line()
        ))
    };
    PreparedRecoveryKey::decode(*key, &text).map(Some).ok_or_else(damaged)
}

/// Sets a domain's key: as a recovery key if it was prepared here, and otherwise as an escrow key.
pub async fn set_escrow_key(
    session: &OperatorSession,
    domain: &DomainId,
    key: EscrowKey,
    root: &Signer,
) -> Result<(), CliError> {
    match prepared_recovery_key(session, &key)? {
        Some(prepared) => set_recovery_key(session, domain, &prepared.recipient, &prepared.binding_key, root).await,
        None => Ok(session.operator.set_escrow(domain, Some(&key.into()), root).await?),
    }
}

/// Sets a domain's recovery key, and deletes the prepared binding key.
#[env::boxed]
pub async fn set_recovery_key(
    session: &OperatorSession,
    domain: &DomainId,
    recipient: &EscrowRecipient,
    binding_key: &BindingKey,
    root: &Signer,
) -> Result<(), CliError> {
    session.operator.set_recovery_key(domain, recipient, binding_key, root).await?;
    let name = binding_key_file_name(&recipient.key);
    match session.env().disk.remove(&name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(CliError::file("delete", &Path::new(&session.home.location()).join(name), &error))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::{PreparedRecoveryKey, RecoveryKey};

    #[test]
    fn prepared_key_with_a_changed_digit_is_refused() {
        let key = RecoveryKey::generate();
        let prepared = PreparedRecoveryKey::of(&key.words);
        let text = prepared.encode().as_bytes().to_vec();
        let decode = |text: &[u8]| PreparedRecoveryKey::decode(key.public, text).map(|decoded| decoded.recipient);
        assert_eq!(decode(&text), Some(prepared.recipient));
        assert_eq!(decode(&text[..64]), Some(key.public.into()), "a file without a hybrid key");
        assert_eq!(decode(&text[..text.len() - 64]), None);
        for position in [0, 1000, text.len() - 1] {
            let mut damaged = text.clone();
            damaged[position] = if text[position] == b'0' { b'1' } else { b'0' };
            assert_eq!(decode(&damaged), None, "{position}");
        }
    }
}
