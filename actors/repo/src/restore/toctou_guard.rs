//! Guards a root restore against directory and symlink swaps by other users (TOCTOU).
//!
//! Root restores where others may change names: what is found may be another directory than its path
//! says, and a link may lead anywhere.
//!
//! Invariant: a directory that was there gets another owner, or other permissions, only if nobody who
//! could gain by it may have exchanged it, or the administrator has passed `--trust-directories`. The way to the
//! target leads through no link but root's, and through none where anybody may have put it.

use std::{
    collections::VecDeque,
    ffi::OsString,
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Component, Path, PathBuf},
    sync::Arc,
};

use env::{
    Files,
    files::{Attributes, BEGUN_DIRECTORY, Directory, FileTime, Kind, Metadata, Name, Xattr, access_list},
};
use protocol::codec::blob::Blob;

use super::{Overwrite, destination, privileges::Rights};

/// The reason why a directory does not get the snapshot's owner and permissions.
const RENAMED: &str = "its content was restored, but it keeps its owner and permissions, because another user could \
                       have swapped it for a different directory. If nobody else is working there, restore again with \
                       --trust-directories";
/// The reason why nothing is restored into a directory.
const OPEN: &str = "it is open to more users than in the snapshot, and another user could have swapped it for a \
                    different directory. If nobody else is working there, restore again with --trust-directories";
/// Links on one way, as Linux has it.
const LINKS_MAX: usize = 40;

/// Who but root may exchange something, or a directory above it, for something else.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SwapRisk {
    /// Nobody.
    Nobody,
    /// This user.
    One(u32),
    /// Several.
    Several,
}

/// Who but root may exchange what is in a directory.
#[derive(Debug, Clone, Copy)]
pub struct Within {
    /// All of it.
    pub all: SwapRisk,
    /// Whether others may put something there, and exchange what is theirs, as in /tmp.
    sticky: bool,
}

impl Within {
    /// Where nobody may.
    pub const NOBODY: Self = Self { all: SwapRisk::Nobody, sticky: false };
    /// Where this is not known.
    pub const SEVERAL: Self = Self { all: SwapRisk::Several, sticky: false };

    /// Who may exchange what is in a directory that this process makes in it.
    pub fn made(self) -> Self {
        Self { sticky: false, ..self }
    }

    /// Who may exchange what is found in it.
    pub fn of(self, found: &Metadata) -> SwapRisk {
        if self.sticky { self.all.and(found.uid) } else { self.all }
    }
}

impl SwapRisk {
    /// These, and this user.
    fn and(self, user: u32) -> Self {
        match self {
            _ if user == 0 => self,
            Self::Nobody => Self::One(user),
            Self::One(other) if other == user => self,
            _ => Self::Several,
        }
    }

    /// Who may exchange what is in this directory, which these may exchange, and which was `found` to be so. It
    /// is to be asked before a restore closes it.
    pub fn within(self, held: &dyn Directory, found: &Metadata) -> Within {
        const STICKY: u32 = 0o1000;
        match (found.is_shared(|| held.xattrs()), found.mode & STICKY != 0) {
            (true, false) => Within::SEVERAL,
            (sticky, _) => Within { all: self.and(found.uid), sticky },
        }
    }

    /// What a directory keeps though other attributes are `wanted`: if it `stays` as it is, or may be another than
    /// it seems. None: it gets those. Fails if others could then get at what belongs in it.
    pub fn keep(
        self,
        held: &dyn Directory,
        rights: &Rights,
        wanted: &Attributes,
        path: &Path,
        stays: bool,
    ) -> io::Result<Option<Kept>> {
        let found = held.metadata()?;
        let kept = |problem| Ok(Some(Kept { attributes: attributes(held, &found, rights)?, problem }));
        let is_guarded = rights.all && !rights.trusts_directories && self != Self::Nobody;
        let Some((owner, _)) = wanted.owner.filter(|_| is_guarded) else {
            return if stays { kept(None) } else { Ok(None) };
        };
        let is_his_own = self == Self::One(found.uid) && owner == found.uid;
        let as_old = Metadata { mtime: wanted.mtime, ..found.clone() };
        if is_his_own
            || destination::has_attributes(held, rights, &as_old, wanted)?
            || super::is_begun(&found) && found.uid == rights.own.0 && is_begun_at(held, path)?
        {
            return if stays { kept(None) } else { Ok(None) };
        }
        // Who has opened what is his since may have it so.
        if owner != found.uid {
            let reason = format!(
                "it belongs to user {}, but to user {owner} in the snapshot, and another user could have swapped it \
                 for a different directory. If nobody else is working there, restore again with --trust-directories",
                found.uid
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }
        if !stays && found.mode & !wanted.mode & 0o077 != 0 {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, OPEN));
        }
        kept((!stays).then_some(RENAMED))
    }
}

/// Gives an empty directory what it is to have before anything is put into it. What does not work is told when
/// all is done.
pub fn give(held: &dyn Directory, rights: &Rights, wanted: &Attributes) {
    if let (true, Ok(found)) = (rights.all, held.metadata()) {
        let _ = destination::adjust(held, rights, &found, &Attributes { mtime: found.mtime, ..wanted.clone() });
    }
}

/// Takes from a directory, before anything is put into it, what others could see or change there and are not
/// to. What it is to have beyond that it gets when all is in it, its new owner as well: he could put root's
/// directories in the place of his own meanwhile. Until then it remembers that, by its path.
pub fn close(held: &dyn Directory, rights: &Rights, wanted: &Attributes, path: &Path) {
    let (Some((uid, gid)), Ok(found)) = (wanted.owner.filter(|_| rights.all), held.metadata()) else { return };
    let as_old = Metadata { mtime: wanted.mtime, ..found.clone() };
    if destination::has_attributes(held, rights, &as_old, wanted).unwrap_or(false) {
        return;
    }
    let Ok(mut had) = attributes(held, &found, rights) else { return };
    let owner = if found.uid == uid { uid } else { rights.own.0 };
    let mut mode = found.mode & (wanted.mode | !0o077);
    if found.gid != gid || access_list(&had.xattrs) != access_list(&wanted.xattrs) {
        // These bits are those of another group, or of all whom the list names.
        mode &= !0o070;
    }
    had.xattrs.retain(|xattr| xattr.name.0 != BEGUN_AT);
    had.xattrs.push(begun_at(path));
    let _ = held.set_attributes(&Attributes { mode, owner: Some((owner, found.gid)), ..had });
}

/// Whether a directory that was `found` stays as it is; not if a restore began with it, and did not end.
pub fn stays(
    overwrite: Overwrite,
    held: &dyn Directory,
    rights: &Rights,
    (found, wanted): (&Metadata, &Attributes),
    path: &Path,
) -> bool {
    overwrite.keeps(found, wanted) && !(rights.all && is_begun_at(held, path).unwrap_or(false))
}

/// Warns if a directory that was private in the snapshot keeps permissions that let others in. Files often rely on their
/// directory for that protection.
pub fn warn_if_exposed(found: &Metadata, wanted: &Attributes, path: &Path) {
    const OTHERS_ENTER: u32 = 0o001;
    if found.mode & !wanted.mode & OTHERS_ENTER != 0 {
        tracing::warn!(
            "{} keeps its permissions, {:o}, but had {:o} in the snapshot: other users may be able to read the restored files",
            path.display(),
            found.mode & 0o7777,
            wanted.mode & 0o7777
        );
    }
}

/// What a directory keeps, though the snapshot says otherwise.
pub struct Kept {
    /// What it had.
    pub attributes: Attributes,
    /// Why, if that is a problem.
    pub problem: Option<&'static str>,
}

/// What a directory has.
pub fn attributes(held: &dyn Directory, found: &Metadata, rights: &Rights) -> io::Result<Attributes> {
    let owner = rights.all.then_some((found.uid, found.gid));
    Ok(Attributes { kind: found.kind, mode: found.mode, owner, mtime: found.mtime, xattrs: held.xattrs()?, flags: 0 })
}

/// What a path is known by, however it was written.
fn mark(path: &Path) -> String {
    destination::short_hash(&path.components().collect::<PathBuf>())
}

/// Where a directory is told to be that was begun where others may exchange it. Only who owns it can
/// say so: it counts if this process does.
pub const BEGUN_AT: &[u8] = b"user.nuthatch.begun";

fn begun_at(path: &Path) -> Xattr {
    Xattr { name: Blob(BEGUN_AT.to_vec()), value: Blob(mark(path).into()) }
}

/// Has a directory that was just made remember the path that it was made for.
pub fn begin_at(made: &dyn Directory, path: &Path) {
    let (mtime, xattrs) = (FileTime { secs: 0, nanos: 0 }, vec![begun_at(path)]);
    // Where that cannot be said, the next restore does not give it away.
    let _ = made.set_attributes(&Attributes {
        kind: Kind::Directory,
        mode: BEGUN_DIRECTORY,
        owner: None,
        mtime,
        xattrs,
        flags: 0,
    });
}

/// Whether a restore began with a directory, and did not end with it.
pub fn is_begun(held: &dyn Directory, found: &Metadata, path: &Path) -> bool {
    super::is_begun(found) || is_begun_at(held, path).unwrap_or(false)
}

/// Whether a restore began with a directory for this path, and did not end with it.
fn is_begun_at(found: &dyn Directory, path: &Path) -> io::Result<bool> {
    let at = mark(path);
    Ok(found.xattrs()?.iter().any(|xattr| xattr.name.0 == BEGUN_AT && xattr.value.0 == at.as_bytes()))
}

/// How far a path leads.
pub struct Way {
    /// The last directory on it that is there.
    pub directory: Arc<dyn Directory>,
    /// Who may exchange what is in that.
    pub within: Within,
    /// Who may exchange that itself.
    pub swap_risk: SwapRisk,
    /// The names behind it that are not there.
    pub missing: Vec<OsString>,
}

/// Goes along an absolute path, name by name.
pub fn go(files: &dyn Files, path: &Path) -> io::Result<Way> {
    let mut above: Vec<(Arc<dyn Directory>, SwapRisk, Within)> = Vec::new();
    let mut names = split(path);
    let (mut links, mut at) = (0, PathBuf::new());
    loop {
        let Some((directory, swap_risk, within)) = above.last().cloned() else {
            let root = files.directory("/".as_ref())?;
            let within = SwapRisk::Nobody.within(&*root, &root.metadata()?);
            above.push((root, SwapRisk::Nobody, within));
            continue;
        };
        let Some(name) = names.pop_front() else {
            return Ok(Way { directory, within, swap_risk, missing: Vec::new() });
        };
        match name.as_bytes() {
            b"/" => {
                above.truncate(1);
                at = PathBuf::from("/");
                continue;
            }
            b".." => {
                above.truncate((above.len() - 1).max(1));
                at.pop();
                continue;
            }
            _ => {}
        }
        let found = match directory.look(Name::new(&name)?) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                names.push_front(name);
                return Ok(Way { directory, within, swap_risk, missing: names.into() });
            }
            found => found?,
        };
        if found.kind != Kind::Symlink {
            let next = directory.directory(Name::new(&name)?)?;
            let found = next.metadata()?;
            let swap_risk = within.of(&found);
            let within = swap_risk.within(&*next, &found);
            above.push((next, swap_risk, within));
            at.push(name);
            continue;
        }
        if found.uid != 0 || within.sticky || within.all != SwapRisk::Nobody {
            let reason = format!(
                "{} is a symbolic link that a user other than root could have created: restore to the link's target \
                 instead",
                at.join(name).display()
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }
        links += 1;
        if links > LINKS_MAX {
            return Err(io::Error::other("it has too many levels of symbolic links"));
        }
        let mut leads_to = split(Path::new(&directory.read_link(Name::new(&name)?)?));
        leads_to.append(&mut names);
        names = leads_to;
    }
}

/// The names of a path; `/` is the root.
fn split(path: &Path) -> VecDeque<OsString> {
    path.components().filter(|name| *name != Component::CurDir).map(|name| name.as_os_str().to_owned()).collect()
}
