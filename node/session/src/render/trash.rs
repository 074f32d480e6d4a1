//! Phrases that the commands for deleted objects share.

use node_host::human;

/// The step that follows once objects are back in the storage `name`.
pub fn reindex_advice(name: &str) -> String {
    format!("Next, turn pruning off and rebuild the index: nuthatch storage prune {name} --disable --reindex")
}

/// `3 objects (1.20 MB)`.
pub fn amount(objects: u64, bytes: u64) -> String {
    format!("{} ({})", human::counted(objects, "object"), human::bytes(bytes))
}
