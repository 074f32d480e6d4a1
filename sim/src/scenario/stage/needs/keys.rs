//! Collects the keys that the check of deletions needs from the clients' key files.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use actors::client::Profile;
use env::{
    Disk,
    disk::{DiskSpace, Guard, Mark},
};
use protocol::{
    format::{
        keys::{IndexKeys, KeeperKey},
        node::NodeKeys,
    },
    ids::{ClientId, DomainId},
};

use crate::world::World;

/// The keys that open the tables of packs, and the references in tree nodes.
#[derive(Default)]
pub struct Keys {
    pub index: BTreeMap<DomainId, IndexKeys>,
    pub keepers: BTreeMap<ClientId, Vec<KeeperKey>>,
    /// The key files that were read already.
    seen: BTreeSet<Vec<u8>>,
}

impl Keys {
    /// Adds the keys that are on any machine now, or of which a copy was kept.
    pub fn refresh(&mut self, world: &World) {
        let on_disks = world.nodes().into_iter().filter_map(|node| world.disk(node)?.small_file("client"));
        for file in on_disks.chain(world.copies().all().into_values().map(|copy| copy.keys)) {
            if self.seen.insert(file.clone()) {
                self.add(&KeyFile(file));
            }
        }
    }

    fn add(&mut self, file: &KeyFile) {
        let Ok((profile, enrollment, welcome)) = Profile::enrolled(file) else { return };
        self.index.entry(enrollment.domain).or_insert_with(|| welcome.index.clone()).add(&welcome.index);
        for keys in profile.all() {
            let known = self.keepers.entry(keys.client()).or_default();
            for own in &keys.author().own {
                let keeper = *NodeKeys::new(&own.secret).keeper();
                if !known.contains(&keeper) {
                    known.push(keeper);
                }
            }
        }
    }
}

/// A read-only data directory that holds nothing but a client's key file.
struct KeyFile(Vec<u8>);

impl Disk for KeyFile {
    fn file(&self, _: &str) -> io::Result<Box<dyn redb::StorageBackend>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn exists(&self, name: &str) -> io::Result<bool> {
        Ok(name == "client")
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        if self.exists(name)? { Ok(self.0.clone()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    fn replace(&self, _: &str, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn lock(&self, _: &str) -> io::Result<Box<dyn Guard>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn mark(&self, _: &str) -> io::Result<Mark> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn room(&self) -> io::Result<DiskSpace> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn place(&self) -> String {
        "a copy of a key file".into()
    }
}
