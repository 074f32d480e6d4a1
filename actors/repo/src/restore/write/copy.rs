//! Copies local data: the unchanged ranges of a file that is replaced, and a whole file where a hard link cannot be
//! created, as on exFAT and some network shares, across file systems, or at the link count limit.
//!
//! Invariant: holes are preserved, and a file is copied completely or not at all.

use std::{
    io::{self, ErrorKind},
    ops::Range,
};

use env::files::{Attributes, Kind, Metadata, SourceFile, TargetFile};
use probe::Limit;

use crate::restore::{
    plan::compare::read_full,
    target::destination::{EntryDestination, InodeIdentity},
};

/// The size of the copy buffer.
pub const BUFFER_BYTES: usize = 1 << 20;
/// File systems share only whole blocks. This is a multiple of the usual sizes, including the records of ZFS.
const CLONE_ALIGNMENT: u64 = 128 << 10;

/// Whether the error means that the file system refuses the hard link, so that a copy may still work.
pub fn is_link_refused(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Unsupported | ErrorKind::PermissionDenied | ErrorKind::CrossesDevices | ErrorKind::TooManyLinks
    )
}

/// Copies `from`, which must still have `identity`, to the unused name `to`, in place of a hard link. Returns the
/// copy's identity and the result of setting its attributes, whose failure does not discard the copy.
pub fn copy_entry(
    from: &EntryDestination,
    identity: InodeIdentity,
    to: &EntryDestination,
    attributes: &Attributes,
) -> io::Result<(InodeIdentity, io::Result<()>)> {
    let source_metadata = from.open_verified(identity)?.metadata()?;
    let created = match source_metadata.kind {
        Kind::File => return copy_file(from, identity, to, attributes),
        Kind::Symlink => to.directory.symlink(to.name()?, &from.directory.read_link(from.name()?)?)?,
        kind => to.directory.create_node(to.name()?, kind, source_metadata.rdev)?,
    };
    let attributes_result = created.set_attributes(attributes);
    Ok((InodeIdentity::of(&created.metadata()?), attributes_result))
}

/// Copies a regular file under a temporary name, so that `to` appears complete or not at all. Returns the copy's
/// identity and the result of setting its attributes.
fn copy_file(
    from: &EntryDestination,
    identity: InodeIdentity,
    to: &EntryDestination,
    attributes: &Attributes,
) -> io::Result<(InodeIdentity, io::Result<()>)> {
    let mut source = from.open()?;
    let source_metadata: Metadata = source.metadata()?;
    if InodeIdentity::of(&source_metadata) != identity {
        return Err(io::Error::other("it was replaced during the restore"));
    }
    let temporary = to.temporary();
    temporary.remove_if_present()?;
    let mut target = temporary.create_file()?;
    let mut written = 0;
    let copied = copy_range(&mut *source, &mut *target, 0..source_metadata.len, &mut written).and_then(|()| {
        target.end(source_metadata.len)?;
        let attributes_result = target.set_attributes(attributes);
        let created = target.metadata()?;
        temporary.rename_if_free(to).map(|()| (InodeIdentity::of(&created), attributes_result))
    });
    // The next restore replaces a leftover temporary file.
    copied.inspect_err(|_| _ = temporary.remove())
}

/// Copies a range to the same offset of `target`, and adds the bytes to `written`. Holes are skipped, and blocks are
/// cloned (reflinked) where the file system can.
pub fn copy_range(
    source: &mut dyn SourceFile,
    target: &mut dyn TargetFile,
    range: Range<u64>,
    written: &mut u64,
) -> io::Result<()> {
    let mut offset = range.start;
    while offset < range.end
        && let Some(data) = source.data_after(offset)?.filter(|data| data.start < range.end)
    {
        offset = data.end.min(range.end);
        // Only whole blocks can be cloned. The bytes before and after them are copied.
        let blocks_start = data.start.next_multiple_of(CLONE_ALIGNMENT).min(offset);
        let blocks_end = (offset - offset % CLONE_ALIGNMENT).max(blocks_start);
        copy_bytes(source, target, data.start..blocks_start, written)?;
        let cloned = target.clone_range(source, blocks_start..blocks_end);
        *written += cloned;
        copy_bytes(source, target, blocks_start + cloned..offset, written)?;
    }
    Ok(())
}

fn copy_bytes(
    source: &mut dyn SourceFile,
    target: &mut dyn TargetFile,
    range: Range<u64>,
    written: &mut u64,
) -> io::Result<()> {
    let step = probe::limit(Limit::RestoreBufferBytes, BUFFER_BYTES);
    let mut buffer = Vec::new();
    source.seek(range.start);
    for offset in range.clone().step_by(step) {
        buffer.resize((range.end - offset).min(step as u64) as usize, 0);
        if !read_full(source, &mut buffer)? {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "it was truncated during the restore"));
        }
        target.write_at(offset, &buffer)?;
        *written += buffer.len() as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_link_is_copied_unless_the_disk_is_full_or_read_only() {
        for kind in
            [ErrorKind::StorageFull, ErrorKind::ReadOnlyFilesystem, ErrorKind::NotFound, ErrorKind::AlreadyExists]
        {
            assert!(!is_link_refused(&kind.into()), "{kind}");
        }
        // In order: exFAT, a cross-device link, NFS or another file system without links, and the link limit.
        for kind in
            [ErrorKind::PermissionDenied, ErrorKind::CrossesDevices, ErrorKind::Unsupported, ErrorKind::TooManyLinks]
        {
            assert!(is_link_refused(&kind.into()), "{kind}");
        }
    }
}
