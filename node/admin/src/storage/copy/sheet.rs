//! The administrator's recovery sheet, which says how to rebuild the cluster from each location. It holds no secret.

use node_host::{human, text::safe};
use node_session::{
    error::CliError,
    session::OperatorSession,
    storage::{recovery, storages},
};

/// The note that follows each change of a storage's locations.
pub const OUTDATED: &str = "Note: Printed recovery kits and sheets do not show this change; the kits' words stay valid. \
    Print them again with `nuthatch storage copy list --sheet` here, and `nuthatch key export` on each machine.";

const REBUILD: &str = "nuthatch cluster rebuild --root-key root.json --orchestrator HOST:PORT#CODE";

/// The sheet as plain text.
pub async fn text(session: &OperatorSession) -> Result<String, CliError> {
    let (_, keyset) = session.operator.keyset().await?;
    let mut text = format!(
        "Recovery sheet of the cluster {:?}, as of {}\n\n\
         Keep it with root.json, away from the server. Print it again when a copy is\n\
         added, promoted or removed.\n\n\
         If the server is lost, start a new orchestrator with an empty data directory,\n\
         which prints its CODE. Connect every location that is left, and run the command\n\
         of the newest one. It compares them, and stops if another has newer backups.\n\
         Of several disks, use the one that was updated last. Each command first shows\n\
         a preview with the date of its location; --yes then rebuilds the cluster.\n\
         To practice, replace --orchestrator and its value with --rehearse, which\n\
         changes nothing. A real rebuild takes the copies away from the old server.\n\
         Machines look for the orchestrators at {}.\n",
        keyset.name,
        human::time(session.env().clock.now()),
        safe(&session.operator.trust().addresses.join(", "))
    );
    for storage in storages(session).await? {
        for location in storage.locations() {
            let role = if location.slot == storage.primary().slot { "the primary" } else { "a copy" };
            text += &format!("\n{:?} is {role} of the storage {:?}:\n\n", location.storage.name, storage.name);
            text += &recovery::command(REBUILD, "--endpoint", &location.storage);
            text += if location.settings.is_removable {
                "\nThis is a disk. First serve its directory nuthatch-copy as a built-in storage.\n\
                     CREDENTIAL is its file access/credentials.\n\nThe disk is kept at: ______________________________\n"
            } else {
                "\nThe credential is kept at: ______________________________\n"
            };
        }
    }
    Ok(text)
}
