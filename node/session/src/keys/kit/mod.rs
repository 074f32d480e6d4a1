//! Recovery kits on the command line: showing them, printing them and reading them back.

mod binding;
mod input;
mod page;
mod recovery_key;
mod sheet;

use std::{path::Path, time::Duration};

use actors_client::{Client, ClientProfile, identity::kit};
use node_host::human;
use protocol::kit_words::KitWords;

pub(crate) use self::page::qr_code;
pub use self::{
    binding::{PreparedRecoveryKey, prepared_recovery_key, set_escrow_key, set_recovery_key},
    input::{is_stdin_on_disk_of, prompt_for_words_or_skip, read, read_for_token, read_openers, read_recovery_key},
    page::{page, page_body},
    recovery_key::RecoveryKey,
    sheet::KitSheet,
};
use crate::{
    command,
    error::CliError,
    terminal::{input::can_ask, output::CommandOutput, person::TerminalPrompter},
};

/// The time that a kit's commands wait for an orchestrator. They also work without one.
pub const ORCHESTRATOR_TIMEOUT: Duration = Duration::from_secs(5);
/// The step that follows the export of a kit.
pub const CHECK_NEXT: &str = "Next, verify your copy: nuthatch key check";
/// The time for which the offer of a kit waits for a person who may not be there.
const OFFER_TIMEOUT: Duration = Duration::from_secs(20);
const WORDS_PER_ROW: usize = 5;

/// Offers to show the kit of a machine that has just enrolled.
pub async fn offer(client: &mut Client, output: CommandOutput) -> Result<(), CliError> {
    offer_to(TerminalPrompter::at_stdin(output), client, output).await
}

/// Like [`offer`], for a person who may be behind a pipe.
pub async fn offer_to(
    mut person: TerminalPrompter,
    client: &mut Client,
    output: CommandOutput,
) -> Result<(), CliError> {
    if !client.profile().current_keys().is_kit_confirmed()
        && person.ask_yes_no("Show the recovery kit now, so that you can write it down?", false, OFFER_TIMEOUT)
    {
        output.note(&KitSheet::of(client, None, output).await?.summary());
        output.note(CHECK_NEXT);
    }
    Ok(())
}

/// Returns this machine's own kit: from `file`, from the data directory while it is still there, or from the terminal.
pub fn own_kit(profile: &ClientProfile, file: Option<&Path>, output: CommandOutput) -> Result<KitWords, CliError> {
    let file = match (file, profile.current_keys().kit_words()) {
        (Some(file), _) => file,
        (None, Some(kit)) => return Ok(kit),
        (None, None) if can_ask(output) && profile.current_keys().is_kit_confirmed() => {
            output.note(&lost_kit_advice(profile));
            Path::new("-")
        }
        (None, None) => {
            return Err(CliError::invalid("this machine's recovery kit is not on its disk")
                .hint(format!("Give your copy with --kit-file. {}", lost_kit_advice(profile))));
        }
    };
    let words = read(file)?.swap_remove(0);
    kit::check_is_current(profile, &words)?;
    Ok(words)
}

/// The advice for a lost kit. It names the client by its id, because an admin may have renamed it.
fn lost_kit_advice(profile: &ClientProfile) -> String {
    format!(
        "If the kit is lost, ask an admin to run {token_create}, and then run {key_rotate} here.",
        token_create = command!("nuthatch token create --recover {} --output token", profile.client().short()),
        key_rotate = command!("nuthatch key rotate --new-kit --token-file token")
    )
}

/// Lays out the words of a kit in numbered rows.
pub(crate) fn numbered_rows(words: &[&str]) -> String {
    let cells: Vec<String> = words.iter().zip(1..).map(|(word, number)| format!("{number:>4} {word}")).collect();
    human::columns(&cells.chunks(WORDS_PER_ROW).map(<[String]>::to_vec).collect::<Vec<_>>(), &[])
}
