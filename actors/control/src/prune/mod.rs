//! The decisions of a prune run: which chunks are needed, and which packs are deleted or repacked.

mod chunks;
pub mod freeing;
mod plan;
#[cfg(test)]
mod tests;

pub use self::{
    chunks::{Chunks, Home, Indexed, Need, Pack},
    plan::{Plan, Source},
};
