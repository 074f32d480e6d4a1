//! A command's output: results go to stdout, and everything else to stderr.
//!
//! With `--json` a result is one JSON object on one line, and stdout carries nothing else. The last object is
//! deferred until the command ends, so that it can list the command's notes under `notes`.
//!
//! All text is escaped here before it is printed. A failed write to stdout makes the command fail, unless the reader
//! has closed the pipe.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Write as _},
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
};

use node_host::{os, text::printable};
use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    advice,
    error::{CliError, CommandExit},
};

/// The most notes that one JSON object lists. Further notes go to stderr.
const NOTES_MAX: usize = 1000;

/// The state of the process's standard output.
struct StdoutState {
    /// The most recent JSON object, not yet printed.
    deferred: Option<Value>,
    /// The notes for the last JSON object.
    notes: Vec<String>,
    /// Further keys for the last JSON object.
    attached_keys: Vec<(&'static str, Value)>,
    /// The first failed write.
    error: Option<io::Error>,
}

static STDOUT: Mutex<StdoutState> =
    Mutex::new(StdoutState { deferred: None, notes: Vec::new(), attached_keys: Vec::new(), error: None });

impl StdoutState {
    fn lock() -> MutexGuard<'static, Self> {
        STDOUT.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn defer(&mut self, object: Value) {
        self.print_deferred();
        self.deferred = Some(object);
    }

    fn print_deferred(&mut self) {
        if let Some(object) = self.deferred.take() {
            self.print(&object.to_string());
        }
    }

    fn print(&mut self, text: &str) -> bool {
        let mut out = io::stdout().lock();
        let written = writeln!(out, "{}", printable(text.trim_end_matches('\n'))).and_then(|()| out.flush());
        written.map_err(|error| self.record_error(error)).is_ok()
    }

    /// Records the first failed write. A closed pipe is not a failure, because a reader such as `head` may stop early.
    fn record_error(&mut self, error: io::Error) {
        if error.kind() != io::ErrorKind::BrokenPipe {
            self.error.get_or_insert(error);
        }
    }
}

/// The destination of a command's results.
#[derive(Debug, Clone, Copy)]
pub struct CommandOutput {
    json: bool,
}

impl CommandOutput {
    /// Creates the output of a command: JSON if `json` is set, and text otherwise.
    pub fn new(json: bool) -> Self {
        Self { json }
    }

    /// Whether the command prints JSON.
    pub fn is_json(&self) -> bool {
        self.json
    }

    /// Whether a person watches stderr.
    pub fn is_watched(&self) -> bool {
        !self.json && io::stderr().is_terminal()
    }

    /// Prints a command's result: `object` in JSON mode, and `text` otherwise.
    pub fn result(&self, object: impl Serialize, text: impl FnOnce() -> String) {
        if self.json {
            self.object(object);
        } else {
            print_line(&text());
        }
    }

    /// A result whose text advises a command. Other results are not rendered, because they may list users' text.
    pub fn result_with_advice(&self, object: impl Serialize, text: impl FnOnce() -> String) {
        self.result(object, || advice::render(&text()));
    }

    /// In JSON mode, queues an object with `"ok": true`, unless it sets `ok` itself. It is printed before the next
    /// output, or when the command ends. In text mode, this does nothing.
    pub fn object(&self, object: impl Serialize) {
        if self.json {
            Self::queue(serde_json::to_value(object));
        }
    }

    fn queue(serialized: serde_json::Result<Value>) {
        match serialized {
            Ok(object) => {
                let mut result = json!({ "ok": true });
                if let (Value::Object(result), Value::Object(object)) = (&mut result, object) {
                    result.extend(object);
                }
                StdoutState::lock().defer(result);
            }
            Err(error) => StdoutState::lock().record_error(io::Error::other(error)),
        }
    }

    /// A remark on the result: a line on stderr, or with `--json` an item of `notes`.
    pub fn note(&self, text: &str) {
        self.note_verbatim(&advice::render(text));
    }

    /// A note that lists a user's file. Its name stays as it is, even if it looks like an advised command.
    pub fn note_verbatim(&self, text: &str) {
        let mut stdout = StdoutState::lock();
        if self.json && stdout.notes.len() < NOTES_MAX {
            stdout.notes.push(text.trim().into());
        } else {
            print_stderr(text);
        }
    }

    /// Sets a key of the last JSON object, whether that is the result or an error.
    pub fn attach(&self, key: &'static str, value: Value) {
        let mut stdout = StdoutState::lock();
        stdout.attached_keys.retain(|(other, _)| *other != key);
        stdout.attached_keys.push((key, value));
    }

    /// A line on stderr that says what the command is doing. Scripts do not get it.
    pub fn status(&self, text: &str) {
        if !self.json {
            print_stderr(text);
        }
    }

    /// Prints a command's error.
    pub fn error(&self, error: &CliError) {
        let error = error.with_rendered_advice();
        if self.json {
            StdoutState::lock().defer(error.json());
        } else {
            print_stderr(&format!("nuthatch: {error}"));
        }
    }

    /// Prints what was deferred. Returns `exit`, or a failure if any output could not be written.
    pub fn finish(&self, exit: CommandExit) -> CommandExit {
        let mut stdout = StdoutState::lock();
        let attached = std::mem::take(&mut stdout.attached_keys);
        if let Some(object) = &mut stdout.deferred {
            for (key, value) in attached {
                object[key] = value;
            }
        }
        let notes = std::mem::take(&mut stdout.notes);
        match &mut stdout.deferred {
            Some(object) => match object["notes"].as_array_mut() {
                Some(listed) => listed.extend(notes.into_iter().map(Value::from)),
                None => object["notes"] = notes.into(),
            },
            // A listing of one object for each file has no last object that could carry them.
            None => {
                for note in &notes {
                    print_stderr(note);
                }
            }
        }
        stdout.print_deferred();
        let Some(error) = stdout.error.take() else { return exit };
        print_stderr(&format!(
            "nuthatch: cannot write to standard output: {error}\n  The output is incomplete. Any change that the command made remains in effect."
        ));
        if exit == CommandExit::Usage { exit } else { CommandExit::Failed }
    }
}

/// A new file for a secret, which only its owner can read.
pub fn create_secret_file(path: &Path) -> Result<File, CliError> {
    os::create_private_file(path).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            CliError::invalid(format!("{} already exists: choose another name", path.display()))
        }
        _ => CliError::file("create", path, &error),
    })
}

/// Writes a secret to a new file that only its owner can read.
pub fn write_secret_file(path: &Path, text: &str) -> Result<(), CliError> {
    fill_secret_file(create_secret_file(path)?, path, text)
}

/// Writes to the file that [`create_secret_file`] created at `path`. If that fails, it removes the file, which would otherwise
/// look like a saved secret and block the next attempt.
pub fn fill_secret_file(mut file: File, path: &Path, text: &str) -> Result<(), CliError> {
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    drop(file);
    if written.is_err() {
        let _ = std::fs::remove_file(path);
    }
    written.map_err(|error| CliError::file("write", path, &error))
}

/// A line on stdout. False if it could not be written, so that a listing can stop.
pub fn print_line(text: &str) -> bool {
    let mut stdout = StdoutState::lock();
    stdout.print_deferred();
    stdout.print(text)
}

/// Records the outcome of a write to stdout that did not go through [`print_line()`].
pub fn record_write(written: io::Result<()>) {
    if let Err(error) = written.and_then(|()| io::stdout().flush()) {
        StdoutState::lock().record_error(error);
    }
}

/// A line on stderr.
pub fn print_stderr(text: &str) {
    // A failure to write to stderr cannot be reported anywhere.
    let _ = writeln!(io::stderr().lock(), "{}", printable(text.trim_end_matches('\n')));
}

/// Clears the terminal on stderr. Its scrollback stays.
pub fn clear_screen() {
    let _ = write!(io::stderr().lock(), "\x1b[H\x1b[2J");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "a read-only handle makes a real write fail")]
    fn failed_write_leaves_no_file_that_blocks_the_next_attempt() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("kit");
        drop(create_secret_file(&path).unwrap());
        let read_only = File::open(&path).unwrap();
        assert!(fill_secret_file(read_only, &path, "words").is_err());

        write_secret_file(&path, "words").unwrap();
        assert!(write_secret_file(&path, "other words").is_err());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "words");
    }
}
