//! The guests of libvirt: consistent copies of their disks for a backup, and the ways to get them back.
//!
//! - `search` finds the guests of a walk, and `files` shows them to it. `copy` gives the disks of one guest one moment,
//!   from a `job` in a running QEMU or from `stopped` images. `qcow2` presents a disk in the format of its image.
//! - `define` registers a restored guest, `boot` starts a throwaway copy, and `extract` takes files out of its disks.
//! - `libvirt` runs `virsh`, `definition` reads its XML, and `nbd` carries the blocks in both directions.
//!
//! Invariant: no guest is harmed. Nothing is written to its images, and a separate process undoes each step that could
//! stop it, however this one ends.

mod boot;
mod copy;
mod define;
mod definition;
mod extract;
mod files;
mod job;
mod libvirt;
mod nbd;
mod qcow2;
mod search;
mod stopped;

pub use self::{
    boot::{ThrowawayGuest, try_boot},
    define::RestoredGuest,
    extract::{ExtractedFiles, extract_files},
};
pub(crate) use self::{job::release_all, search::add_to_files};
