//! Builds the commands that the advice of health issues names, with the arguments that they need.
//!
//! A command is printed as it can be run. Only a value that the cluster cannot know, such as the path of a credential,
//! stays a placeholder in capitals.

use protocol::{
    ids::ClientId,
    record::{Storage, StorageFlag},
};

/// The region that needs no option.
const DEFAULT_REGION: &str = "us-east-1";

/// Quotes a name as one word of a POSIX shell. Orchestrators write advice without knowing the reader's system.
pub fn word(name: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_-./:@%+=,".contains(letter);
    if !name.is_empty() && name.chars().all(is_plain) {
        name.to_owned()
    } else {
        format!("'{}'", name.replace('\'', r"'\''"))
    }
}

/// Names a client in a command. The client chooses its own name, so its id replaces any that is not plain.
pub fn client_word(name: &str, client: &ClientId) -> String {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if is_plain && !name.starts_with('-') { name.to_owned() } else { client.short() }
}

/// A size as an argument, such as `3GB`. It is rounded up to a whole unit.
pub fn size_argument(bytes: u64) -> String {
    let units = [(1_000_000_000_000, "TB"), (1_000_000_000, "GB")];
    let (each, unit) = units.into_iter().find(|(each, _)| bytes >= *each).unwrap_or((1_000_000, "MB"));
    format!("{}{unit}", bytes.div_ceil(each).max(1))
}

/// The options with which `storage add` and `storage copy add` name a known location again.
pub fn location_options(location: &Storage) -> String {
    let mut options = format!("--endpoint {}", word(&location.url()));
    if location.region != DEFAULT_REGION {
        options += &format!(" --region {}", word(&location.region));
    }
    if location.virtual_host {
        options += " --virtual-host";
    }
    if location.has(StorageFlag::PlainHttp) {
        options += " --allow-http";
    }
    options + " --credentials-file FILE"
}

/// The sentence, without its full stop, that says how to fill an empty primary from its copies.
pub fn refill(storage: &Storage) -> String {
    // A built-in storage makes a new CA on a new disk.
    let ca_file = if storage.ca_certificates.is_empty() { "" } else { " --ca-file CA_FILE" };
    format!(
        "If its data is permanently lost and an empty disk or bucket has taken its place, `nuthatch storage add {} \
         --refill {}{ca_file}` lets its copies fill it again",
        word(&storage.name),
        location_options(storage)
    )
}

/// The sentence that says how to bring back the objects that were deleted from a bucket.
pub fn undelete(location: &str) -> String {
    format!(
        "On a versioned bucket, `nuthatch storage undelete {} --since 14d --credentials-file FILE --yes` brings deleted \
         objects back, with the credential of the bucket's owner.",
        word(location)
    )
}

/// The same for the built-in storage.
pub const RESTORE_TRASH: &str = "For a built-in storage, `nuthatch node restore-trash --config FILE --since 14d --yes` on \
    its machine brings deleted objects back.";

/// The advice for a primary that refuses uploads for lack of space.
pub fn free_space(storage: &str) -> String {
    format!(
        "Enlarge the disk or raise the quota, or run `nuthatch storage free {}` on the server to see what can go today. \
         A disk that has free bytes may lack inodes, which `df -i` shows. Do not delete objects by hand, because \
         snapshots share them.",
        word(storage)
    )
}

/// The advice for a primary that fails. `options` are its `location_options`.
pub fn check_storage(storage: &str, options: &str) -> String {
    format!(
        "Check the storage: it must be running, and its disk must be mounted and working. If its credential has changed, \
         run `nuthatch storage add {} --adopt {options}`.",
        word(storage)
    )
}

/// The `location_options` of a storage whose record is not at hand.
pub const UNKNOWN_LOCATION: &str = "--endpoint URL --credentials-file FILE";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units;

    #[test]
    fn a_name_stays_one_word() {
        assert_eq!(["usb-1", "my disk", "a';b", ""].map(word), ["usb-1", "'my disk'", r"'a'\'';b'", "''"]);
    }

    #[test]
    fn the_refill_command_names_the_storage_its_address_and_its_own_ca() {
        let mut storage = Storage {
            repository: protocol::ids::RepositoryId([1; 16]),
            name: "main".into(),
            endpoint: "https://nas.lan:9300".into(),
            region: DEFAULT_REGION.into(),
            bucket: "nuthatch".into(),
            prefix: "repository".into(),
            virtual_host: false,
            ca_certificates: Vec::new(),
            credential: Default::default(),
            more: Default::default(),
        };
        let command = "add main --refill --endpoint https://nas.lan:9300/nuthatch/repository --credentials-file FILE";
        assert!(refill(&storage).contains(&format!("{command}`")), "{}", refill(&storage));
        storage.ca_certificates.push(vec![1]);
        assert!(refill(&storage).contains(&format!("{command} --ca-file CA_FILE`")), "{}", refill(&storage));
    }

    #[test]
    fn a_size_argument_parses_and_is_never_smaller() {
        for bytes in [0, 1, 1_000_001, 999_999_999, 2_500_000_000, 7_000_000_000_001] {
            assert!(units::size(&size_argument(bytes)).unwrap() >= bytes, "{bytes}");
        }
    }
}
