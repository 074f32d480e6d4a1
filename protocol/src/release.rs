//! Releases: the programs of one version, signed by the release key.
//!
//! Invariant: the download server is not trusted. A release is not bound to a cluster, so one key can serve many. The
//! root chooses that key, and an admin chooses the version.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, DecodeError, extensions::Extensions},
    crypto::sign::{self, Signed, Signer},
    ids::{Hash, PublicKey},
};

const WHAT: &str = "release";

/// The file list that the release key signs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The version that its programs report.
    pub version: String,
    /// The files, which are served from the same directory.
    pub files: Vec<ReleaseFile>,
    /// Extension fields.
    pub more: Extensions,
}

/// A program or a package.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseFile {
    /// As `InstallForm::file_name` makes it.
    pub name: String,
    /// In bytes.
    pub len: u64,
    /// BLAKE3 of its bytes.
    pub hash: Hash,
}

/// The form in which the program is installed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InstallForm {
    /// A single executable for Linux.
    Program,
    /// A Debian package.
    Package,
    /// A single executable for Windows. It also upgrades a program that the MSI has installed.
    WindowsProgram,
    /// A single executable for macOS.
    MacOsProgram,
}

impl InstallForm {
    /// The name of a release's file for an architecture: as `uname -m` calls that, or for a package as dpkg does.
    pub fn file_name(self, version: &str, architecture: &str) -> String {
        match self {
            Self::Program => format!("nuthatch-{version}-linux-{architecture}"),
            Self::Package => format!("nuthatch_{version}_{architecture}.deb"),
            Self::WindowsProgram => format!("nuthatch-{version}-windows-{architecture}.exe"),
            Self::MacOsProgram => format!("nuthatch-{version}-macos-{architecture}"),
        }
    }

    /// The form of a release file, given its name and version.
    pub fn of(name: &str, version: &str) -> Option<Self> {
        let is_word = |word: &str| !word.is_empty() && word.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_');
        [Self::Program, Self::Package, Self::WindowsProgram, Self::MacOsProgram].into_iter().find(|form| {
            let pattern = form.file_name(version, "*");
            let architecture =
                pattern.split_once('*').and_then(|(start, end)| name.strip_prefix(start)?.strip_suffix(end));
            architecture.is_some_and(is_word)
        })
    }
}

impl Release {
    /// The name of the file that has the release of a version.
    pub fn file_name(version: &str) -> String {
        format!("nuthatch-{version}.release")
    }

    /// The bytes of that file.
    pub fn sign(&self, key: &Signer) -> Vec<u8> {
        codec::encode(&Signed::new(key, sign::RELEASE, codec::encode(self)))
    }

    /// Decodes a release file, and checks that `key` signed it for `version`.
    pub fn verify(bytes: &[u8], key: &PublicKey, version: &str) -> Result<Self, DecodeError> {
        let forged = |reason| Err(DecodeError::Forged { what: WHAT, reason });
        let signed: Signed = codec::decode(WHAT, bytes)?;
        if signed.author != *key {
            return forged("it is not signed with the cluster's release key");
        }
        let release: Self = signed.verify_and_decode(WHAT, sign::RELEASE)?;
        release.more.check_critical(WHAT, &[])?;
        if release.version == version { Ok(release) } else { forged("it is for another version") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_with_wrong_key_version_or_flipped_bit_is_refused() {
        let key = Signer::from_seed(&[1; 32]);
        let other = Signer::from_seed(&[2; 32]);
        let files =
            vec![ReleaseFile { name: InstallForm::Program.file_name("1.2.0", "x86_64"), len: 1, hash: Hash::of(b"x") }];
        let release = Release { version: "1.2.0".into(), files, more: Extensions::default() };
        let bytes = release.sign(&key);
        assert_eq!(Release::verify(&bytes, &key.public(), "1.2.0").as_ref(), Ok(&release));
        Release::verify(&bytes, &key.public(), "1.3.0").unwrap_err();
        Release::verify(&release.sign(&other), &key.public(), "1.2.0").unwrap_err();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            Release::verify(&changed, &key.public(), "1.2.0").unwrap_err();
        }
    }

    #[test]
    fn files_are_known_by_their_names() {
        for (name, form) in [
            ("nuthatch-1.2.0-linux-x86_64", Some(InstallForm::Program)),
            ("nuthatch_1.2.0_arm64.deb", Some(InstallForm::Package)),
            ("nuthatch-1.2.0-windows-x86_64.exe", Some(InstallForm::WindowsProgram)),
            ("nuthatch-1.2.0-macos-aarch64", Some(InstallForm::MacOsProgram)),
            ("nuthatch-1.2.0-windows-x86_64.msi", None),
            ("nuthatch-1.2.0-linux-x86_64.part", None),
            ("nuthatch-1.2.0-rc1-linux-x86_64", None),
            ("nuthatch_1.2.0_.deb", None),
            ("nuthatch-1.2.0.release", None),
        ] {
            assert_eq!(InstallForm::of(name, "1.2.0"), form, "{name}");
        }
    }
}
