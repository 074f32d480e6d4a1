//! Passphrases, and the keys that Argon2id derives from them.

use std::io;

use argon2::{Algorithm, Argon2, Params, Version};
use data_encoding::HEXLOWER;
use env::Rng;
use protocol::failure::Failure;
use serde::{Deserialize, Serialize};
use unicode_normalization::UnicodeNormalization as _;
use zeroize::Zeroizing;

use crate::text_file;

/// The parameters for new keys: RFC 9106's second recommendation. A guess costs 64 MiB and a tenth of a second.
const MEMORY_KIB: u32 = 64 << 10;
const PASSES: u32 = 3;
const LANES: u32 = 4;
const MEMORY_KIB_WEAK: u32 = 64;
/// Limits on a file's parameters, so that a damaged file cannot exhaust the machine.
const MEMORY_KIB_MAX: u32 = 4 << 20;
const PASSES_MAX: u32 = 64;
const LANES_MAX: u32 = 64;

/// A passphrase, with the other spellings under which an existing key may be encrypted.
///
/// Keyboards and editors encode `é` as one code point or as two, so new keys use Unicode normalisation form C. The
/// oldest keys used the bytes as they came, including a byte order mark, and must keep opening.
#[derive(Clone)]
pub struct Passphrase {
    normalized: Zeroizing<String>,
    other_spellings: Vec<Zeroizing<String>>,
}

impl Passphrase {
    /// Takes a passphrase as it was typed.
    pub fn new(text: &str) -> Self {
        let mut passphrase = Self { normalized: Zeroizing::new(text.nfc().collect()), other_spellings: Vec::new() };
        passphrase.add_spelling(text);
        passphrase.add_spelling(&Zeroizing::new(text.nfd().collect::<String>()));
        passphrase
    }

    /// Takes the first line that is not blank from the content of a file. Returns `None` if there is no such line.
    pub fn from_file(bytes: &[u8]) -> io::Result<Option<Self>> {
        // The oldest keys come from the first line as it is, so that spelling is tried too.
        let raw = str::from_utf8(bytes).ok().and_then(|text| text.lines().next()).map(str::trim);
        let raw = raw.filter(|line| !line.is_empty());
        let text = match (text_file::decode(bytes), raw) {
            (Ok(text), _) => text,
            (Err(_), Some(raw)) => return Ok(Some(Self::new(raw))),
            (Err(error), None) => return Err(error),
        };
        let mut passphrase = text_file::first_line(&text).map(Self::new);
        if let Some((passphrase, raw)) = passphrase.as_mut().zip(raw) {
            passphrase.add_spelling(raw);
        }
        Ok(passphrase)
    }

    /// The spelling with which new keys are encrypted.
    pub fn as_str(&self) -> &str {
        &self.normalized
    }

    /// The spellings to try on an existing key. An ASCII passphrase from a plain file has only one.
    pub fn spellings(&self) -> impl Iterator<Item = &str> {
        [&self.normalized].into_iter().chain(&self.other_spellings).map(|text| text.as_str())
    }

    fn add_spelling(&mut self, text: &str) {
        if self.spellings().all(|spelling| spelling != text) {
            self.other_spellings.push(Zeroizing::new(text.into()));
        }
    }
}

/// Key derivation parameters, as stored in a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Kdf {
    name: String,
    memory_kib: u32,
    passes: u32,
    lanes: u32,
    salt: String,
}

impl Kdf {
    /// The default parameters with a random salt. Tests make hundreds of keys, so a debug build can use less memory.
    pub fn new(rng: &dyn Rng) -> Self {
        let salt: [u8; 16] = rng.array();
        let is_weak = cfg!(debug_assertions) && std::env::var_os("NUTHATCH_TEST_WEAK_KDF").is_some();
        Self {
            name: "argon2id".into(),
            memory_kib: if is_weak { MEMORY_KIB_WEAK } else { MEMORY_KIB },
            passes: PASSES,
            lanes: LANES,
            salt: HEXLOWER.encode(&salt),
        }
    }

    /// The parameters in binary: the memory in KiB (big-endian), the passes, the lanes and the salt.
    pub fn to_bytes(&self) -> Result<[u8; 22], Failure> {
        let mut bytes = self.memory_kib.to_be_bytes().to_vec();
        for number in [self.passes, self.lanes] {
            bytes.push(number.try_into().map_err(|_| damaged_kdf_error())?);
        }
        bytes.extend(HEXLOWER.decode(self.salt.as_bytes()).map_err(|_| damaged_kdf_error())?);
        if self.name != "argon2id" {
            return Err(damaged_kdf_error());
        }
        bytes.try_into().map_err(|_| damaged_kdf_error())
    }

    /// Parses the binary form that `to_bytes` writes.
    pub fn from_bytes(bytes: &[u8; 22]) -> Self {
        Self {
            name: "argon2id".into(),
            memory_kib: u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]),
            passes: bytes[4].into(),
            lanes: bytes[5].into(),
            salt: HEXLOWER.encode(&bytes[6..]),
        }
    }

    /// Derives the key from a passphrase, which takes a tenth of a second. Fails if the parameters exceed the limits.
    pub fn derive(&self, passphrase: &str) -> Result<Zeroizing<[u8; 32]>, Failure> {
        let is_supported = self.name == "argon2id"
            && self.memory_kib <= MEMORY_KIB_MAX
            && self.passes <= PASSES_MAX
            && self.lanes <= LANES_MAX;
        if !is_supported {
            return Err(damaged_kdf_error());
        }
        let salt = HEXLOWER.decode(self.salt.as_bytes()).map_err(|_| damaged_kdf_error())?;
        let mut key = Zeroizing::new([0; 32]);
        let params = Params::new(self.memory_kib, self.passes, self.lanes, None).map_err(|_| damaged_kdf_error())?;
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(passphrase.as_bytes(), &salt, &mut *key)
            .map_err(|_| damaged_kdf_error())?;
        Ok(key)
    }
}

fn damaged_kdf_error() -> Failure {
    Failure::corrupt("the file's key derivation parameters are damaged: restore it from a copy")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OsRandom;

    #[test]
    fn a_file_gives_the_normalized_passphrase_and_the_released_reading() {
        let spellings = |bytes: &[u8]| -> Vec<String> {
            Passphrase::from_file(bytes).unwrap().unwrap().spellings().map(str::to_owned).collect()
        };
        assert_eq!(spellings(b"horse\r\nnote\r\n"), ["horse"]);
        assert_eq!(spellings(b"\n horse\n"), ["horse"]);
        assert_eq!(spellings(b"\xff\xfeh\0i\0"), ["hi"]);
        assert_eq!(spellings(b"a\rb\r"), ["a", "a\rb"]);
        assert_eq!(spellings(b"ab\0c"), ["ab\0c"]);
        assert_eq!(spellings("\u{feff}e\u{301}\n".as_bytes()), ["\u{e9}", "e\u{301}", "\u{feff}e\u{301}"]);
        assert!(Passphrase::from_file(b" \n").unwrap().is_none());
    }

    #[test]
    fn absurd_parameters_are_refused_before_they_are_used() {
        let kdf = Kdf { memory_kib: u32::MAX, ..Kdf::new(&OsRandom) };
        assert_eq!(kdf.derive("x").unwrap_err().code, protocol::failure::Code::Corrupt);
    }
}
