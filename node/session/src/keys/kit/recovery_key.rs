//! A new recovery key: an escrow key in fifteen words, which a family keeps instead of one kit for each machine.
//!
//! Invariant: the words are only shown. They reach a disk only in a page that the user has asked for.

use env::Rng;
use node_host::OsRandom;
use protocol::{format::escrow::EscrowKey, kit_words::KitWords};
use quick_xml::escape::escape;

use super::{input::prompt_for_words, numbered_rows, page};
use crate::{error::CliError, terminal::output::print_stderr};

const ABOUT_WORDS: &str = "These words decrypt the backups of every machine that consents to this key.\n\
    Keep them on paper, away from the machines. To recover a machine, type them\n\
    only on its replacement, never on the server.";
const ABOUT_TOKEN: &str = "If a machine is lost, run this on the server, with the machine's name:";
const TOKEN_COMMAND: &str = "  nuthatch token create --recover NAME --output token";
const ABOUT_RECOVER: &str = "Take that file to the new machine, do not enroll it, run this as root or\n\
    administrator, and type the words:";
const RECOVER_COMMAND: &str = "  nuthatch recover --token-file token --to DIRECTORY";
const ABOUT_DISK: &str = "If the server is lost too, the words and any backup disk return files. No log\n\
    records that, so keep the words apart from the disks:";
const RESTORE_COMMAND: &str = "  nuthatch restore latest DIRECTORY --kit-file - --from-storage DISK";

/// A recovery key that has just been generated.
pub struct RecoveryKey {
    /// Its words.
    pub words: KitWords,
    /// Its public half.
    pub public: EscrowKey,
}

impl RecoveryKey {
    /// Generates a key.
    pub fn generate() -> Self {
        let words = KitWords::recovery_key((&OsRandom as &dyn Rng).array());
        Self { public: EscrowKey(words.kit().decryption_key().public()), words }
    }

    /// Shows the words on the terminal, and asks for them until they are typed correctly.
    pub fn confirm(&self) -> Result<(), CliError> {
        print_stderr(&format!("{}\n\nWrite the words down, and then read them from your copy.", self.text()));
        while prompt_for_words("recovery key")? != self.words {
            print_stderr("Those are not the words above. Compare your copy with them.");
        }
        Ok(())
    }

    /// The words and their instructions as plain text.
    pub fn text(&self) -> String {
        format!(
            "Recovery key:\n\n{}\n{ABOUT_WORDS}\n\n{ABOUT_TOKEN}\n\n{TOKEN_COMMAND}\n\n{ABOUT_RECOVER}\n\n{RECOVER_COMMAND}\n\n\
             {ABOUT_DISK}\n\n{RESTORE_COMMAND}",
            numbered_rows(&self.words.words())
        )
    }

    /// The same as a printable HTML page, with a QR code.
    pub fn page(&self) -> Result<String, CliError> {
        Ok(format!(
            "<!DOCTYPE html>
<html lang=\"en\">
<meta charset=\"utf-8\">
<title>Nuthatch recovery key</title>
<style>
{}
</style>
<h1>Nuthatch recovery key</h1>
<p><b>{ABOUT_WORDS}</b></p>
{}<p>{}</p>
<pre>{TOKEN_COMMAND}</pre>
<p>{ABOUT_RECOVER}</p>
<pre>{RECOVER_COMMAND}</pre>
<p>{ABOUT_DISK}</p>
<pre>{RESTORE_COMMAND}</pre>
<p>Its public key is not secret:</p>
<pre>{}</pre>
</html>
",
            page::STYLE,
            page::words_html(&self.words)?,
            escape(ABOUT_TOKEN),
            self.public,
        ))
    }
}
