//! A command's input: files, standard input and terminal prompts. Secrets arrive this way and never as arguments,
//! which every user of the machine can read.

use std::{
    io::{self, IsTerminal as _},
    path::Path,
};

use node_host::{os, passphrase::Passphrase, text, text_file};
use protocol::limits::EXCLUDES_BYTES_MAX;
use zeroize::Zeroizing;

use super::{
    output::{CommandOutput, print_stderr},
    signals::StopSignals,
};
use crate::error::CliError;

/// The size limit for tokens, passphrases, credentials and configurations, which are read whole.
const INPUT_BYTES_MAX: u64 = 64 << 10;
/// The size limit for escrow files, which have about five kilobytes for each client of a cluster.
const LONG_FILE_BYTES_MAX: u64 = 256 << 20;

/// A whole small file.
pub fn read_file(path: &Path) -> Result<Zeroizing<String>, CliError> {
    read_text(path, INPUT_BYTES_MAX)
}

/// A whole file of certificates, in PEM or DER.
pub fn read_certificate_file(path: &Path) -> Result<Vec<u8>, CliError> {
    text_file::read_pem_or_der(path, INPUT_BYTES_MAX).map_err(|error| CliError::file("read", path, &error))
}

/// A whole list of patterns.
pub fn read_pattern_file(path: &Path) -> Result<String, CliError> {
    read_text(path, EXCLUDES_BYTES_MAX as u64).map(|text| text.to_string())
}

/// A whole file that may have a line for each client of a fleet.
pub fn read_long_file(path: &Path) -> Result<Zeroizing<String>, CliError> {
    read_text(path, LONG_FILE_BYTES_MAX)
}

fn read_text(path: &Path, len_max: u64) -> Result<Zeroizing<String>, CliError> {
    let text = text_file::read_bytes(path, len_max).and_then(|bytes| text_file::decode(&bytes));
    text.map_err(|error| CliError::file("read", path, &error))
}

/// Whether a person is there to be asked.
pub fn can_ask(output: CommandOutput) -> bool {
    output.is_watched() && io::stdin().is_terminal()
}

/// Asks a yes-or-no question on the terminal. Any answer but yes counts as no.
pub fn ask_yes_no(question: &str) -> bool {
    print_stderr(&format!("{question} [y/N]"));
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).is_ok() && is_yes(&answer)
}

/// Asks a yes-or-no question that has no default, until it gets one of the two. The end of the input counts as no.
pub fn ask_until_yes_no(question: &str) -> bool {
    let mut question = format!("{question} [y/n]");
    while let Ok(answer) = ask(&question, None) {
        if is_yes(&answer) || is_no(&answer) {
            return is_yes(&answer);
        }
        question = "Please answer y or n.".into();
    }
    false
}

/// Whether an answer is no.
pub(super) fn is_no(answer: &str) -> bool {
    ["n", "no"].contains(&answer.trim().to_lowercase().as_str())
}

/// Whether an answer is yes.
pub(super) fn is_yes(answer: &str) -> bool {
    ["y", "yes"].contains(&answer.trim().to_lowercase().as_str())
}

/// Asks for a line of text on the terminal. An empty answer means the default, or repeats the question if there is
/// none.
pub fn ask(question: &str, default: Option<&str>) -> Result<String, CliError> {
    loop {
        print_stderr(&default.map_or_else(|| question.to_owned(), |default| format!("{question} [{default}]")));
        let mut answer = String::new();
        if !io::stdin().read_line(&mut answer).is_ok_and(|len| len > 0) {
            return Err(CliError::cancelled("the input ended before the question was answered"));
        }
        match (answer.trim(), default) {
            ("", None) => {}
            ("", Some(default)) => return Ok(default.into()),
            (answer, _) => return Ok(answer.into()),
        }
    }
}

/// Runs `work` until it ends or a signal stops it. Once a command has listened for signals, Ctrl-C stops nothing else.
pub async fn until_stopped<T>(work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let mut signals = StopSignals::listen()?;
    let stopped = || CliError::cancelled("stopped by a signal").hint("Run the same command again to continue.");
    signals.run_until_signal(work).await.ok_or_else(stopped)?
}

/// Asks as [`ask`] does, but Ctrl-C stops it even if the command has listened for signals.
#[allow(clippy::disallowed_methods, reason = "the runtime would wait at its end for a blocking task that still reads")]
pub async fn ask_or_stop(question: &str, default: Option<&str>) -> Result<String, CliError> {
    let question = question.to_owned();
    let default = default.map(String::from);
    until_stopped(async {
        let (sender, answer) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || sender.send(ask(&question, default.as_deref())));
        answer.await.map_err(|_| CliError::internal("the terminal cannot be read"))?
    })
    .await
}

/// Asks until the answer is yes or no. Ctrl-C and the end of the input are errors, because they are no answer.
pub async fn confirm_or_stop(question: &str) -> Result<bool, CliError> {
    let mut question = format!("{question} [y/n]");
    loop {
        let answer = ask_or_stop(&question, None).await?;
        if is_yes(&answer) || is_no(&answer) {
            return Ok(is_yes(&answer));
        }
        question = "Please answer y or n.".into();
    }
}

/// Reads a secret from the first line of a file that is not blank.
pub fn read_secret(path: &Path) -> Result<Zeroizing<String>, CliError> {
    let text = read_file(path)?;
    warn_if_not_private(path);
    text_file::first_line(&text).map(|secret| Zeroizing::new(secret.to_owned())).ok_or_else(|| empty_secret_error(path))
}

/// Reads a file that holds a token among other text, such as a saved mail.
pub fn read_secret_text(path: &Path) -> Result<Zeroizing<String>, CliError> {
    let text = read_file(path)?;
    warn_if_not_private(path);
    if text_file::first_line(&text).is_some() { Ok(text) } else { Err(empty_secret_error(path)) }
}

fn read_passphrase(path: &Path) -> Result<Passphrase, CliError> {
    let read = text_file::read_bytes(path, INPUT_BYTES_MAX).and_then(|bytes| Passphrase::from_file(&bytes));
    let passphrase = read.map_err(|error| CliError::file("read", path, &error))?;
    warn_if_not_private(path);
    passphrase.ok_or_else(|| empty_secret_error(path))
}

fn empty_secret_error(path: &Path) -> CliError {
    CliError::invalid(format!("{} is empty: it should hold a secret on its first line", path.display()))
}

/// Warns if other users can read a file that holds a secret. The secret is used all the same.
pub fn warn_if_not_private(path: &Path) {
    if os::is_private(path).is_ok_and(|is_private| !is_private) {
        let path = text::safe_path(path);
        tracing::warn!("{path} holds a secret, but other users can read it; run: {}", os::make_private_command(&path));
    }
}

/// Everything from standard input, or one hidden line from a terminal.
pub fn read_stdin(prompt: &str) -> Result<Zeroizing<String>, CliError> {
    let text = if io::stdin().is_terminal() {
        rpassword::prompt_password(prompt).map(Zeroizing::new)
    } else {
        text_file::read_bounded(io::stdin().lock(), INPUT_BYTES_MAX).and_then(|bytes| text_file::decode(&bytes))
    };
    text.map_err(|error| CliError::invalid(format!("cannot read standard input: {error}")))
}

/// The passphrase of a key: from a file, or typed.
pub fn passphrase(file: Option<&Path>, what: &str) -> Result<Passphrase, CliError> {
    match file {
        Some(path) => read_passphrase(path),
        None => ask_passphrase(&format!("Passphrase for {what}: "), what),
    }
}

/// A new passphrase for something: from a file, or typed twice.
pub fn new_passphrase(file: Option<&Path>, what: &str) -> Result<Passphrase, CliError> {
    match file {
        Some(path) => read_passphrase(path),
        None => ask_new_passphrase(what)?,
    }
}

/// Asks for a new passphrase twice. The outer error is a failure of the terminal, and the inner one a typing mistake.
pub fn ask_new_passphrase(what: &str) -> Result<Result<Passphrase, CliError>, CliError> {
    let first = ask_passphrase(&format!("New passphrase for {what}: "), what)?;
    Ok(if first.as_str().is_empty() {
        Err(CliError::invalid("the passphrase is empty"))
    } else if ask_passphrase("Repeat the passphrase: ", what)?.as_str() != first.as_str() {
        Err(CliError::invalid("the two passphrases differ, so nothing was changed"))
    } else {
        Ok(first)
    })
}

fn ask_passphrase(prompt: &str, what: &str) -> Result<Passphrase, CliError> {
    if !io::stdin().is_terminal() {
        return Err(CliError::usage(format!(
            "a passphrase for {what} is needed, but there is no terminal to ask for it"
        ))
        .hint("Put it in a file that only you can read, and add --passphrase-file FILE."));
    }
    rpassword::prompt_password(prompt)
        .map(|typed| Passphrase::new(&Zeroizing::new(typed)))
        .map_err(|error| CliError::invalid(format!("cannot read the passphrase: {error}")))
}
