//! The child process that makes shadow copies and holds them until its input closes.

use std::{
    io::{self, Write as _},
    os::windows::process::CommandExt as _,
    process::{Command, ExitCode},
    sync::mpsc,
    thread,
    time::Duration,
};

use node_sys::windows::vss::{self, CopyId, CopySet};

use super::{DriveReplies, DriveReply, RELEASE_TIMEOUT};

/// The first argument of a requester. It is not a part of the command line for users.
const ARGUMENT: &str = "--hold-shadow-copies";
/// Windows makes one set of copies at a time. These retries wait for another program for half of the timeout.
const RETRIES_MAX: u32 = 9;
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The command that starts a requester. It has no console, so Ctrl-C reaches only the backup, which then releases it.
pub fn command() -> io::Result<Command> {
    const DETACHED_PROCESS: u32 = 0x8;
    if !crate::os::is_elevated() {
        return Err(io::Error::other("only an administrator can make shadow copies"));
    }
    let mut command = Command::new(std::env::current_exe()?);
    command.arg(ARGUMENT).creation_flags(DETACHED_PROCESS);
    Ok(command)
}

/// Runs the requester if this process was started as one.
pub fn run_if_requested() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    arguments.next().filter(|first| first == ARGUMENT)?;
    let drives: Vec<char> = arguments.filter_map(|drive| drive.to_str()?.parse().ok()).collect();
    Some(if run(&drives).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

#[expect(clippy::disallowed_methods, reason = "this process has no environment and no runtime")]
fn run(drives: &[char]) -> io::Result<()> {
    let (input_open, input_closed) = mpsc::sync_channel::<()>(0);
    thread::Builder::new().spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        drop(input_open);
        // If the parent has died, nobody else would end a requester that hangs.
        thread::sleep(RELEASE_TIMEOUT);
        std::process::exit(1);
    })?;
    let mut created = vss::initialize().and_then(|()| create(drives));
    for _ in 0..RETRIES_MAX {
        if created.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy) {
            thread::sleep(RETRY_INTERVAL);
            created = create(drives);
        }
    }
    let (set, replies) =
        created.unwrap_or_else(|error| (None, drives.iter().map(|drive| (*drive, refusal(&error))).collect()));
    writeln!(io::stdout(), "{}", serde_json::to_string(&replies)?)?;
    let Some(set) = set else { return Ok(()) };
    let _ = input_closed.recv();
    set.complete()
}

/// Copies the drives that can be copied. If there are none, the set is abandoned, because it would block other programs.
fn create(drives: &[char]) -> io::Result<(Option<CopySet>, DriveReplies)> {
    let set = CopySet::start()?;
    let added: Vec<_> = drives.iter().map(|drive| add(&set, *drive)).collect();
    let has_copies = added.iter().any(Result::is_ok);
    if has_copies {
        set.create()?;
    }
    let paths = added.into_iter().map(|id| set.device_path(id?));
    let replies = paths.map(|path| path.map_or_else(|error| refusal(&error), DriveReply::Copied));
    let replies = drives.iter().copied().zip(replies).collect();
    Ok((has_copies.then_some(set), replies))
}

fn add(set: &CopySet, drive: char) -> io::Result<CopyId> {
    // A letter from `subst` stands for a directory, so the root of a copy would have other files.
    let root = format!(r"\\?\{drive}:\");
    if std::fs::canonicalize(&root)?.as_os_str() != root.as_str() {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "its drive letter stands for a directory or a share"));
    }
    set.add(drive)
}

fn refusal(error: &io::Error) -> DriveReply {
    match error.kind() {
        io::ErrorKind::Unsupported => DriveReply::Unsupported(error.to_string()),
        _ => DriveReply::Failed(error.to_string()),
    }
}
