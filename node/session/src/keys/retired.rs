//! Names the locations that only a retired kit or key still opens.
//!
//! Nothing in a storage is encrypted again. A location opens with a new secret only after it has received an object
//! that was made for that secret, so a copy that is offline or gets no more backups keeps needing the old one.
//!
//! A round is one run in which the leader brings a copy up to date.

use actors_client::UsedStorages;
use node_host::text::escape_controls;
use protocol::record::Storage;

use crate::{command, error::CliError, session::OperatorSession, storage::storages};

const OTHER_COPIES: &str = "every copy that was removed, or was made by another program";

/// A location that the new recovery kit does not open yet.
pub struct OldKitLocation {
    /// The name of the storage or copy.
    pub name: String,
    /// Its description, and how long it needs the old kit.
    text: String,
}

/// Lists the locations in which a client's snapshots need its previous kit.
pub fn old_kit_only(used: &UsedStorages) -> Vec<OldKitLocation> {
    let of_storage = |storage: &Storage| {
        let is_current = storage.repository == used.current;
        let permanently = "permanently, because this machine no longer backs up to that storage";
        let name = escape_controls(&storage.name);
        let until = if is_current { "until this machine's next backup" } else { permanently };
        let mut locations =
            vec![OldKitLocation { name: storage.name.clone(), text: format!("the storage {name}, {until}") }];
        for copy in storage.copies() {
            let until = if !is_current {
                permanently
            } else if copy.settings.is_disk() {
                "until its disk is plugged in and has received that backup"
            } else {
                "until it has received that backup"
            };
            let text = format!("its copy {}, {until}", escape_controls(&copy.storage.name));
            locations.push(OldKitLocation { name: copy.storage.name, text });
        }
        locations
    };
    used.with_snapshots.iter().flat_map(of_storage).collect()
}

/// The note about these locations. `has_escrow` says that the machine has accepted a recovery key or an escrow key.
pub fn old_kit_note(locations: &[OldKitLocation], has_escrow: bool) -> String {
    let lines: String = locations.iter().map(|location| format!("  - {};\n", location.text)).collect();
    let unaffected = if has_escrow { "\nA recovery key or escrow that opens them is not affected." } else { "" };
    format!(
        "Through the cluster, the new kit opens all snapshots. With --from-storage, it does not open:\n\
         {lines}  - {OTHER_COPIES}.\n\
         If you have the old kit, keep it while any of these needs it.{unaffected}"
    )
}

/// The names of the copies of all storages, which have older ledger backups until their next round.
#[env::boxed]
pub async fn copy_names(session: &OperatorSession) -> Result<Vec<String>, CliError> {
    let copies = storages(session).await?.into_iter().flat_map(|storage| storage.copies());
    Ok(copies.map(|copy| copy.storage.name).collect())
}

/// Completes "only the old key opens the ledger backups in ...".
pub fn lagging_copies(names: &[String]) -> String {
    if names.is_empty() {
        return OTHER_COPIES.into();
    }
    let noun = if names.len() == 1 { "copy" } else { "copies" };
    format!(
        "the {noun} {} until the next round ({storage_copy_run}), and in {OTHER_COPIES}",
        escape_controls(&names.join(", ")),
        storage_copy_run = command!("nuthatch storage copy run NAME")
    )
}
