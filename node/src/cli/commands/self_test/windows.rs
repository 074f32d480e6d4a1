//! The test files of Windows, and the checks that only it has.
#![expect(clippy::disallowed_methods, reason = "the checks must not rely on the file layer that they test")]

pub(super) use std::os::windows::fs::{symlink_dir, symlink_file};
use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, Write as _},
    os::windows::{
        ffi::OsStringExt as _,
        fs::{MetadataExt as _, OpenOptionsExt as _},
        process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use env::{Files, fs_snapshot::VolumeState};
use node_host::{
    os,
    shadow_copy::{self, ShadowCopies, requester},
};
use protocol::path::from_host;
use repo::{BackupRules, FsSnapshotPlan, RunProgress};

use super::{
    CheckError, CheckResult, NamedCheck, ScratchRepository, ensure, guards::require_elevation, trees::round_trip,
    windows_changes, windows_pipe,
};

pub(super) const CHECKS: &[NamedCheck] = &[
    ("junctions", junctions),
    ("invalid-unicode", invalid_unicode),
    ("preserved-times", windows_changes::preserved_times),
    ("open-files", windows_changes::open_files),
    ("shadow-copies", shadow_copies),
    ("pipe-caller", windows_pipe::caller),
    ("pipe-guards", windows_pipe::guards),
];

/// The read-only, hidden and system attributes.
const ATTRIBUTES: u32 = 0x7;
/// The group Guests, in a form that every language of Windows accepts.
const GUESTS: &str = "*S-1-5-32-546";
/// The seconds in which Windows must notice that a requester has died. COM can take six minutes.
const RELEASE_SECS_MAX: u32 = 420;

/// A program of Windows itself. The search path could lead an administrator to another one.
fn program(name: &str) -> Command {
    let root = std::env::var_os("SystemRoot").unwrap_or_else(|| r"C:\Windows".into());
    Command::new(PathBuf::from(root).join("System32").join(name))
}

fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    let program = command.get_program().display();
    let message = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{program} failed ({}) {}", output.status, message.trim()).trim_end()))
}

/// Marks a file as sparse if its volume can do that. The file has the same content in either case.
pub(super) fn allow_holes(path: &Path) {
    let _ = run(program("fsutil.exe").args(["sparse", "setflag"]).arg(path));
}

pub(super) fn add_attributes(path: &Path) -> io::Result<()> {
    fs::remove_file(path)?;
    File::options().write(true).create_new(true).attributes(ATTRIBUTES).open(path)?.write_all(b"content")?;
    if attributes(path)? == ATTRIBUTES { Ok(()) } else { Err(io::Error::other("the volume drops their attributes")) }
}

/// The attributes that a restore must reproduce.
pub(super) fn attributes(path: &Path) -> io::Result<u32> {
    Ok(fs::metadata(path)?.file_attributes() & ATTRIBUTES)
}

/// Lets other users write to a directory.
pub(super) fn share(path: &Path) -> io::Result<()> {
    if node_sys::windows::system::is_wine() {
        return Err(io::Error::other("Wine does not keep access control lists"));
    }
    run(program("icacls.exe").arg(os::canonical(path)?).args(["/grant", &format!("{GUESTS}:(OI)(CI)M")]))
}

/// Makes other users the owner.
pub(super) fn give_away(path: &Path) -> io::Result<()> {
    run(program("icacls.exe").arg(os::canonical(path)?).args(["/setowner", GUESTS]))
}

/// Creates a junction, which any user can do.
pub(super) fn link_directory(target: &Path, link: &Path) -> io::Result<()> {
    let plain = os::canonical(link.parent().unwrap_or(link))?.join(link.file_name().unwrap_or_default());
    // The paths are passed as variables, so that the shell does not interpret their characters.
    let mut shell = program("cmd.exe");
    shell.env("LINK", plain).env("TARGET", os::canonical(target)?);
    run(shell.raw_arg(r#"/d /v:off /c mklink /J "%LINK%" "%TARGET%""#))?;
    fs::read_link(link).map(drop).map_err(|_| io::Error::other("no junction was created"))
}

fn junctions(repository: &mut ScratchRepository) -> CheckResult {
    link_directory(&repository.source, &repository.source.join("loop")).map_err(CheckError::setup)?;
    round_trip(repository)
}

/// NTFS allows half of a surrogate pair in a name.
fn invalid_unicode(repository: &mut ScratchRepository) -> CheckResult {
    let name = OsString::from_wide(&[0x61, 0xd800]);
    fs::write(repository.source.join(&name), "content").map_err(CheckError::setup)?;
    if !fs::read_dir(&repository.source)?.flatten().any(|entry| entry.file_name() == name) {
        return Err(CheckError::Unsupported("the file system changes such names".into()));
    }
    round_trip(repository)
}

fn shadow_copies(repository: &mut ScratchRepository) -> CheckResult {
    require_elevation()?;
    release_after_crash(repository)?;
    read_locked_file(repository)?;
    windows_changes::in_shadow_copy(repository)
}

/// The machine's files, with the source redirected into a new shadow copy.
pub(super) fn shadow_copy_of_source(repository: &ScratchRepository) -> CheckResult<Arc<dyn Files>> {
    let sources = [from_host(&repository.source)];
    let progress = RunProgress::default();
    let plan = FsSnapshotPlan::new(&*repository.env.files, &sources, &BackupRules::default(), &progress)?;
    let files = plan.take_snapshots(&repository.env, true, &progress);
    files.confirm_readings().map_err(CheckError::Failed)?;
    Ok(Arc::new(files))
}

/// Windows must delete the copy of a requester that is killed.
fn release_after_crash(repository: &ScratchRepository) -> CheckResult {
    let drive = shadow_copy::drive_of(&from_host(&repository.source));
    let drive = drive.ok_or_else(|| CheckError::Unsupported("only local drives have shadow copies".into()))?;
    let files = repository.env.files.clone();
    let copies = ShadowCopies::create(requester::command()?, files, &[drive].into(), shadow_copy::TIMEOUT)?;
    match copies.volume(drive) {
        VolumeState::Unsupported(reason) => return Err(CheckError::Unsupported(reason)),
        VolumeState::Failed(error) => return Err(CheckError::Failed(error)),
        _ => copies.kill(),
    }
    for _ in (0..RELEASE_SECS_MAX).take_while(|_| copies.exists(drive)) {
        repository.sleep(Duration::from_secs(1));
    }
    ensure(!copies.exists(drive), "a shadow copy has outlived its process; see `vssadmin list shadows`")
}

/// A backup must read a file that is locked exclusively, as it was when the copy was made.
fn read_locked_file(repository: &mut ScratchRepository) -> CheckResult {
    let mut locked =
        File::options().write(true).create_new(true).share_mode(0).open(repository.source.join("locked"))?;
    locked.write_all(b"before")?;
    locked.sync_all()?;
    let files = shadow_copy_of_source(repository)?;
    locked.write_all(b" and after")?;
    repository.back_up_from(files)?;
    repository.restore()?;
    ensure(fs::read(repository.target.join("locked"))? == b"before", "the backup did not read the shadow copy")
}
