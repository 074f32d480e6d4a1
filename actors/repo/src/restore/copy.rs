//! Copies a file where a hard link cannot be created: on exFAT and some network shares, across file systems, or at the
//! link count limit.
//!
//! Invariant: a file is copied completely, preserving holes, or not at all.

use std::io::{self, ErrorKind};

use env::files::{Attributes, Kind, Metadata, SourceFile, TargetFile};

use super::destination::{Destination, Identity};

/// The size of the copy buffer.
const PIECE_BYTES: usize = 1 << 20;

/// Whether the error means that the file system refuses the hard link, so that a copy may still work.
pub fn has_to_copy(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Unsupported | ErrorKind::PermissionDenied | ErrorKind::CrossesDevices | ErrorKind::TooManyLinks
    )
}

/// Copies `from`, which must still have `identity`, to the unused name `to`. Also returns the result of setting the
/// attributes, whose failure does not discard the copy.
pub fn copy(
    from: &Destination,
    identity: Identity,
    to: &Destination,
    attributes: &Attributes,
) -> io::Result<(Identity, io::Result<()>)> {
    let found = from.hold(identity)?.metadata()?;
    let made = match found.kind {
        Kind::File => return copy_file(from, identity, to, attributes),
        Kind::Symlink => to.directory.symlink(to.name()?, &from.directory.read_link(from.name()?)?)?,
        kind => to.directory.create_node(to.name()?, kind, found.rdev)?,
    };
    let set = made.set_attributes(attributes);
    Ok((Identity::of(&made.metadata()?), set))
}

fn copy_file(
    from: &Destination,
    identity: Identity,
    to: &Destination,
    attributes: &Attributes,
) -> io::Result<(Identity, io::Result<()>)> {
    let mut source = from.open()?;
    let found: Metadata = source.metadata()?;
    if Identity::of(&found) != identity {
        return Err(io::Error::other("it was replaced during the restore"));
    }
    let temporary = to.temporary();
    temporary.clear()?;
    let mut target = temporary.create_file()?;
    let copied = copy_bytes(&mut *source, &mut *target, found.len).and_then(|()| {
        let set = target.set_attributes(attributes);
        let made = target.metadata()?;
        temporary.rename_new(to).map(|()| (Identity::of(&made), set))
    });
    // The next restore replaces a leftover temporary file.
    copied.inspect_err(|_| _ = temporary.remove())
}

fn copy_bytes(source: &mut dyn SourceFile, target: &mut dyn TargetFile, len: u64) -> io::Result<()> {
    let mut buffer = vec![0; PIECE_BYTES];
    let mut at = 0;
    while let Some(data) = source.data_after(at)? {
        source.seek(data.start);
        at = data.start;
        while at < data.end {
            let len = read_piece(source, &mut buffer, data.end - at)?;
            let Some(piece) = buffer.get(..len).filter(|piece| !piece.is_empty()) else {
                return Err(io::Error::new(ErrorKind::UnexpectedEof, "it was truncated during the restore"));
            };
            target.write_at(at, piece)?;
            at += len as u64;
        }
    }
    target.end(len)
}

fn read_piece(source: &mut dyn SourceFile, buffer: &mut [u8], left: u64) -> io::Result<usize> {
    let len = usize::try_from(left).unwrap_or(usize::MAX).min(buffer.len());
    source.read(buffer.get_mut(..len).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_link_is_copied_unless_the_disk_is_full_or_read_only() {
        for kind in
            [ErrorKind::StorageFull, ErrorKind::ReadOnlyFilesystem, ErrorKind::NotFound, ErrorKind::AlreadyExists]
        {
            assert!(!has_to_copy(&kind.into()), "{kind}");
        }
        // In order: exFAT, a cross-device link, NFS or another file system without links, and the link limit.
        for kind in
            [ErrorKind::PermissionDenied, ErrorKind::CrossesDevices, ErrorKind::Unsupported, ErrorKind::TooManyLinks]
        {
            assert!(has_to_copy(&kind.into()), "{kind}");
        }
    }
}
