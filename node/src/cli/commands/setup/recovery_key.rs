//! The optional step that gives the domain one recovery key for all of its machines.
//!
//! Invariant: only the public half is saved, and only after the words were typed back. A run that resumes therefore
//! sets the key that the user has written down, or else shows a new one.

use std::path::Path;

use node_host::passphrase::Passphrase;
use node_session::{
    command,
    error::CliError,
    keys::kit::{self, RecoveryKey},
    session::OperatorSession,
    terminal::{input, output::CommandOutput},
};
use protocol::format::escrow::EscrowKey;

use super::{
    SetupArgs,
    state::{SetupStage, SetupState},
};

const QUESTION: &str = "Create one recovery key of fifteen words for all machines? Otherwise you must keep a recovery \
    kit for each. Whoever has the words and a backup disk can read the backups of the machines that accept the key, \
    and no log records that.";
const CREATE_ADVICE: &str = "run `nuthatch escrow create --words`, and then the command that it prints";

/// Creates the key if it is wanted. Returns it if no terminal has shown its words, so that the final report must.
pub fn ask(
    args: &SetupArgs,
    state: &mut SetupState,
    home: &Path,
    output: CommandOutput,
) -> Result<Option<RecoveryKey>, CliError> {
    if state.stage == SetupStage::Done {
        if args.recovery_key && !state.choices.recovery_key {
            return Err(CliError::invalid("this server was set up without --recovery-key. Nothing was changed")
                .hint(format!("To add one, {CREATE_ADVICE}.")));
        }
        if args.recovery_key {
            output.note(&format!("Note: the recovery key is shown only once. If you do not have it, {CREATE_ADVICE}."));
        }
        return Ok(None);
    }
    if state.recovery_key.is_some() {
        output.status("The recovery key that you have written down still applies.");
        return Ok(None);
    }
    let can_ask = input::can_ask(output);
    // Machines accept the key when they enroll, so this question cannot wait. One machine needs only its kit.
    let is_offered = args.is_guided(output) && !state.is_alone;
    let is_wanted = args.recovery_key || state.choices.recovery_key;
    state.choices.recovery_key = is_wanted || is_offered && input::ask_yes_no(QUESTION);
    if !state.choices.recovery_key {
        return Ok(None);
    }
    let key = RecoveryKey::generate();
    key.save_binding_key(home)?;
    if !can_ask {
        return Ok(Some(key));
    }
    key.confirm()?;
    state.recovery_key = Some(key.public.to_string());
    Ok(None)
}

/// The public half of the key that the domain gets. `unshown` is the result of `ask`.
pub fn public_key(state: &SetupState, unshown: Option<&RecoveryKey>) -> Result<Option<EscrowKey>, CliError> {
    let confirmed = state.recovery_key.as_deref().map(str::parse).transpose();
    let confirmed = confirmed.map_err(|error| CliError::invalid(format!("setup.json: {error}")))?;
    Ok(confirmed.or(unshown.map(|key| key.public)))
}

/// Makes it the domain's escrow key. A run that resumes has no `passphrase` yet, and asks for it.
pub async fn set_as_escrow_key(
    session: &OperatorSession,
    args: &SetupArgs,
    domain: &str,
    key: EscrowKey,
    passphrase: Option<&Passphrase>,
) -> Result<(), CliError> {
    let root = match passphrase {
        Some(passphrase) => session.home.open_root_key(passphrase)?,
        None => args.root.unlock(session)?,
    };
    let domain = session.find_domain(domain).await?;
    kit::set_escrow_key(session, &domain.id, key, &root).await
}

/// The machines' keys, as the end of a sentence about the things to keep.
pub fn keys_to_keep_text(state: &SetupState) -> String {
    let export = command!("nuthatch key export").as_written();
    if state.choices.recovery_key {
        format!("the recovery key.\nA machine that declines that key needs its own recovery kit ({export}).")
    } else {
        format!("each machine's recovery kit\n({export}), without which a lost machine's backups cannot be decrypted.")
    }
}
