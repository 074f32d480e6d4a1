//! Carries the binding key of a new recovery key to the command that sets it for a domain.
//!
//! The words are shown once and the key is set later, by its public half. Until then its binding key waits in the
//! operator's directory. It decrypts nothing.

use std::{io, path::Path};

use node_host::os;
use protocol::{
    crypto::sign::Signer,
    format::{escrow::EscrowKey, recovery_key::BindingKey},
    ids::DomainId,
};
use zeroize::Zeroizing;

use super::RecoveryKey;
use crate::{command, error::CliError, session::OperatorSession, terminal::output::write_secret_file};

fn binding_key_file_name(key: &EscrowKey) -> String {
    format!("new-recovery-key-{}", data_encoding::HEXLOWER.encode(&key.0.0[..8]))
}

impl RecoveryKey {
    /// Saves the binding key in the operator's directory, which is created if it is missing.
    pub fn save_binding_key(&self, home: &Path) -> Result<(), CliError> {
        let created = std::fs::create_dir_all(home).and_then(|()| os::make_dir_private(home));
        created.map_err(|error| CliError::file("create", home, &error))?;
        let text = Zeroizing::new(data_encoding::HEXLOWER.encode(&BindingKey::of(&self.words).0));
        write_secret_file(&home.join(binding_key_file_name(&self.public)), &text)
    }
}

/// The binding key that [`RecoveryKey::save_binding_key`] has saved for this public key, if any.
pub fn prepared_binding_key(session: &OperatorSession, key: &EscrowKey) -> Result<Option<BindingKey>, CliError> {
    let name = binding_key_file_name(key);
    let path = Path::new(&session.home.location()).join(&name);
    let text = match session.env().disk.read(&name) {
        Ok(text) => Zeroizing::new(text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(CliError::file("read", &path, &error)),
    };
    let bytes = data_encoding::HEXLOWER.decode(&text).ok().and_then(|bytes| bytes.try_into().ok());
    let damaged = || {
        CliError::invalid(format!("{} is damaged", path.display())).hint(format!(
            "Type the recovery key instead: {}",
            command!("nuthatch escrow set DOMAIN --kit-file -").line()
        ))
    };
    bytes.map(|bytes| Some(BindingKey(bytes))).ok_or_else(damaged)
}

/// Sets a domain's key: as a recovery key if it was prepared here, and otherwise as an escrow key.
pub async fn set_escrow_key(
    session: &OperatorSession,
    domain: &DomainId,
    key: EscrowKey,
    root: &Signer,
) -> Result<(), CliError> {
    match prepared_binding_key(session, &key)? {
        Some(binding_key) => set_recovery_key(session, domain, key, &binding_key, root).await,
        None => Ok(session.operator.set_escrow(domain, Some(key), root).await?),
    }
}

/// Sets a domain's recovery key, and deletes the prepared binding key.
#[env::boxed]
pub async fn set_recovery_key(
    session: &OperatorSession,
    domain: &DomainId,
    key: EscrowKey,
    binding_key: &BindingKey,
    root: &Signer,
) -> Result<(), CliError> {
    session.operator.set_recovery_key(domain, key, binding_key, root).await?;
    let name = binding_key_file_name(&key);
    match session.env().disk.remove(&name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(CliError::file("delete", &Path::new(&session.home.location()).join(name), &error))
        }
        _ => Ok(()),
    }
}
