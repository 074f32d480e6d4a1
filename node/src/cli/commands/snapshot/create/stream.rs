//! Standard input, and the output of a command, as the content of a file.
//!
//! Invariant: a command's output counts as complete only if the command exits with 0. Standard input has no such
//! signal, so it counts as complete when it is closed.

use std::{
    ffi::{OsStr, OsString},
    io::{self, Read},
    ops::Range,
    process::{Child, ChildStdout, Command, Stdio},
};

use env::{
    Clock,
    files::{FileTime, Kind, Metadata, SourceFile, Xattr},
};
use node_host::{os, text};

/// The permissions of the file that a stream becomes. They are private, because a stream has none of its own.
const MODE: u32 = 0o600;

/// The source of a stream.
trait StreamOrigin: Send {
    /// Reads the next bytes. Returns 0 only if the stream has ended successfully.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize>;
}

struct StdinOrigin;

impl StreamOrigin for StdinOrigin {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        io::stdin().lock().read(buffer)
    }
}

/// A command that runs until it is dropped.
struct RunningCommand {
    name: OsString,
    child: Child,
    output: ChildStdout,
}

impl RunningCommand {
    fn start(process: &mut Command) -> io::Result<Self> {
        let name = process.get_program().to_owned();
        let cannot_run = |why: String| io::Error::other(format!("cannot run {}: {why}", text::safe_path(&name)));
        let mut child = process.spawn().map_err(|error| cannot_run(error.to_string()))?;
        let output = child.stdout.take().ok_or_else(|| cannot_run("it has no output".into()))?;
        Ok(Self { name, child, output })
    }
}

/// A command that starts at the first read.
struct DeferredCommand {
    process: Command,
    running: Option<RunningCommand>,
}

impl StreamOrigin for DeferredCommand {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.running {
            Some(running) => running.read(buffer),
            None => self.running.insert(RunningCommand::start(&mut self.process)?).read(buffer),
        }
    }
}

impl StreamOrigin for RunningCommand {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.output.read(buffer)? {
            0 => {}
            read => return Ok(read),
        }
        let status = self.child.wait()?;
        if status.success() {
            return Ok(0);
        }
        Err(io::Error::other(format!("{} failed: {status}", text::safe_path(&self.name))))
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        // Both fail only if it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A stream, read from its start to its end.
struct StreamFile {
    origin: Box<dyn StreamOrigin>,
    metadata: Metadata,
    allow_empty: bool,
}

/// Standard input.
pub fn stdin(clock: &dyn Clock, allow_empty: bool) -> Box<dyn SourceFile> {
    stream_file(Box::new(StdinOrigin), clock, allow_empty)
}

/// The standard output of a command, which inherits this process's standard error. The command starts at the first
/// read, when the backup has its turn and its hooks have run.
pub fn output_of(command: &OsStr, args: &[&OsStr], clock: &dyn Clock, allow_empty: bool) -> Box<dyn SourceFile> {
    let mut process = Command::new(command);
    process.args(args).stdin(Stdio::null()).stdout(Stdio::piped());
    stream_file(Box::new(DeferredCommand { process, running: None }), clock, allow_empty)
}

fn stream_file(origin: Box<dyn StreamOrigin>, clock: &dyn Clock, allow_empty: bool) -> Box<dyn SourceFile> {
    let now = clock.now().0;
    let now = FileTime { secs: (now / 1000).cast_signed(), nanos: (now % 1000) as u32 * 1_000_000 };
    let (uid, gid) = os::user_ids();
    let metadata = Metadata {
        kind: Kind::File,
        len: 0,
        allocated: 0,
        mode: MODE,
        uid,
        gid,
        mtime: now,
        ctime: now,
        birth: None,
        inode: 0,
        device: 0,
        links: 1,
        rdev: 0,
        usn: 0,
        is_cloud_only: false,
        locks: 0,
    };
    Box::new(StreamFile { origin, metadata, allow_empty })
}

impl SourceFile for StreamFile {
    fn metadata(&self) -> io::Result<Metadata> {
        Ok(self.metadata.clone())
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.origin.read(buffer)?;
        self.metadata.len += read as u64;
        if self.metadata.len == 0 && !self.allow_empty {
            // A command that fails at the start of a pipe usually prints nothing.
            return Err(io::Error::other("it was empty. Check the command that writes it, or use --allow-empty"));
        }
        Ok(read)
    }

    fn data_after(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        Ok(Some(offset..u64::MAX))
    }

    fn seek(&mut self, _: u64) {}

    fn xattrs(&self) -> io::Result<Vec<Xattr>> {
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use node_host::SystemClock;

    use super::*;

    fn read(source: &mut dyn SourceFile) -> io::Result<Vec<u8>> {
        let mut all = Vec::new();
        let mut buffer = [0; 64];
        loop {
            match source.read(&mut buffer)? {
                0 => return Ok(all),
                read => all.extend_from_slice(&buffer[..read]),
            }
        }
    }

    fn shell(script: &str) -> Box<dyn SourceFile> {
        output_of("sh".as_ref(), &["-c", script].map(OsStr::new), &SystemClock::default(), false)
    }

    #[test]
    fn reading_output_fails_if_the_command_fails() {
        let mut well = shell("printf 'all of it'");
        assert_eq!(read(&mut *well).unwrap(), b"all of it");
        assert_eq!(well.metadata().unwrap().len, 9);
        let error = read(&mut *shell("printf half; exit 3")).unwrap_err();
        assert!(error.to_string().contains("sh failed: exit status: 3"), "{error}");
        let mut absent = output_of("/no/such/command".as_ref(), &[], &SystemClock::default(), false);
        assert!(read(&mut *absent).unwrap_err().to_string().contains("cannot run /no/such/command"));
    }
}
