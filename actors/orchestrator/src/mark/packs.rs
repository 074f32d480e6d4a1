//! The listed packs of a mark. Each takes 36 bytes of memory, and its full name is in the working space.
//!
//! Invariant: packs are numbered in the order of their names, so no decision depends on the order of the listing or on
//! the cache.

use control::prune::PackState;
use protocol::{failure::Failure, format::index::PackRow, names::ObjectName};

use super::{
    scratch::ScratchSpace,
    spool::{PackEntry, RecordSpool},
};

/// A lease and eight bytes of a hash. If a member makes two of its packs agree in these, the mark treats one as missing.
type ShortPackName = [u32; 5];

fn short_name(name: &ObjectName) -> ShortPackName {
    let lease = name.lease;
    let [a, b, c, d, e, f, g, h, ..] = name.hash.0;
    let high = u32::from_be_bytes([a, b, c, d]);
    let low = u32::from_be_bytes([e, f, g, h]);
    [lease.incarnation, (lease.index >> 32) as u32, lease.index as u32, high, low]
}

/// The packs of a mark.
#[derive(Default)]
pub struct NumberedPacks {
    /// The listing as it arrived, which may repeat a name.
    pub listing: RecordSpool<PackEntry>,
    /// The packs whose tables were read, in the order of reading.
    pub rows: RecordSpool<PackRow>,
    /// The state of each pack, by its number.
    pub states: Vec<PackState>,
    names: Vec<ShortPackName>,
    /// The position of each pack in `rows`.
    positions: Vec<u32>,
}

impl NumberedPacks {
    /// Numbers the packs of the complete listing. Each is absent until it is added.
    pub fn assign_numbers(&mut self, scratch: &mut ScratchSpace) -> Result<(), Failure> {
        self.listing.flush(scratch)?;
        let mut names = Vec::with_capacity(self.listing.count());
        self.listing.for_each(scratch, |(name, _)| names.push(short_name(&name)))?;
        names.sort_unstable();
        names.dedup();
        self.positions = vec![0; names.len()];
        self.states = vec![PackState { is_absent: true, ..PackState::default() }; names.len()];
        self.listing.for_each(scratch, |(name, len)| {
            if let Ok(number) = names.binary_search(&short_name(&name)) {
                self.states[number].len = u32::try_from(len).unwrap_or(u32::MAX);
            }
        })?;
        self.names = names;
        Ok(())
    }

    /// The number of a listed pack.
    pub fn number_of(&self, name: &ObjectName) -> Option<usize> {
        self.names.binary_search(&short_name(name)).ok()
    }

    /// The listed packs without a table, in one block of the listing.
    pub fn without_table(&self, scratch: &ScratchSpace, block: usize) -> Result<Vec<PackEntry>, Failure> {
        let mut listed = self.listing.read_block(scratch, block)?;
        listed.retain(|(name, _)| self.number_of(name).is_some_and(|number| self.states[number].is_absent));
        Ok(listed)
    }

    /// Notes that a pack's table was read. Returns None if it was read before, or is not listed with this length.
    pub fn record_table(
        &mut self,
        scratch: &mut ScratchSpace,
        row: &PackRow,
        key: u32,
    ) -> Result<Option<u32>, Failure> {
        let is_awaited = |number: &usize| self.states[*number].is_absent && self.states[*number].len == row.len;
        let Some(number) = self.number_of(&row.name).filter(is_awaited) else { return Ok(None) };
        self.states[number] = PackState { len: row.len, key_number: key, ..PackState::default() };
        self.positions[number] = self.rows.count() as u32;
        self.rows.push(scratch, row).map(|()| Some(number as u32))
    }

    /// The full name and the state of a pack whose table was read. The name is not verified.
    pub fn get(&self, scratch: &ScratchSpace, number: usize) -> Result<Option<(PackRow, PackState)>, Failure> {
        let Some(state) = self.states.get(number).filter(|state| !state.is_absent) else { return Ok(None) };
        let position = self.positions[number] as usize;
        Ok(self.rows.get_unverified(scratch, position..position + 1)?.pop().map(|row| (row, *state)))
    }

    /// Calls `change` for each pack whose table was read.
    pub fn update_all(
        &mut self,
        scratch: &ScratchSpace,
        change: impl Fn(ObjectName, &mut PackState),
    ) -> Result<(), Failure> {
        self.rows.for_each(scratch, |row| {
            if let Ok(number) = self.names.binary_search(&short_name(&row.name)) {
                change(row.name, &mut self.states[number]);
            }
        })
    }
}
