//! The admin key of a web service, which is stored only under a passphrase.

use env::Rng;
use node_host::passphrase::Passphrase;
use protocol::{failure::Failure, ids::PublicKey};
use zeroize::Zeroizing;

use super::{EncryptedKeyFile, KeyKind, OperatorHome};

const SERVICE_KEY_FILE: &str = "unlock.json";

impl OperatorHome {
    /// The key as it is stored, if the directory has one.
    pub fn service_key(&self) -> Result<Option<EncryptedKeyFile>, Failure> {
        self.read_json(SERVICE_KEY_FILE)
    }

    /// Creates and stores a new key. The caller must know that the previous one is no admin's.
    pub fn replace_service_key(&self, passphrase: &Passphrase, rng: &dyn Rng) -> Result<PublicKey, Failure> {
        let seed = Zeroizing::new(rng.array::<32>());
        let file = EncryptedKeyFile::encrypt(KeyKind::Service, &seed, None, passphrase, rng)?;
        self.write_json(SERVICE_KEY_FILE, &file)?;
        file.public()
    }

    /// Deletes a key that is no admin's any more.
    pub fn remove_service_key(&self) -> Result<(), Failure> {
        self.disk.remove(SERVICE_KEY_FILE).map_err(|error| self.io_failure("write", &error))
    }
}
