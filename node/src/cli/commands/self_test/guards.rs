//! Checks of the guards that keep a privileged restore inside its target and away from other users.
#![expect(clippy::disallowed_methods, reason = "the checks must not rely on the file layer that they test")]

use std::{fs, io, path::Path};

use env::files::{Attributes, Kind, Name, UNFINISHED_DIRECTORY_MODE, UNFINISHED_FILE_MODE};
use node_host::os;
use node_session::platform::AS_ADMIN;
use protocol::path::from_host;

use super::{CheckError, CheckResult, ScratchRepository, ensure, system};

pub(super) fn require_elevation() -> CheckResult {
    if os::is_elevated() { Ok(()) } else { Err(CheckError::Unsupported(format!("run the self-test {AS_ADMIN}"))) }
}

/// A restore must be able to recognise what an interrupted one has left.
pub(super) fn unfinished_files(repository: &mut ScratchRepository) -> CheckResult {
    const SETGID: u32 = 0o2000;
    let name = Name::new("entry")?;
    let directory = repository.env.files.directory(&from_host(&repository.source))?.create_dir(name)?;
    let mut file = directory.create_file(name)?;
    let metadata = directory.stat(name)?;
    if metadata.mode != UNFINISHED_FILE_MODE || directory.metadata()?.mode & !SETGID != UNFINISHED_DIRECTORY_MODE {
        return Err(CheckError::Unsupported("the file system does not keep the marker of unfinished files".into()));
    }
    file.finish(
        0,
        &Attributes {
            kind: Kind::File,
            mode: 0o600,
            owner: None,
            group: None,
            mtime: metadata.mtime,
            xattrs: Vec::new(),
            flags: 0,
        },
    )?;
    ensure(directory.stat(name)?.mode != UNFINISHED_FILE_MODE, "a finished file is still marked as unfinished")
}

/// The guards must see who owns a directory and who can write to it, and an ordered restore must be private.
pub(super) fn permissions(repository: &mut ScratchRepository) -> CheckResult {
    require_elevation()?;
    let path = &repository.target;
    let open = || repository.env.files.directory(&from_host(path));
    let is_shared = || open().and_then(|entry| Ok(entry.metadata()?.is_writable_by_others(|| entry.xattrs())));
    let is_ours =
        || open()?.metadata().map(|entry| entry.uid == 0 || Some(entry.uid) == repository.env.files.own_user());
    node_host::private_dir(path)?;
    let was_private = !is_shared()? && is_ours()?;
    system::share(path).map_err(CheckError::setup)?;
    ensure(was_private, "a private directory is taken for one that other users control")?;
    ensure(is_shared()?, "a directory that other users can write to is taken for a private one")?;
    ensure(os::check_trusted(path).is_err(), "hooks would run from a directory that other users can write to")?;

    open()?.create_private_dir(Name::new("new")?)?;
    ensure(os::is_private(&path.join("new"))?, "other users can read a directory that a restore has created")?;

    system::give_away(path).map_err(CheckError::setup)?;
    ensure(!is_ours()?, "another user's directory is taken for an administrator's")
}

/// Creates the directory `outside`, and a link to it in a new directory.
fn plant_link(link: &Path, outside: &Path) -> io::Result<()> {
    fs::create_dir(outside)?;
    fs::create_dir_all(link.parent().unwrap_or(link))?;
    system::link_directory(outside, link)
}

/// A link in the place of a restored directory must not be followed.
pub(super) fn link_in_target(repository: &mut ScratchRepository) -> CheckResult {
    let outside = repository.source.with_file_name("outside");
    plant_link(&repository.target.join("directory"), &outside).map_err(CheckError::setup)?;
    fs::create_dir(repository.source.join("directory"))?;
    fs::write(repository.source.join("directory").join("file"), "content")?;
    fs::write(repository.source.join("sibling"), "content")?;
    repository.back_up()?;
    let restored = repository.restore();
    ensure(fs::read_dir(outside)?.next().is_none(), "a restore followed a link out of its target")?;
    // The link may be replaced or reported, but a restore that did nothing would prove nothing.
    if repository.target.join("sibling").exists() {
        Ok(())
    } else {
        restored.and(Err(CheckError::Failed("nothing was restored beside the link".into())))
    }
}

/// A privileged restore must refuse a target behind a link that another user could have planted.
pub(super) fn link_above_target(repository: &mut ScratchRepository) -> CheckResult {
    require_elevation()?;
    let outside = repository.source.with_file_name("outside");
    let link = repository.target.join("link");
    plant_link(&link, &outside).and_then(|()| system::share(&repository.target)).map_err(CheckError::setup)?;
    fs::write(repository.source.join("file"), "content")?;
    repository.back_up()?;
    repository.target = link.join("restored");
    let is_refused = repository.restore().is_err() && fs::read_dir(&outside)?.next().is_none();
    ensure(is_refused, "a restore followed a link that another user could have planted")?;
    // The same restore succeeds without the link, so that was the reason.
    repository.target = outside.join("restored");
    repository.restore()
}

/// `restore --delete` must keep a file under another spelling of its name, and must not delete through a link.
pub(super) fn delete(repository: &mut ScratchRepository) -> CheckResult {
    let target = repository.target.clone();
    let outside = repository.source.with_file_name("outside");
    let spellings = [("name", "NAME"), ("caf\u{e9}", "cafe\u{301}")];
    for (stored, _) in spellings {
        fs::write(repository.source.join(stored), "content")?;
    }
    repository.back_up()?;
    for (stored, existing) in spellings {
        fs::create_dir(&target)?;
        fs::write(target.join(existing), "content")?;
        // A file system that equates the two names makes the restore report a conflict.
        let _ = repository.restore_and_delete();
        ensure(target.join(stored).exists(), "a file of the snapshot is missing after --delete")?;
        fs::remove_dir_all(&target)?;
    }

    repository.restore()?;
    fs::write(target.join("extra"), "content")?;
    repository.restore_and_delete()?;
    ensure(!target.join("extra").exists(), "a file that the snapshot lacks was not deleted")?;

    plant_link(&target.join("link"), &outside).map_err(CheckError::setup)?;
    fs::write(outside.join("file"), "content")?;
    repository.restore_and_delete()?;
    ensure(outside.join("file").exists(), "a file outside the target was deleted through a link")
}
