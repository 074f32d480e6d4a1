//! The director's view of the locations' contents, and the faults that it strikes there.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use bytes::Bytes;
use protocol::format::deleted::DeletionRecord;

use super::{Director, Site};
use crate::{
    env::store::{Outage, split_address},
    scenario::stage::needs::{
        locations::{is_intact, read},
        object_key,
    },
};

/// The readable objects of a location, by their paths.
pub type Contents = BTreeMap<String, Bytes>;

/// The ways in which a fault damages one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    Rot,
    Truncation,
    Loss,
    BadSector,
}

impl Director<'_> {
    /// Draws one of these choices.
    pub(super) fn draw<T: Clone>(&mut self, choices: &[T]) -> anyhow::Result<T> {
        self.stream.choose(choices).cloned().context("the play has nothing to choose from")
    }

    /// Informs the checks that this location is now the only primary.
    pub(super) fn set_primary(&self, site: Site) {
        self.stage.world.store().disk(|disk| disk.locations.primaries = BTreeSet::from([site.root()]));
    }

    /// Starts an outage of a location, or with `None` ends it.
    pub(super) fn set_outage(&self, site: Site, outage: Option<Outage>) {
        self.stage.world.note(format_args!("the outage of {} is now {outage:?}", site.0));
        self.stage.world.store().disk(|disk| match outage {
            Some(outage) => disk.locations.outages.insert(site.root(), outage),
            None => disk.locations.outages.remove(&site.root()),
        });
    }

    /// Returns everything that a location holds, including its marker and ledger backups.
    pub(super) fn image(&self, site: Site) -> Contents {
        let world = &*self.stage.world;
        let listed = world.store().disk(|disk| disk.list(&site.root()));
        let addresses = listed.iter().filter_map(|(target, _)| split_address(target));
        addresses.filter_map(|(root, path)| Some((path.to_owned(), read(world, root, path)?))).collect()
    }

    /// Returns the intact packs, segments, commits and records of a location.
    pub(super) fn intact(&self, site: Site) -> Contents {
        let mut contents = self.image(site);
        contents.retain(|path, bytes| !path.starts_with("cluster/") && is_intact(path, bytes));
        contents
    }

    /// Damages one object.
    pub(super) fn harm(&self, site: Site, path: &str, harm: Harm) -> anyhow::Result<()> {
        let world = &*self.stage.world;
        let target = site.address(path);
        world.note(format_args!("{harm:?} strikes {target}"));
        let mut bytes = world.store().object(&target).context("the object to be damaged is there")?.to_vec();
        let middle = bytes.len() / 2;
        match harm {
            Harm::Rot => bytes[middle] ^= 1,
            Harm::Truncation => bytes.truncate(middle),
            Harm::Loss | Harm::BadSector => {}
        }
        world.store().disk(|disk| match harm {
            Harm::Rot | Harm::Truncation => disk.harm(world.wall_ms(), &target, Some(bytes.into())),
            Harm::Loss => disk.harm(world.wall_ms(), &target, None),
            Harm::BadSector => disk.make_unreadable(&target),
        });
        Ok(())
    }

    /// Brings back the objects of an image.
    pub(super) fn undelete(&self, site: Site, image: &Contents) {
        let world = &*self.stage.world;
        for (path, bytes) in image {
            world.store().disk(|disk| disk.revive(world.wall_ms(), &site.address(path), bytes.clone()));
        }
    }

    /// Replaces everything in a location with an image.
    pub(super) fn roll_back(&self, site: Site, image: &Contents) -> anyhow::Result<()> {
        for path in self.image(site).keys().filter(|path| !image.contains_key(*path)) {
            self.harm(site, path, Harm::Loss)?;
        }
        self.undelete(site, image);
        Ok(())
    }

    /// Fails unless all these objects are intact in a location.
    pub(super) fn check_holds(&self, site: Site, expected: &Contents) -> anyhow::Result<()> {
        let intact = self.intact(site);
        let missing: Vec<&String> = expected.keys().filter(|path| !intact.contains_key(*path)).collect();
        ensure!(missing.is_empty(), "I22: {} lacks {missing:?}", site.0);
        Ok(())
    }

    /// Fails unless each object that is intact in one of these locations, and not pruned, is intact in all.
    pub(super) fn check_converged(&self, sites: &[Site]) -> anyhow::Result<()> {
        let mut expected: Contents = sites.iter().flat_map(|site| self.intact(*site)).collect();
        let mut pruned = BTreeSet::new();
        for (_, bytes) in expected.iter().filter(|(path, _)| path.contains("/deleted/")) {
            let record = DeletionRecord::decode(bytes)?;
            pruned.extend(record.segments.into_iter().chain(record.packs));
        }
        expected.retain(|path, _| object_key(&format!("/{path}")).is_none_or(|key| !pruned.contains(&key.name)));
        sites.iter().try_for_each(|site| self.check_holds(*site, &expected))
    }

    /// Whether a location holds an object that is damaged or unreadable.
    pub(super) fn has_damage(&self, site: Site) -> bool {
        let count = |directory: &str| self.stage.world.store().disk(|disk| disk.list(&site.address(directory)).len());
        count("client/") + count("domain/") > self.intact(site).len()
    }
}
