//! Phrases that the commands for deleted objects share.

use node_host::human;

use crate::command;

/// The step that follows once objects are back in the storage `name`.
pub fn reindex_advice(name: &str) -> String {
    let prune = command!("nuthatch storage prune {} --disable --reindex", name).as_written();
    format!("Next, turn pruning off and rebuild the index: {}", prune.line())
}

/// `3 objects (1.20 MB)`.
pub fn amount(objects: u64, bytes: u64) -> String {
    format!("{} ({})", human::counted(objects, "object"), human::bytes(bytes))
}
