//! The root key: unlocking it, and recreating an operator's directory from a copy of it.

use std::path::Path;

use actors_net::TrustAnchors;
use env::Env;
use node_host::passphrase::Passphrase;
use protocol::crypto::sign::Signer;

use crate::{
    error::CliError,
    home::{EncryptedKeyFile, KeyKind, OperatorHome, key_text},
    options::args::RootKeyArgs,
    session::OperatorSession,
    terminal::input,
};

impl RootKeyArgs {
    /// Reads the passphrase from the file, or from the terminal.
    pub fn passphrase(&self) -> Result<Passphrase, CliError> {
        input::passphrase(self.passphrase_file.as_deref(), "the root key")
    }

    /// Decrypts the root key.
    pub fn unlock(&self, session: &OperatorSession) -> Result<Signer, CliError> {
        Ok(session.home.open_root_key(&self.passphrase()?)?)
    }
}

/// The default name of an admin: the user's login name.
pub fn default_admin_name() -> String {
    std::env::var("USER").ok().filter(|user| !user.is_empty()).unwrap_or_else(|| "admin".into())
}

/// A decrypted copy of the root key, from which an operator's directory can be made.
pub struct RootKeyCopy {
    /// The key.
    pub root: Signer,
    /// Its file. The caller stores it once the cluster has accepted the key.
    pub encrypted: EncryptedKeyFile,
    /// The trust anchors of the copy, with those that the directory has for the same cluster.
    pub trust: TrustAnchors,
    cluster_name: String,
}

impl RootKeyCopy {
    /// Decrypts the copy, and refuses a directory that belongs to another cluster. It writes nothing.
    pub fn open(
        home: &OperatorHome,
        file: &Path,
        passphrase: &Passphrase,
        addresses: &[String],
    ) -> Result<Self, CliError> {
        Self::of(home, key_text::read(file)?, passphrase, addresses)
    }

    /// Decrypts a key that has been read already, and refuses a directory that belongs to another cluster. A directory
    /// of the same cluster contributes its name, trust anchors and addresses.
    pub fn of(
        home: &OperatorHome,
        encrypted: EncryptedKeyFile,
        passphrase: &Passphrase,
        addresses: &[String],
    ) -> Result<Self, CliError> {
        let root = encrypted.decrypt(KeyKind::Root, passphrase)?;

        let mut trust = encrypted.trust(addresses.to_vec())?;
        let mut cluster_name = "cluster".to_owned();
        match home.admin_key_and_cluster() {
            Ok((_, cluster)) if cluster.trust()?.root == trust.root => {
                let stored_trust = cluster.trust()?;
                cluster_name = cluster.name;
                trust.keyset_floor = stored_trust.keyset_floor;
                trust.later_root = stored_trust.later_root;
                trust
                    .addresses
                    .extend(stored_trust.addresses.into_iter().filter(|address| !addresses.contains(address)));
            }
            // No cluster has answered this directory yet, so an attempt with the wrong key must not tie it to one.
            Ok((_, cluster)) if cluster.trust()?.keyset_floor == 0 && !home.has_root_key() => {}
            _ => home.check_vacant()?,
        }
        Ok(Self { root, encrypted, trust, cluster_name })
    }

    /// Creates the operator's directory with an admin key of this name, or resumes doing so.
    pub fn create_home(&self, env: &Env, path: &Path, name: &str) -> Result<(), CliError> {
        let home = OperatorHome::of(env);
        home.make_private(path)?;
        home.create_admin_key(name, &*env.rng)?;
        Ok(home.save_cluster(&self.cluster_name, &self.trust)?)
    }
}
