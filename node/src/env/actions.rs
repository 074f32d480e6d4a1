//! Running the programs that a machine's owner has put there for policies and targets to name.
//!
//! Invariant: nothing runs but what lies in the directory of actions, and only if nobody but root, and the user of this
//! process, can change it or any directory on the way to it. It gets no arguments.

use std::{
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use ::env::host::Action;
use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, ChildStderr, Command},
    time::timeout,
};

const DIRECTORY: &str = "/etc/nuthatch/actions";
/// Bytes of its last complaints that are kept.
const COMPLAINTS_BYTES: usize = 400;
/// How long they may take once it has ended: what it has started may keep the pipe open.
const COMPLAINTS_PATIENCE: Duration = Duration::from_millis(100);
const STICKY: u32 = 0o1000;

/// A directory of actions.
#[derive(Debug, Clone)]
pub struct Actions(pub PathBuf);

impl Default for Actions {
    fn default() -> Self {
        Self(std::env::var_os("NUTHATCH_ACTIONS_DIR").map_or_else(|| DIRECTORY.into(), PathBuf::from))
    }
}

/// Ends all processes of a child with a group of its own, unless that has ended by itself.
pub(super) struct Group(Option<Pid>);

impl Group {
    pub fn of(child: &Child) -> Self {
        Self(child.id().and_then(|id| Pid::from_raw(id.cast_signed())))
    }

    pub fn has_ended(&mut self) {
        self.0 = None;
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.0.into_iter().for_each(|group| _ = kill_process_group(group, Signal::KILL));
    }
}

impl Actions {
    /// Runs one to its end. What went wrong, for a person.
    pub async fn run(&self, action: Action<'_>) -> Result<(), String> {
        let name = control::policy::action(action.name)?;
        let refused = |error: io::Error| format!("the action {} cannot be run: {error}", self.0.join(&name).display());
        let mut child = Command::new(self.trusted(&name).map_err(refused)?)
            .envs(action.variables.iter().map(|(name, value)| (name, value)))
            .current_dir("/")
            .stdin(Stdio::piped())
            // What a command prints is its result alone.
            .stdout(io::stderr())
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn()
            .map_err(refused)?;
        let mut group = Group::of(&child);
        let (input, mut complaints, mut said) = (child.stdin.take(), child.stderr.take(), Vec::new());
        let feed = async move {
            // It need not read it.
            if let Some(mut input) = input {
                let _ = input.write_all(action.input).await;
            }
        };
        let attend = async {
            tokio::join!(feed, listen(&mut complaints, &mut said));
            std::future::pending().await
        };
        let ended = timeout(action.patience, async {
            tokio::select! { ended = child.wait() => ended, never = attend => never }
        })
        .await;
        let how = match ended {
            Ok(ended) => {
                group.has_ended();
                let status = ended.map_err(refused)?;
                if status.success() {
                    return Ok(());
                }
                format!("has failed ({status})")
            }
            Err(_) => format!("was ended after {}", control::units::duration_text(action.patience)),
        };
        let _ = timeout(COMPLAINTS_PATIENCE, listen(&mut complaints, &mut said)).await;
        Err(format!("the action {name} {how}: {}", String::from_utf8_lossy(&said).trim()).trim_end_matches(": ").into())
    }

    /// Where an action is, if nobody else has a say in that.
    fn trusted(&self, name: &str) -> io::Result<PathBuf> {
        let directory = self.0.canonicalize()?;
        let program = directory.join(name).canonicalize()?;
        // In a directory like /tmp others can make names, and change none.
        [&directory, &program].into_iter().try_for_each(|path| check(path, 0))?;
        directory.ancestors().chain(program.ancestors()).try_for_each(|above| check(above, STICKY))?;
        Ok(program)
    }
}

fn check(path: &Path, excuse: u32) -> io::Result<()> {
    let found = path.metadata()?;
    let is_own = found.uid() == 0 || found.uid() == geteuid().as_raw();
    match is_own && (found.mode() & 0o022 == 0 || found.mode() & excuse != 0) {
        true => Ok(()),
        false => {
            Err(io::Error::other(format!("others than root can change {}: chown root, and chmod go-w", path.display())))
        }
    }
}

/// Keeps the last of what comes through a pipe, until that is closed.
async fn listen(pipe: &mut Option<ChildStderr>, said: &mut Vec<u8>) {
    let (Some(pipe), mut buffer) = (pipe, [0; 1024]) else { return };
    while let Ok(read @ 1..) = pipe.read(&mut buffer).await {
        said.extend(&buffer[..read]);
        said.drain(..said.len().saturating_sub(COMPLAINTS_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Write as _, os::unix::fs::PermissionsExt as _};

    use super::*;

    /// Written by another process: a child of this one that had it open for a moment would make it busy.
    fn script(path: &Path, text: &str, mode: u32) {
        let mut writer =
            std::process::Command::new("tee").arg(path).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        writeln!(writer.stdin.take().unwrap(), "#!/bin/sh\n{text}").unwrap();
        writer.wait().unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    }

    #[tokio::test]
    async fn only_what_nobody_else_can_change_is_run_and_not_for_ever() {
        let dir = tempfile::Builder::new().permissions(std::fs::Permissions::from_mode(0o700)).tempdir().unwrap();
        let actions = Actions(dir.path().into());
        let run = async |name, millis| {
            let (variables, patience) = (&[("WORD", "word".to_owned())], Duration::from_millis(millis));
            actions.run(Action { name, variables, input: b"word", patience }).await
        };
        script(&dir.path().join("well"), r#"[ "$(cat)" = "$WORD" ] && { sleep 20 >/dev/null & }"#, 0o755);
        script(&dir.path().join("fails"), "echo no database >&2; exit 3", 0o755);
        script(&dir.path().join("hangs"), "sleep 600", 0o755);
        script(&dir.path().join("open"), "true", 0o775);
        assert_eq!(run("well", 15_000).await, Ok(()), "what it has left running is not waited for");
        for (name, millis, words) in [
            ("fails", 60_000, "(exit status: 3): no database"),
            ("hangs", 100, "was ended"),
            ("open", 60_000, "others than root"),
            ("absent", 60_000, "No such file"),
            ("../../bin/true", 60_000, "no path"),
        ] {
            let why = run(name, millis).await.unwrap_err();
            assert!(why.contains(words), "{name}: {why}");
        }
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o1777)).unwrap();
        assert!(run("well", 60_000).await.unwrap_err().contains("others than root"));
    }
}
