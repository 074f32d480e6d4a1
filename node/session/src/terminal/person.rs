//! Yes-or-no questions of a command whose standard input may be a pipe, as in `echo TOKEN | sudo nuthatch enroll`.
//!
//! Invariant: a question on the controlling terminal has a timeout, because a script may have a terminal too.

use std::{
    fs::{File, OpenOptions},
    io::{self, BufRead as _, BufReader, Read},
    sync::mpsc,
    thread,
    time::Duration,
};

use super::{
    input,
    output::{CommandOutput, print_stderr},
};

const LINE_NOT_RUN_NOTE: &str = "That line was not run. Please answer y or n.";

/// The way to the person who has started a command.
#[derive(Debug)]
pub enum TerminalPrompter {
    /// There is nobody to ask.
    Absent,
    /// Standard input is a terminal.
    AtStdin,
    /// Standard input is a pipe, and this is the controlling terminal.
    AtTerminal(File),
}

impl TerminalPrompter {
    /// The person at standard input, if there is one.
    pub fn at_stdin(output: CommandOutput) -> Self {
        if input::can_ask(output) { Self::AtStdin } else { Self::Absent }
    }

    /// Finds the person for a command that has read its secret from standard input. If that is a pipe, questions go to
    /// the controlling terminal.
    pub fn behind_pipe(output: CommandOutput) -> Self {
        if input::can_ask(output) || !output.is_watched() {
            return Self::at_stdin(output);
        }
        controlling_terminal().map_or(Self::Absent, Self::AtTerminal)
    }

    /// Asks a question. Any answer but yes is no, and so is silence, after which later questions are not asked. If
    /// there is nobody to ask, the result is `unattended`.
    pub fn ask_yes_no(&mut self, question: &str, unattended: bool, timeout: Duration) -> bool {
        let terminal = match self {
            Self::Absent => return unattended,
            Self::AtStdin => return input::ask_yes_no(question),
            Self::AtTerminal(terminal) => &*terminal,
        };
        print_stderr(&format!("{question} [y/N; no if nobody answers in {} seconds]", timeout.as_secs()));
        let read = || terminal.try_clone().and_then(|terminal| read_line(terminal, timeout)).ok().flatten();
        let mut answer = read();
        // The line may be a command that was pasted with this one.
        if answer.as_deref().is_some_and(|answer| !is_answer(answer)) {
            print_stderr(LINE_NOT_RUN_NOTE);
            answer = read();
        }
        match answer {
            Some(answer) => input::is_yes(&answer),
            None => self.give_up(),
        }
    }

    /// Like [`Self::ask_yes_no`], for a question that Enter must not decide: it is repeated until the answer is yes or no.
    pub fn ask_until_yes_no(&mut self, question: &str, unattended: bool, timeout: Duration) -> bool {
        let terminal = match self {
            Self::Absent => return unattended,
            Self::AtStdin => return input::ask_until_yes_no(question),
            Self::AtTerminal(terminal) => &*terminal,
        };
        print_stderr(&format!("{question} [y/n; no if nobody answers in {} seconds]", timeout.as_secs()));
        while let Ok(Some(answer)) = terminal.try_clone().and_then(|terminal| read_line(terminal, timeout)) {
            if input::is_yes(&answer) || input::is_no(&answer) {
                return input::is_yes(&answer);
            }
            print_stderr(if answer.trim().is_empty() { "Please answer y or n." } else { LINE_NOT_RUN_NOTE });
        }
        self.give_up()
    }

    fn give_up(&mut self) -> bool {
        print_stderr("Nobody has answered, which counts as no.");
        *self = Self::Absent;
        false
    }
}

fn is_answer(line: &str) -> bool {
    input::is_yes(line) || input::is_no(line) || line.trim().is_empty()
}

/// Reads a line, unless the input ends or the time is up. The thread of an unanswered question ends with the process.
fn read_line(terminal: impl Read + Send + 'static, timeout: Duration) -> io::Result<Option<String>> {
    let (sender, receiver) = mpsc::sync_channel(1);
    // Polling would not do: sudo hands over the terminal only when its command tries to read it.
    thread::Builder::new().name("terminal".into()).spawn(move || {
        let mut line = Vec::new();
        if BufReader::new(terminal).read_until(b'\n', &mut line).is_ok_and(|len| len > 0) {
            let _ = sender.send(String::from_utf8_lossy(&line).into_owned());
        }
    })?;
    Ok(receiver.recv_timeout(timeout).ok())
}

/// The controlling terminal, unless reading it would stop this process, as it stops a background job.
#[cfg(unix)]
fn controlling_terminal() -> Option<File> {
    use rustix::{process, termios};

    let terminal = OpenOptions::new().read(true).open("/dev/tty").ok()?;
    let foreground = termios::tcgetpgrp(&terminal).ok()?;
    // In a pipeline, sudo starts its command in the background of a terminal of its own, which sudo's monitor holds.
    let is_held_by_sudo = std::env::var_os("SUDO_COMMAND").is_some()
        && process::getppid() == Some(foreground)
        && process::getsid(None).is_ok_and(|leader| leader == foreground);
    (foreground == process::getpgrp() || is_held_by_sudo).then_some(terminal)
}

/// The console.
#[cfg(windows)]
fn controlling_terminal() -> Option<File> {
    OpenOptions::new().read(true).write(true).open("CONIN$").ok()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    #[test]
    fn a_silent_or_closed_terminal_gives_no_answer() {
        let (silent, _open) = io::pipe().unwrap();
        assert_eq!(read_line(silent, Duration::ZERO).unwrap(), None);
        assert_eq!(read_line(io::empty(), LONG).unwrap(), None);

        let (answering, mut keyboard) = io::pipe().unwrap();
        keyboard.write_all(b"n\n").unwrap();
        assert_eq!(read_line(answering, LONG).unwrap().as_deref(), Some("n\n"));
    }
}
