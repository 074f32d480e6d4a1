//! The parts of printed recovery sheets that say how to reach a storage and its copies.

use node_host::text::{OPTION_BREAK, escape_controls, shell_word};
use protocol::record::{Location, Storage, StorageFlag};

pub use crate::remote::COPY_SUBDIRECTORY;
use crate::remote::RemoteAddress;

/// The bucket and the prefix in a directory that `setup` or `storage copy add` serves.
pub const BUILT_IN_BUCKET: &str = "nuthatch";
/// See [`BUILT_IN_BUCKET`].
pub const BUILT_IN_PREFIX: &str = "repository";

/// The directory or prefix that `setup` stores in.
pub const SETUP_SUBDIRECTORY: &str = "nuthatch";

/// Whether a location looks like a built-in storage: it has that storage's bucket and prefix, and its own CA.
pub fn is_built_in(storage: &Storage) -> bool {
    storage.bucket == BUILT_IN_BUCKET && storage.prefix == BUILT_IN_PREFIX && !storage.ca_certificates.is_empty()
}

/// The options that locate a storage, one for each line. `flag` is the option that takes the endpoint.
pub fn location_options(flag: &str, storage: &Storage) -> Vec<String> {
    let mut lines =
        vec![format!("{flag} {}", shell_word(&storage.endpoint)), format!("--bucket {}", shell_word(&storage.bucket))];
    if !storage.prefix.is_empty() {
        lines.push(format!("--prefix {}", shell_word(&storage.prefix)));
    }
    if storage.region != "us-east-1" {
        lines.push(format!("--region {}", shell_word(&storage.region)));
    }
    if storage.virtual_host {
        lines.push("--virtual-host".into());
    }
    if storage.has_flag(StorageFlag::PlainHttp) {
        lines.push("--allow-http".into());
    }
    if !storage.ca_certificates.is_empty() {
        lines.push("--ca-file CA_FILE".into());
    }
    lines
}

/// A storage's CA certificates in PEM, for `--ca-file`.
pub fn certificates(storage: &Storage) -> Vec<String> {
    let pem = |der: &Vec<u8>| {
        let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
        pem::encode_config(&pem::Pem::new("CERTIFICATE", der.clone()), config)
    };
    storage.ca_certificates.iter().map(pem).collect()
}

/// A command that begins with `start` and uses a storage, followed by the CA certificates that it needs.
pub fn command(start: &str, flag: &str, storage: &Storage) -> String {
    let options = location_options(flag, storage).join(OPTION_BREAK);
    let mut text = format!("  {start}{OPTION_BREAK}{options}{OPTION_BREAK}--credentials-file CREDENTIAL\n");
    if !storage.ca_certificates.is_empty() {
        text += &format!("\nFor this command, CA_FILE is a file with:\n\n{}", certificates(storage).join("\n"));
    }
    text
}

/// Says which programs and which login a new machine needs to read a remote.
pub fn remote_requirements(address: &str) -> &'static str {
    if RemoteAddress::parse(address).is_ok_and(|address| address.is_rclone()) {
        "On Linux, install rclone, and define that remote with `rclone config`."
    } else {
        "On Linux, install sshfs. You need the account's password, or a key of your own."
    }
}

/// The instructions for restoring from each copy of a storage with a recovery kit.
pub fn restore_from_copies(storage: &Storage) -> String {
    const RESTORE: &str = "nuthatch restore latest DIRECTORY --kit-file -";
    let section = |copy: &Location| {
        let name = escape_controls(&copy.storage.name);
        if let Some(address) = &copy.settings.remote {
            format!(
                "\nIf the storage is lost, use the copy \"{name}\".\n{}\n\n  {RESTORE}{OPTION_BREAK}--from-storage {}\n",
                remote_requirements(address),
                shell_word(address)
            )
        } else if copy.settings.is_removable {
            format!(
                "\nIf the storage is lost, mount the disk with the copy \"{name}\" and run:\n\n  {RESTORE}\
                 {OPTION_BREAK}--from-storage MOUNT_POINT\n"
            )
        } else {
            format!(
                "\nIf the storage is lost, use the copy \"{name}\", which has its own credential:\n\n{}",
                command(RESTORE, "--from-storage", &copy.storage)
            )
        }
    };
    storage.copies().iter().map(section).collect()
}
