//! The runner of hooks: programs that the machine's owner has installed, and that policies and alert targets name.
//!
//! Invariant: only programs in the `actions` directory run, and only if nobody but root and this process's user can
//! modify them or any directory above them. They get no arguments.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use ::env::host::{Hook, HookReport};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, ChildStderr, ChildStdout, Command},
    time::timeout,
};

#[cfg(target_os = "linux")]
use crate::built_in_hooks;
use crate::{os, process_group::ProcessGroup};

const HOOKS_DIRECTORY: &str = "/etc/nuthatch/actions";
/// Bytes kept from the end of a hook's stderr.
const STDERR_TAIL_BYTES: usize = 4000;
/// Those of them that a failed hook's error has.
const ERROR_TAIL_BYTES: usize = 400;
/// Marks a line of a hook's stderr as a warning for the user.
const WARNING_PREFIX: &str = "Warning: ";
/// The timeout for draining the output after a hook exits, because its children may keep the pipes open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);
/// Time between SIGTERM and SIGKILL for a hook that has timed out, in which it can release a lock or thaw a file system.
const TERMINATION_GRACE: Duration = Duration::from_secs(10);
/// The kinds of hooks on Windows, in the order in which they are tried for a name without one.
const WINDOWS_EXTENSIONS: [&str; 4] = ["exe", "cmd", "bat", "ps1"];

/// A directory of hooks.
#[derive(Debug, Clone)]
pub struct HookRunner(pub PathBuf);

impl Default for HookRunner {
    fn default() -> Self {
        let default = || if cfg!(windows) { os::system_data_dir().join("actions") } else { HOOKS_DIRECTORY.into() };
        Self(std::env::var_os("NUTHATCH_ACTIONS_DIR").map_or_else(default, PathBuf::from))
    }
}

impl HookRunner {
    /// Runs a hook to completion. The error is a message for the user.
    pub async fn run(&self, hook: Hook<'_>) -> Result<(), String> {
        let report = self.run_with_report(hook).await?;
        for warning in report.warnings {
            tracing::warn!("the hook {} says: {WARNING_PREFIX}{warning}", hook.name);
        }
        if report.failed_dumps.is_empty() { Ok(()) } else { Err(report.failed_dumps.join("; ")) }
    }

    /// Runs a hook to completion. Returns the lines of its stderr that are marked as warnings, and logs the others. If a
    /// built-in hook for dumps fails, that is no error, and those other lines are returned as the failed dumps.
    pub async fn run_with_report(&self, hook: Hook<'_>) -> Result<HookReport, String> {
        self.run_with_grace(hook, TERMINATION_GRACE).await
    }

    /// A hook that times out is asked to terminate, and its process group is killed after `grace`.
    async fn run_with_grace(&self, hook: Hook<'_>, grace: Duration) -> Result<HookReport, String> {
        let name = control::policy::action(hook.name)?;
        let cannot_run = |error: io::Error| format!("cannot run the hook {}: {error}", self.0.join(&name).display());
        let program = self.resolve_trusted(&name);
        #[cfg(target_os = "linux")]
        let program = program.map_err(|error| built_in_hooks::advise_installation(&name, error));
        let program = program.map_err(cannot_run)?;
        #[cfg(target_os = "linux")]
        let makes_dumps = built_in_hooks::is_dump_stub(&name, &program);
        #[cfg(not(target_os = "linux"))]
        let makes_dumps = false;
        let mut command = hook_command(&program);
        #[cfg(target_os = "linux")]
        command.env(built_in_hooks::PROGRAM_VARIABLE, built_in_hooks::running_program_path());
        command
            .envs(hook.variables.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let (mut child, mut group) = ProcessGroup::spawn(&mut command).map_err(cannot_run)?;
        let input = child.stdin.take();
        let mut output = HookPipes::of(&mut child);
        let write_input = async move {
            // A hook need not read its input, so a failed write is no error.
            if let Some(mut input) = input {
                let _ = input.write_all(hook.input).await;
            }
        };
        let serve_pipes = async {
            tokio::join!(write_input, output.read());
            std::future::pending().await
        };
        let ended = timeout(hook.timeout, async {
            tokio::select! { ended = child.wait() => ended, never = serve_pipes => never }
        })
        .await;
        let has_timed_out = ended.is_err();
        let failure = match ended {
            Ok(ended) => {
                group.mark_ended();
                let status = ended.map_err(cannot_run)?;
                (!status.success()).then(|| format!("failed ({status})"))
            }
            Err(_) => {
                // The pipe is drained meanwhile, so that a hook cannot block on its last messages.
                let drain = async {
                    output.read().await;
                    std::future::pending().await
                };
                let terminated = async {
                    tokio::select! { () = group.terminate(&mut child) => (), () = drain => () }
                };
                let _ = timeout(grace, terminated).await;
                drop(group);
                Some(format!("timed out after {}", control::units::duration_text(hook.timeout)))
            }
        };

        let stderr = output.finish().await;
        let stderr_tail = |bytes: usize| String::from_utf8_lossy(&stderr[stderr.len().saturating_sub(bytes)..]);
        if !makes_dumps && let Some(reason) = &failure {
            return Err(format!("the hook {name} {reason}: {}", stderr_tail(ERROR_TAIL_BYTES).trim())
                .trim_end_matches(": ")
                .into());
        }
        let mut report = HookReport::default();
        for line in stderr_tail(STDERR_TAIL_BYTES).lines().filter(|line| !line.trim().is_empty()) {
            match line.strip_prefix(WARNING_PREFIX) {
                Some(warning) => report.warnings.push(warning.to_owned()),
                None if failure.is_some() => report.failed_dumps.push(format!("{name}: {line}")),
                None => tracing::warn!("the hook {name} says: {line}"),
            }
        }
        if let Some(reason) = failure
            && (has_timed_out || report.failed_dumps.is_empty())
        {
            report.failed_dumps.push(format!("the hook {name} {reason}"));
        }
        Ok(report)
    }

    /// Resolves a hook's path, and fails if another user could modify it.
    fn resolve_trusted(&self, name: &str) -> io::Result<PathBuf> {
        let directory = os::canonical(&self.0)?;
        let mut program = directory.join(name);
        // This lets one policy name a hook for machines of every system.
        if cfg!(windows) && !WINDOWS_EXTENSIONS.iter().any(|extension| has_extension(&program, extension)) {
            let candidates = WINDOWS_EXTENSIONS.map(|extension| program.with_added_extension(extension));
            let existing = candidates.into_iter().find(|path| path.is_file());
            program = existing.ok_or_else(|| io::Error::other("there is no such .exe, .cmd, .bat or .ps1 file"))?;
        }
        let program = os::canonical(&program)?;
        os::check_trusted(&directory)?;
        os::check_trusted(&program)?;
        if cfg!(windows) {
            // The hook may be a link, and Windows loads libraries from the directory of its target.
            program.parent().map(os::check_trusted).transpose()?;
        }
        Ok(program)
    }
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|actual| actual.eq_ignore_ascii_case(extension))
}

/// The command that runs a hook's file, with its working directory.
fn hook_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    if !cfg!(windows) {
        command.current_dir("/");
        return command;
    }
    let system = PathBuf::from(std::env::var_os("SystemRoot").unwrap_or_else(|| r"C:\Windows".into())).join("System32");
    if has_extension(program, "ps1") {
        command = Command::new(system.join(r"WindowsPowerShell\v1.0\powershell.exe"));
        command.args(["-NoProfile", "-NonInteractive", "-ExecutionPolicy", "Bypass", "-File"]).arg(program);
    }
    // cmd searches its working directory for programs, so ordinary users must be unable to write there.
    command.current_dir(system);
    command
}

/// The pipes on which a hook writes. A service that it starts in the background inherits them.
struct HookPipes {
    stdout: Option<ChildStdout>,
    stderr: Option<ChildStderr>,
    /// The end of what was read from `stderr`.
    stderr_tail: Vec<u8>,
}

impl HookPipes {
    fn of(child: &mut Child) -> Self {
        Self { stdout: child.stdout.take(), stderr: child.stderr.take(), stderr_tail: Vec::new() }
    }

    /// Reads both pipes until they close.
    async fn read(&mut self) {
        // Our stdout is reserved for the command's result.
        let show = |bytes: &[u8]| _ = io::stderr().write_all(bytes);
        let keep = |bytes: &[u8]| {
            self.stderr_tail.extend(bytes);
            self.stderr_tail.drain(..self.stderr_tail.len().saturating_sub(STDERR_TAIL_BYTES));
        };
        tokio::join!(read_until_closed(&mut self.stdout, show), read_until_closed(&mut self.stderr, keep));
    }

    /// Reads what the hook has left in the pipes, and returns the end of its stderr.
    async fn finish(mut self) -> Vec<u8> {
        let _ = timeout(DRAIN_TIMEOUT, self.read()).await;
        if let Some(stdout) = self.stdout {
            discard_rest(stdout);
        }
        if let Some(stderr) = self.stderr {
            discard_rest(stderr);
        }
        self.stderr_tail
    }
}

async fn read_until_closed(pipe: &mut Option<impl AsyncRead + Unpin>, mut take: impl FnMut(&[u8])) {
    let mut buffer = [0; 1024];
    while let Some(open) = pipe {
        match open.read(&mut buffer).await {
            Ok(len @ 1..) => take(&buffer[..len]),
            _ => *pipe = None,
        }
    }
}

/// Gives a pipe a reader that outlives this process. Without one, a service would get SIGPIPE for its first log line.
#[cfg(unix)]
fn discard_rest(pipe: impl TryInto<Stdio, Error = io::Error>) {
    let mut reader = Command::new("cat");
    reader.stdout(Stdio::null()).stderr(Stdio::null()).current_dir("/").process_group(0);
    if let Err(error) = pipe.try_into().and_then(|pipe| reader.stdin(pipe).spawn()) {
        tracing::warn!("cannot run cat, so a program that a hook has started may end when it writes: {error}");
    }
}

/// Windows ends no process for writing to a closed pipe, and a read in the background would delay our exit.
#[cfg(windows)]
fn discard_rest<T>(_pipe: T) {}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use tokio::time::interval;

    use super::*;

    const POLL: Duration = Duration::from_millis(20);

    /// Writes from a subprocess: a concurrent fork that inherited our descriptor would cause `ETXTBSY`.
    fn script(path: &Path, text: &str, mode: u32) {
        let mut writer =
            std::process::Command::new("tee").arg(path).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        writeln!(writer.stdin.take().unwrap(), "#!/bin/sh\n{text}").unwrap();
        writer.wait().unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    }

    /// Runs a hook that times out once it has created the file `ready`, and returns the error and its directory.
    async fn time_out(text: &str, grace: Duration) -> (String, tempfile::TempDir) {
        let dir = tempfile::Builder::new().permissions(std::fs::Permissions::from_mode(0o700)).tempdir().unwrap();
        script(&dir.path().join("hook"), &format!("cd '{}'\n{text}", dir.path().display()), 0o755);
        let actions = HookRunner(dir.path().into());
        let timeout = Duration::from_secs(3600);
        let expire = async {
            let mut poll = interval(POLL);
            while !dir.path().join("ready").exists() {
                poll.tick().await;
            }
            tokio::time::pause();
            tokio::time::advance(timeout).await;
            tokio::time::resume();
        };
        let action = Hook { name: "hook", variables: &[], input: &[], timeout };
        let (ended, ()) = tokio::join!(actions.run_with_grace(action, grace), expire);
        (ended.unwrap_err(), dir)
    }

    #[tokio::test]
    async fn a_hook_that_times_out_can_clean_up_in_a_child_process() {
        let text =
            "(trap 'sleep 0.2; echo thawed >&2; touch done; exit' TERM; : >ready; while :; do sleep 0.1; done) & wait";
        let (why, dir) = time_out(text, Duration::from_secs(60)).await;
        assert!(why.contains("timed out") && why.contains("thawed"), "{why}");
        assert!(dir.path().join("done").exists());
    }

    #[tokio::test]
    async fn a_hook_that_ignores_sigterm_is_killed() {
        let text = "trap '' TERM; echo $$ >pid; : >ready; exec sleep 600";
        let (why, dir) = time_out(text, Duration::from_millis(100)).await;
        assert!(why.contains("timed out"), "{why}");
        let pid = std::fs::read_to_string(dir.path().join("pid")).unwrap();
        let is_running =
            || std::fs::read_to_string(format!("/proc/{}/stat", pid.trim())).is_ok_and(|it| !it.contains(") Z"));
        let mut poll = interval(POLL);
        let killed = async {
            while is_running() {
                poll.tick().await;
            }
        };
        timeout(Duration::from_secs(60), killed).await.unwrap();
    }

    #[tokio::test]
    async fn hooks_need_safe_permissions_and_time_out() {
        let dir = tempfile::Builder::new().permissions(std::fs::Permissions::from_mode(0o700)).tempdir().unwrap();
        let actions = HookRunner(dir.path().into());
        let run = async |name, millis| {
            let variables = &[("WORD", "word".to_owned())];
            let timeout = Duration::from_millis(millis);
            actions.run(Hook { name, variables, input: b"word", timeout }).await
        };
        script(&dir.path().join("well"), r#"[ "$(cat)" = "$WORD" ] && { sleep 20 >/dev/null & }"#, 0o755);
        script(&dir.path().join("fails"), "echo no database >&2; exit 3", 0o755);
        script(&dir.path().join("hangs"), "sleep 600", 0o755);
        script(&dir.path().join("open"), "true", 0o775);
        assert_eq!(run("well", 15_000).await, Ok(()), "what it has left running is not waited for");
        for (name, millis, words) in [
            ("fails", 60_000, "(exit status: 3): no database"),
            ("hangs", 100, "timed out"),
            ("open", 60_000, "users other than root"),
            ("absent", 60_000, "No such file"),
            ("../../bin/true", 60_000, "without a path"),
        ] {
            let why = run(name, millis).await.unwrap_err();
            assert!(why.contains(words), "{name}: {why}");
        }
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o1777)).unwrap();
        assert!(run("well", 60_000).await.unwrap_err().contains("users other than root"));
    }

    #[tokio::test]
    async fn a_link_is_no_way_around_the_permissions_of_either_directory() {
        let dir = tempfile::Builder::new().permissions(std::fs::Permissions::from_mode(0o700)).tempdir().unwrap();
        let directories = ["actions", "programs"].map(|name| dir.path().join(name));
        for directory in &directories {
            crate::private_dir(directory).unwrap();
        }
        script(&directories[1].join("program"), "true", 0o755);
        std::os::unix::fs::symlink(directories[1].join("program"), directories[0].join("hook")).unwrap();
        let runner = HookRunner(directories[0].clone());
        let hook = Hook { name: "hook", variables: &[], input: &[], timeout: Duration::from_secs(60) };
        for directory in &directories {
            assert_eq!(runner.run(hook).await, Ok(()));
            std::fs::set_permissions(directory, std::fs::Permissions::from_mode(0o707)).unwrap();
            assert!(runner.run(hook).await.unwrap_err().contains("users other than root"));
            std::fs::set_permissions(directory, std::fs::Permissions::from_mode(0o700)).unwrap();
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn only_the_unedited_stub_of_a_dump_may_fail_without_an_error() {
        let dir = tempfile::Builder::new().permissions(std::fs::Permissions::from_mode(0o700)).tempdir().unwrap();
        let runner = HookRunner(dir.path().into());
        // The stubs run this in place of the program.
        let program = dir.path().join("program");
        script(&program, r#"printf "$MESSAGE" >&2; exit "$CODE""#, 0o755);
        let install = |name: &str, edit: &str| {
            let stub = built_in_hooks::BuiltInHook::named(name).unwrap().stub();
            let text = stub.strip_prefix("#!/bin/sh\n").unwrap().trim_end();
            script(&dir.path().join(name), &format!("{text}{edit}"), 0o755);
        };
        let variables = |message: &str, code: &str| {
            [
                (built_in_hooks::PROGRAM_VARIABLE, program.display().to_string()),
                ("MESSAGE", message.to_owned()),
                ("CODE", code.to_owned()),
            ]
        };
        let timeout = Duration::from_secs(60);

        install("dump-databases", "");
        for (message, code, expected) in [
            ("a note\nWarning: slow\n", "0", vec![]),
            ("one\nWarning: slow\ntwo\n", "1", vec!["dump-databases: one", "dump-databases: two"]),
            ("Warning: slow\n", "1", vec!["the hook dump-databases failed (exit status: 1)"]),
        ] {
            let variables = variables(message, code);
            let hook = Hook { name: "dump-databases", variables: &variables, input: &[], timeout };
            let report = runner.run_with_report(hook).await.unwrap();
            assert_eq!(report.failed_dumps, expected);
            assert_eq!(report.warnings, ["slow"]);
            assert_eq!(runner.run(hook).await.is_ok(), expected.is_empty(), "{message}");
        }

        let variables = variables("one\n", "1");
        for (name, edit) in [("stop-containers", ""), ("start-containers", ""), ("dump-containers", " # edited")] {
            install(name, edit);
            let hook = Hook { name, variables: &variables, input: &[], timeout };
            assert!(runner.run_with_report(hook).await.unwrap_err().ends_with("(exit status: 1): one"), "{name}");
        }
    }
}
