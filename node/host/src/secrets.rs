//! Key files that are encrypted with a passphrase, so that a stolen disk or a copy of it reveals no keys.
//!
//! Each file holds its own key derivation parameters, so a copy of it and the passphrase are enough to decrypt it.
//!
//! Invariant: an encrypted file stays encrypted when replaced. A new key file is encrypted if another one there is.

use std::{
    borrow::Cow,
    fmt,
    io::{self, IsTerminal as _, Read as _},
    path::{Path, PathBuf},
    process::Stdio,
    sync::{Mutex, MutexGuard, PoisonError},
};

use protocol::{
    codec::{self, blob::Blob},
    crypto::siv,
};
use zeroize::Zeroizing;

use super::OsRandom;
use crate::passphrase::{Kdf, Passphrase};

/// The prefix of an encrypted file, followed by a `Kdf` and the ciphertext. No plaintext key file starts with it.
const MAGIC: &[u8] = b"nuthseal\x01";
/// The variables that supply the passphrase without a prompt, from a file or a command's output.
const PASSPHRASE_FILE_VARIABLE: &str = "NUTHATCH_PASSPHRASE_FILE";
const PASSPHRASE_COMMAND_VARIABLE: &str = "NUTHATCH_PASSPHRASE_COMMAND";
/// The size limit for key files and passphrase files.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// A derived key with its parameters.
type DerivedKey = (Kdf, Zeroizing<[u8; 32]>);

/// Encrypts and decrypts the key files of one directory.
pub struct KeyFileCipher {
    directory: PathBuf,
    cache: Mutex<PassphraseCache>,
}

#[derive(Default)]
struct PassphraseCache {
    /// The passphrase, once it was needed.
    current: Option<Passphrase>,
    /// The new passphrase during a change.
    next: Option<Passphrase>,
    /// A cache of derived keys, because derivation is slow.
    derived_keys: Vec<DerivedKey>,
}

impl fmt::Debug for KeyFileCipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secrets({}, ..)", self.directory.display())
    }
}

impl KeyFileCipher {
    /// Creates the handler for the key files of a directory. The passphrase is asked for when it is first needed.
    pub fn of(directory: &Path) -> Self {
        Self { directory: directory.to_path_buf(), cache: Mutex::default() }
    }

    /// Whether a file of this name holds keys.
    pub fn is_key_file(name: &str) -> bool {
        [::env::client_files::KEYS, "identity", "admin.json"].contains(&name)
            || name.starts_with("domain-") && name.ends_with(".json")
    }

    /// Decrypts a file's content if it is an encrypted key file.
    pub fn decrypt_if_needed(&self, name: &str, bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        if is_encrypted(&bytes) && Self::is_key_file(name) { Ok(self.decrypt(name, &bytes)?.1) } else { Ok(bytes) }
    }

    /// Encrypts a key file's content for writing if the file on disk is encrypted, or if a new file needs a key. Any
    /// other content is returned as it is.
    pub fn encrypt_if_needed<'a>(&self, name: &str, bytes: &'a [u8]) -> io::Result<Cow<'a, [u8]>> {
        if !Self::is_key_file(name) {
            return Ok(Cow::Borrowed(bytes));
        }
        let key = match read_secret_file(&self.directory.join(name)) {
            // Another process may have encrypted it since it was read.
            Ok(existing) if is_encrypted(&existing) => Some(self.decrypt(name, &existing)?.0),
            Ok(_) => None,
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.key_for_new_file()?,
            Err(error) => return Err(error),
        };
        Ok(key.map_or(Cow::Borrowed(bytes), |key| Cow::Owned(encrypt(&key, name, bytes))))
    }

    /// The key for a new key file: that of another encrypted file in the directory, or a new one if a passphrase
    /// variable is set. `None` means that the file is written as plaintext.
    fn key_for_new_file(&self) -> io::Result<Option<DerivedKey>> {
        for name in self.key_file_names()? {
            let existing = read_secret_file(&self.directory.join(&name))?;
            if is_encrypted(&existing) {
                return Ok(Some(self.decrypt(&name, &existing)?.0));
            }
        }
        if !is_variable_set(PASSPHRASE_FILE_VARIABLE) && !is_variable_set(PASSPHRASE_COMMAND_VARIABLE) {
            return Ok(None);
        }
        // With a passphrase variable set, keys must never be written as plaintext.
        let mut cache = self.lock_cache();
        let passphrase = cache.passphrase(&self.directory)?;
        cache.derive_new_key(&passphrase).map(Some)
    }

    /// The names of the existing key files.
    pub fn key_file_names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.directory)? {
            names.extend(entry?.file_name().into_string().ok().filter(|name| Self::is_key_file(name)));
        }
        names.sort();
        Ok(names)
    }

    /// Derives a key from a new passphrase, which is from now on also tried for decryption.
    pub fn add_passphrase(&self, passphrase: &str) -> io::Result<DerivedKey> {
        let mut cache = self.lock_cache();
        let passphrase = Passphrase::new(passphrase);
        cache.next = Some(passphrase.clone());
        cache.derive_new_key(&passphrase)
    }

    /// Decrypts a file, and returns its key and plaintext.
    fn decrypt(&self, name: &str, bytes: &[u8]) -> io::Result<(DerivedKey, Vec<u8>)> {
        let damaged = || io::Error::other(format!("{name} is damaged: restore it from a copy"));
        let body = bytes.strip_prefix(MAGIC).ok_or_else(damaged)?;
        let (kdf, ciphertext): (Kdf, Blob) = codec::decode("sealed file", body).map_err(|_| damaged())?;
        let open = |key: &DerivedKey| siv::open("sealed file", &key.1, name.as_bytes(), &ciphertext.0).ok();
        let mut cache = self.lock_cache();
        for key in cache.derived_keys.iter().filter(|(cached_kdf, _)| *cached_kdf == kdf) {
            if let Some(plaintext) = open(key) {
                return Ok((key.clone(), plaintext));
            }
        }
        let current = cache.passphrase(&self.directory)?;
        // An interrupted change of the passphrase has left some files under the new one.
        let passphrases = [Some(current), cache.next.clone()];
        for spelling in passphrases.iter().flatten().flat_map(Passphrase::spellings) {
            let key = (kdf.clone(), kdf.derive(spelling).map_err(io::Error::other)?);
            if let Some(plaintext) = open(&key) {
                cache.derived_keys.push(key.clone());
                return Ok((key, plaintext));
            }
        }
        Err(io::Error::other(format!(
            "wrong passphrase for {name}. If a passphrase change was interrupted, run \
                 `nuthatch key change-passphrase` again"
        )))
    }

    fn lock_cache(&self) -> MutexGuard<'_, PassphraseCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PassphraseCache {
    /// The current passphrase, requested on first use.
    fn passphrase(&mut self, directory: &Path) -> io::Result<Passphrase> {
        match &self.current {
            Some(passphrase) => Ok(passphrase.clone()),
            None => Ok(self.current.insert(obtain_passphrase(directory)?).clone()),
        }
    }

    fn derive_new_key(&mut self, passphrase: &Passphrase) -> io::Result<DerivedKey> {
        let kdf = Kdf::new(&OsRandom);
        let key = (kdf.clone(), kdf.derive(passphrase.as_str()).map_err(io::Error::other)?);
        self.derived_keys.push(key.clone());
        Ok(key)
    }
}

/// Encrypts the content of a key file.
pub fn encrypt(key: &DerivedKey, name: &str, bytes: &[u8]) -> Vec<u8> {
    let sealed = Blob(siv::seal(&key.1, name.as_bytes(), bytes));
    [MAGIC, &codec::encode(&(&key.0, sealed))].concat()
}

/// Whether a key file is encrypted.
pub fn is_encrypted(bytes: &[u8]) -> bool {
    bytes.starts_with(MAGIC)
}

fn is_variable_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| !value.is_empty())
}

/// Gets the passphrase of a directory from `NUTHATCH_PASSPHRASE_FILE`, or else from `NUTHATCH_PASSPHRASE_COMMAND`, or
/// else from the terminal.
fn obtain_passphrase(directory: &Path) -> io::Result<Passphrase> {
    let value = |variable| std::env::var_os(variable).unwrap_or_default();
    let content = if is_variable_set(PASSPHRASE_FILE_VARIABLE) {
        let path = value(PASSPHRASE_FILE_VARIABLE);
        read_secret_file(Path::new(&path))
            .map_err(|error| error_with_context(&format!("cannot read {}", path.display()), &error))?
    } else if is_variable_set(PASSPHRASE_COMMAND_VARIABLE) {
        let failed = |error: &dyn fmt::Display| {
            error_with_context(&format!("{PASSPHRASE_COMMAND_VARIABLE} did not print a passphrase"), error)
        };
        let output = crate::os::shell(&value(PASSPHRASE_COMMAND_VARIABLE)).stderr(Stdio::inherit()).output();
        let output = output.map_err(|error| failed(&error))?;
        if !output.status.success() {
            return Err(failed(&output.status));
        }
        Zeroizing::new(output.stdout)
    } else if io::stdin().is_terminal() {
        let typed = rpassword::prompt_password(format!("Passphrase for {}: ", directory.display()))?;
        return Ok(Passphrase::new(&Zeroizing::new(typed)));
    } else {
        return Err(io::Error::other(format!(
            "its keys are encrypted, and there is no terminal to ask for the passphrase: set {PASSPHRASE_FILE_VARIABLE} or \
             {PASSPHRASE_COMMAND_VARIABLE}"
        )));
    };
    let passphrase =
        Passphrase::from_file(&content).map_err(|error| error_with_context("cannot read the passphrase", &error))?;
    passphrase.ok_or_else(|| io::Error::other("the passphrase is empty"))
}

/// Reads a file, up to `FILE_BYTES_MAX`, into memory that is zeroed on drop.
fn read_secret_file(path: &Path) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(Vec::new());
    std::fs::OpenOptions::new().read(true).open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn error_with_context(what: &str, error: &dyn fmt::Display) -> io::Error {
    io::Error::other(format!("{what}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_encrypted_with_the_raw_bytes_of_a_passphrase_file_still_open() {
        let raw = "\u{feff}cafe\u{301}";
        let kdf = Kdf::new(&OsRandom);
        let file = encrypt(&(kdf.clone(), kdf.derive(raw).unwrap()), "client", b"keys");
        let secrets = KeyFileCipher::of(Path::new("/unused"));
        secrets.lock_cache().current = Passphrase::from_file(format!("{raw}\r\n").as_bytes()).unwrap();
        assert_eq!(secrets.decrypt_if_needed("client", file).unwrap(), b"keys");
    }
}
