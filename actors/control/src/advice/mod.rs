//! Advice: the commands that cure a problem, and the sentences around them that several messages share.
//!
//! Advice travels and is stored as text that suits any reader. `node_session::advice` adapts it to the one at hand.

mod cure;
pub mod sentences;

use protocol::{
    ids::ClientId,
    record::{Location, Storage},
};

pub use self::cure::Cure;
use self::sentences::with_details;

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

/// The sentence, without its full stop, that says how to fill an empty primary from its copies.
pub fn refill_advice(storage: &Storage) -> String {
    format!(
        "If its data is permanently lost and an empty disk or bucket has taken its place, {} \
         lets its copies fill it again",
        Cure::Refill(storage)
    )
}

/// The sentence that says how to bring back the objects that were deleted from a bucket.
pub fn undelete_advice(location: &str) -> String {
    format!(
        "On a versioned bucket, {} brings deleted objects back, with the credential of \
         the bucket's owner.",
        Cure::UndeleteObjects(location)
    )
}

/// The sentence that says how to bring back the objects that were deleted from the built-in storage.
pub fn restore_trash_advice() -> String {
    format!("For a built-in storage, {} on its machine brings deleted objects back.", Cure::RestoreTrash)
}

/// The advice for a primary that refuses uploads for lack of space.
pub fn free_space_advice(storage: &str) -> String {
    with_details(
        &format!("Run {} on the server to see what can go today.", Cure::FreeStorage(storage)),
        "Or enlarge the disk, or raise the quota. A disk that has free bytes may lack inodes, which `df -i` shows. Do \
         not delete objects by hand, because snapshots share them.",
    )
}

/// The advice for a primary that fails. Its record may not be at hand.
pub fn check_storage_advice(storage: &str, record: Option<&Storage>) -> String {
    with_details(
        "Check the storage: it must be running, and its disk must be mounted and working.",
        &format!("If its credential has changed, run {}.", Cure::AdoptStorage(storage, record)),
    )
}

/// The sentence, without its full stop, that says how to serve a disk or a remote. Other copies need no node.
pub fn serve_copy_advice(copy: &Location) -> Option<String> {
    if !copy.settings.is_removable {
        return None;
    }
    let (_, port) = copy.storage.endpoint.rsplit_once(':')?;
    let port: u16 = port.parse().ok()?;
    Some(format!(
        "Without systemd, the copy is served only while its node runs: on the server, start `nuthatch node run \
         --config FILE` with the file copy-{port}.toml, which is normally in ~/.config/nuthatch"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units;

    #[test]
    fn a_name_stays_one_word() {
        assert_eq!(["usb-1", "my disk", "a';b", ""].map(word), ["usb-1", "'my disk'", r"'a'\'';b'", "''"]);
    }

    #[test]
    fn a_machine_whose_name_could_be_a_field_or_an_option_is_named_by_its_id() {
        let client = ClientId([7; 16]);
        assert_eq!(client_word("ada-laptop.lan", &client), "ada-laptop.lan");
        for name in ["keep_last=1", "--yes", "my laptop"] {
            let command = format!("`nuthatch snapshot release-holds {} --snapshot 3fa9`", client.short());
            assert_eq!(Cure::ReleaseHolds(&client_word(name, &client), "3fa9").to_string(), command);
        }
    }

    #[test]
    fn the_refill_command_names_the_storage_its_address_and_its_own_ca() {
        let mut storage = Storage {
            repository: protocol::ids::RepositoryId([1; 16]),
            name: "main".into(),
            endpoint: "https://nas.lan:9300".into(),
            region: "us-east-1".into(),
            bucket: "nuthatch".into(),
            prefix: "repository".into(),
            virtual_host: false,
            ca_certificates: Vec::new(),
            credential: Default::default(),
            flags: 0,
            capacity: None,
            public: None,
            more: Default::default(),
        };
        let command = "add main --refill --endpoint https://nas.lan:9300/nuthatch/repository --credentials-file FILE";
        assert!(refill_advice(&storage).contains(&format!("{command}`")), "{}", refill_advice(&storage));
        storage.ca_certificates.push(vec![1]);
        assert!(
            refill_advice(&storage).contains(&format!("{command} --ca-file CA_FILE`")),
            "{}",
            refill_advice(&storage)
        );
    }

    #[test]
    fn a_size_argument_parses_and_is_never_smaller() {
        for bytes in [0, 1, 1_000_001, 999_999_999, 2_500_000_000, 7_000_000_000_001] {
            assert!(units::parse_size(&size_argument(bytes)).unwrap() >= bytes, "{bytes}");
        }
    }
}
