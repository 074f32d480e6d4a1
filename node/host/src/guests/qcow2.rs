//! Presents a disk as a qcow2 image, so that a restore at the image's own path gives the guest the format that it expects.
//!
//! Every cluster is mapped in order, as with `preallocation=metadata`, and the tables follow the data. A block therefore
//! keeps its offset in the file, the tables depend only on the size, and holes stay holes.

use std::io;

use ::env::files::{DiskExtent, DiskMoment, GuestDisk};

const CLUSTER_BITS: u32 = 16;
const CLUSTER_BYTES: u64 = 1 << CLUSTER_BITS;
/// The cluster at which the data begins. It keeps the data aligned with the largest blocks of a backup.
const DATA_START: u64 = 4;
const POINTERS_PER_CLUSTER: u64 = CLUSTER_BYTES / 8;
const REFCOUNTS_PER_CLUSTER: u64 = CLUSTER_BYTES / 2;
/// Marks a pointer to a cluster that no snapshot shares.
const COPIED: u64 = 1 << 63;

/// The first cluster of each part of the file.
struct Layout {
    l2_tables: u64,
    l1_table: u64,
    refcount_blocks: u64,
    refcount_table: u64,
    end: u64,
}

impl Layout {
    fn new(disk_len: u64) -> Self {
        let data_clusters = disk_len.div_ceil(CLUSTER_BYTES);
        let l2_tables = DATA_START + data_clusters;
        let l2_count = data_clusters.div_ceil(POINTERS_PER_CLUSTER);
        let l1_table = l2_tables + l2_count;
        let refcount_blocks = l1_table + l2_count.div_ceil(POINTERS_PER_CLUSTER).max(1);
        // The reference counts cover their own clusters too.
        let with_blocks = |count: u64| {
            let refcount_table = refcount_blocks + count;
            let end = refcount_table + count.div_ceil(POINTERS_PER_CLUSTER);
            Self { l2_tables, l1_table, refcount_blocks, refcount_table, end }
        };
        let mut count = refcount_blocks.div_ceil(REFCOUNTS_PER_CLUSTER);
        while with_blocks(count).end > count * REFCOUNTS_PER_CLUSTER {
            count += 1;
        }
        with_blocks(count)
    }

    /// The content of a cluster outside the data, without the zeros at its end.
    fn cluster(&self, index: u64, disk_len: u64) -> Vec<u8> {
        let pointers = |table: u64, first_target: u64, targets_end: u64, flags: u64| {
            let targets = first_target + (index - table) * POINTERS_PER_CLUSTER..targets_end;
            let targets = targets.take(POINTERS_PER_CLUSTER as usize);
            targets.flat_map(|target| ((target * CLUSTER_BYTES) | flags).to_be_bytes()).collect()
        };
        if index == 0 {
            self.header(disk_len)
        } else if index < self.l2_tables {
            Vec::new()
        } else if index < self.l1_table {
            pointers(self.l2_tables, DATA_START, self.l2_tables, COPIED)
        } else if index < self.refcount_blocks {
            pointers(self.l1_table, self.l2_tables, self.l1_table, COPIED)
        } else if index < self.refcount_table {
            let counted = (index - self.refcount_blocks) * REFCOUNTS_PER_CLUSTER..self.end;
            let is_used = |cluster: u64| cluster == 0 || cluster >= DATA_START;
            counted.take(REFCOUNTS_PER_CLUSTER as usize).flat_map(|cluster| [0, u8::from(is_used(cluster))]).collect()
        } else {
            pointers(self.refcount_table, self.refcount_blocks, self.refcount_table, 0)
        }
    }

    fn header(&self, disk_len: u64) -> Vec<u8> {
        let version: u32 = 3;
        let refcount_order: u32 = 4;
        let header_len: u32 = 104;
        let no_backing_file = [0; 12];
        let no_encryption = [0; 4];
        let no_snapshots_or_features = [0; 36];
        let fields: [&[u8]; 13] = [
            b"QFI\xfb",
            &version.to_be_bytes(),
            &no_backing_file,
            &CLUSTER_BITS.to_be_bytes(),
            &disk_len.to_be_bytes(),
            &no_encryption,
            &((self.l1_table - self.l2_tables) as u32).to_be_bytes(),
            &(self.l1_table * CLUSTER_BYTES).to_be_bytes(),
            &(self.refcount_table * CLUSTER_BYTES).to_be_bytes(),
            &((self.end - self.refcount_table) as u32).to_be_bytes(),
            &no_snapshots_or_features,
            &refcount_order.to_be_bytes(),
            &header_len.to_be_bytes(),
        ];
        fields.concat()
    }
}

/// The length of the image of a disk.
pub fn image_len(disk_len: u64) -> u64 {
    Layout::new(disk_len).end * CLUSTER_BYTES
}

pub struct Qcow2Image {
    disk: Box<dyn GuestDisk>,
    disk_len: u64,
    layout: Layout,
    moment: DiskMoment,
}

impl Qcow2Image {
    pub fn new(disk: Box<dyn GuestDisk>) -> Self {
        let mut moment = disk.moment().clone();
        let disk_len = moment.metadata.len;
        let layout = Layout::new(disk_len);
        moment.metadata.len = layout.end * CLUSTER_BYTES;
        Self { disk, disk_len, layout, moment }
    }

    /// The offset in the disk that an offset in the file has, if it is in the data.
    fn disk_offset(&self, offset: u64) -> Option<u64> {
        offset.checked_sub(DATA_START * CLUSTER_BYTES).filter(|offset| *offset < self.disk_len)
    }
}

impl GuestDisk for Qcow2Image {
    fn moment(&self) -> &DiskMoment {
        &self.moment
    }

    fn extent_at(&mut self, offset: u64) -> io::Result<DiskExtent> {
        let data_start = DATA_START * CLUSTER_BYTES;
        match self.disk_offset(offset) {
            Some(offset) => {
                self.disk.extent_at(offset).map(|extent| DiskExtent { end: data_start + extent.end, ..extent })
            }
            // A file of the same length has the same tables, but may have another size in its header.
            None if offset < data_start => Ok(DiskExtent { end: data_start, is_zero: false, is_changed: true }),
            None => Ok(DiskExtent { end: self.moment.metadata.len, is_zero: false, is_changed: false }),
        }
    }

    fn read_at(&mut self, mut offset: u64, mut buffer: &mut [u8]) -> io::Result<()> {
        while !buffer.is_empty() {
            let disk_offset = self.disk_offset(offset);
            let in_cluster = offset % CLUSTER_BYTES;
            let part_len = disk_offset.map_or(CLUSTER_BYTES - in_cluster, |offset| self.disk_len - offset);
            let part;
            (part, buffer) = buffer.split_at_mut(part_len.min(buffer.len() as u64) as usize);
            if let Some(disk_offset) = disk_offset {
                self.disk.read_at(disk_offset, part)?;
            } else {
                let mut cluster = self.layout.cluster(offset / CLUSTER_BYTES, self.disk_len);
                cluster.resize(CLUSTER_BYTES as usize, 0);
                part.copy_from_slice(&cluster[in_cluster as usize..][..part.len()]);
            }
            offset += part.len() as u64;
        }
        Ok(())
    }

    fn confirm(&mut self) -> io::Result<()> {
        self.disk.confirm()
    }
}
