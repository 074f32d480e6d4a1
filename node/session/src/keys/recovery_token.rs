//! Reads recovery tokens from files, pipes and the terminal.

use std::path::Path;

use node_host::text_file;
use protocol::{
    recovery_token::{self, RecoveryToken},
    token,
};

use crate::{command, error::CliError, terminal::input};

/// Reads a recovery token from a file, which may be a saved mail, or with `-` from standard input.
pub fn read(path: &Path) -> Result<RecoveryToken, CliError> {
    let text =
        if path == Path::new("-") { input::read_stdin("Recovery token: ")? } else { input::read_secret_text(path)? };
    parse(&text)
}

/// Finds the recovery token in a text.
pub fn parse(text: &str) -> Result<RecoveryToken, CliError> {
    if recovery_token::TEXT.find_in(text).next().is_none() && token::TEXT.find_in(text).next().is_some() {
        return Err(CliError::invalid("this token only enrolls new machines").hint(format!(
            "Ask an admin for a recovery token: {}",
            command!("nuthatch token create --recover NAME").line()
        )));
    }
    text_file::find_encoded_word(recovery_token::TEXT, text)
        .parse()
        .map_err(|error| CliError::invalid(format!("{error}")))
}
