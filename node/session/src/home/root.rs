//! The root key in the operator's directory: its creation, its import from a copy, and its rotation.

use env::Rng;
use node_host::passphrase::Passphrase;
use protocol::{crypto::sign::Signer, failure::Failure, ids::PublicKey};

use super::{EncryptedKeyFile, KeyKind, OperatorHome};
use crate::error::CliError;

const ROOT_FILE: &str = "root.json";
const NEXT_ROOT_FILE: &str = "root-next.json";
/// The empty file in the operator's directory which says that a household's first sheet exists.
const HOUSEHOLD_FILE: &str = "sheet-household";

impl OperatorHome {
    /// Creates and encrypts the root key, or decrypts the one that an interrupted attempt left.
    pub fn open_or_create_root_key(&self, passphrase: &Passphrase, rng: &dyn Rng) -> Result<Signer, Failure> {
        self.open_or_create_key(ROOT_FILE, None, passphrase, rng)
    }

    /// Creates or decrypts the next root key of the cluster whose first root key is `first_root`.
    pub fn open_or_create_next_root(
        &self,
        first_root: PublicKey,
        passphrase: &Passphrase,
        rng: &dyn Rng,
    ) -> Result<Signer, Failure> {
        self.open_or_create_key(NEXT_ROOT_FILE, Some(first_root), passphrase, rng).map_err(|failure| match self.disk.exists(NEXT_ROOT_FILE) {
            Ok(true) => Failure::new(
                failure.code,
                format!(
                    "{NEXT_ROOT_FILE} is left from an interrupted rotation, and needs the passphrase chosen then: {failure}. \
                         If you have forgotten it, and `admin list` still shows the old key, delete the file"
                ),
            ),
            _ => failure,
        })
    }

    /// Whether the directory has a root key, or cannot be shown to lack one.
    pub fn has_root_key(&self) -> bool {
        self.disk.exists(ROOT_FILE).unwrap_or(true)
    }

    /// The root key as it is stored, if the directory has it.
    pub fn encrypted_root_key(&self) -> Result<Option<EncryptedKeyFile>, Failure> {
        self.read_json(ROOT_FILE)
    }

    /// Whether an interrupted rotation has left a next root key.
    pub fn has_next_root_key(&self) -> bool {
        self.disk.exists(NEXT_ROOT_FILE).unwrap_or(false)
    }

    /// Decrypts the root key in the file `name`, or creates it there if the file is missing. `first_root` is the
    /// cluster's first root key, if the new one is a later one.
    fn open_or_create_key(
        &self,
        name: &str,
        first_root: Option<PublicKey>,
        passphrase: &Passphrase,
        rng: &dyn Rng,
    ) -> Result<Signer, Failure> {
        if let Some(encrypted) = self.read_json::<EncryptedKeyFile>(name)? {
            return encrypted.decrypt(KeyKind::Root, passphrase);
        }
        let seed = zeroize::Zeroizing::new(rng.array::<32>());
        self.write_json(name, &EncryptedKeyFile::encrypt(KeyKind::Root, &seed, first_root, passphrase, rng)?)?;
        Ok(Signer::from_seed(&seed))
    }

    /// Decrypts the existing root key.
    pub fn open_root_key(&self, passphrase: &Passphrase) -> Result<Signer, Failure> {
        let encrypted = self.read_json::<EncryptedKeyFile>(ROOT_FILE)?.ok_or_else(|| {
            Failure::not_found(format!(
                "the root key is not in {}: run this where the cluster was created, or copy its {ROOT_FILE} there",
                self.location()
            ))
        })?;
        encrypted.decrypt(KeyKind::Root, passphrase)
    }

    /// Installs a root key, and keeps the previous one in a separate file.
    pub fn put_root_key(&self, encrypted: &EncryptedKeyFile) -> Result<(), Failure> {
        if let Some(previous) = self.read_json::<EncryptedKeyFile>(ROOT_FILE)?
            && previous.public()? != encrypted.public()?
        {
            self.write_json(&format!("root-{}.json", previous.public()?.short()), &previous)?;
        }
        self.write_json(ROOT_FILE, encrypted)
    }

    /// Completes a rotation by making the next root key current.
    pub fn advance_root_key(&self) -> Result<(), Failure> {
        if let Some(next) = self.read_json::<EncryptedKeyFile>(NEXT_ROOT_FILE)? {
            self.put_root_key(&next)?;
            // A household's first sheet has the passphrase of the former key.
            self.disk.remove(HOUSEHOLD_FILE).map_err(|error| self.io_failure("write", &error))?;
        }
        self.disk.remove(NEXT_ROOT_FILE).map_err(|error| self.io_failure("write", &error))
    }

    /// Whether a first sheet has the root key's passphrase and the recovery key.
    pub fn is_household(&self) -> bool {
        self.disk.exists(HOUSEHOLD_FILE).unwrap_or(false)
    }

    /// Records that such a sheet exists.
    pub fn mark_household(&self) -> Result<(), CliError> {
        Ok(self.disk.replace(HOUSEHOLD_FILE, b"").map_err(|error| self.io_failure("write", &error))?)
    }

    /// Removes what `HouseholdKeys::save` has stored. Call it only if no cluster was created with that root key.
    pub fn discard_household_keys(&self) -> Result<(), CliError> {
        for name in [HOUSEHOLD_FILE, ROOT_FILE] {
            self.disk.remove(name).map_err(|error| self.io_failure("write", &error))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use env::Disk as _;
    use node_host::MemoryDir;

    use super::*;

    /// A key file that only names its public key, so that no key has to be derived.
    fn key_file(number: u8) -> EncryptedKeyFile {
        let mut bytes = [number; 103];
        bytes[0] = 1;
        EncryptedKeyFile::from_bytes(&bytes).unwrap().unwrap()
    }

    #[test]
    fn a_rotation_keeps_the_former_key_and_ends_the_first_sheet() {
        let disk = Arc::new(MemoryDir::default());
        let home = OperatorHome::on_disk(disk.clone());
        let current = || home.encrypted_root_key().unwrap().unwrap().public().unwrap();
        let former_file = format!("root-{}.json", PublicKey([1; 32]).short());
        disk.replace(HOUSEHOLD_FILE, b"").unwrap();
        home.put_root_key(&key_file(1)).unwrap();
        home.put_root_key(&key_file(1)).unwrap();
        home.advance_root_key().unwrap();
        assert!(disk.exists(HOUSEHOLD_FILE).unwrap() && !disk.exists(&former_file).unwrap());

        // A next key that cannot be read may be the only one that the cluster accepts.
        disk.replace(NEXT_ROOT_FILE, b"damaged").unwrap();
        assert!(home.advance_root_key().is_err() && home.has_next_root_key());
        assert_eq!(current(), PublicKey([1; 32]));

        home.write_json(NEXT_ROOT_FILE, &key_file(2)).unwrap();
        home.advance_root_key().unwrap();
        assert_eq!(current(), PublicKey([2; 32]));
        let former: EncryptedKeyFile = home.read_json(&former_file).unwrap().unwrap();
        assert_eq!(former.public().unwrap(), PublicKey([1; 32]));
        assert!(!disk.exists(HOUSEHOLD_FILE).unwrap() && !home.has_next_root_key());
    }
}
