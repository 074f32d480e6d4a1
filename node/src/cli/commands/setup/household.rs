//! The setup of a household, which keeps one password for the page and one sheet with all keys.
//!
//! Invariant: no cluster exists before the sheet is confirmed, and a run that resumes one asks for the sheet's
//! passphrase. So no backup is made with keys that nobody has.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use node_host::{DataDir, passphrase::Passphrase, text::escape_controls};
use node_session::{
    error::CliError,
    home::OperatorHome,
    session::absolute_path,
    sheet::{HouseholdKeys, SheetServer},
    storage::location::expand_home,
    terminal::{input, output::CommandOutput},
};
use node_web::service::{NewWebService, PAGE_ACCOUNT, check_granted_folder, grant_folders};
use protocol::failure::Code;

use super::{
    SetupArgs,
    answers::SetupAnswers,
    prompt::{PromptError, is_refusal, until_valid},
    state::{SetupStage, SetupState},
    this_machine, web,
};

const QUESTION: &str = "Set this up for a household? You then keep one password for a web page, and one printed sheet.";
const DEFAULT_PAGE_FOLDER: &str = "/srv";

pub fn open_home(path: &Path) -> Result<OperatorHome, CliError> {
    let disk = DataDir::open(path).map_err(|error| CliError::file("use the directory", path, &error))?;
    Ok(OperatorHome::on_disk(Arc::new(disk)))
}

/// Whether a new cluster is a household's. It is offered where the page runs apart from the admin's keys.
pub fn is_wanted(args: &SetupArgs, state: &SetupState, home: &Path, output: CommandOutput) -> Result<bool, CliError> {
    // An interrupted setup of the other kind has keys that the user has chosen or written down.
    let has_keys = state.recovery_key.is_some() || home.is_dir() && open_home(home)?.has_root_key();
    if has_keys || state.is_alone || !args.is_guided(output) {
        return Ok(false);
    }
    if args.web.is_household() {
        return Ok(true);
    }
    if !args.web.allows_household() || !(state.is_service || node_host::is_in_own_image()) {
        return Ok(false);
    }
    loop {
        match input::ask(QUESTION, Some("yes"))?.to_lowercase().as_str() {
            "y" | "yes" => return Ok(true),
            answer if is_refusal(answer) => return Ok(false),
            _ => {}
        }
    }
}

/// Forgets the keys of a run that ended before it had a cluster. The answers may change now, and so may the sheet.
pub fn discard_unused_keys(state: &mut SetupState, home: &Path, output: CommandOutput) -> Result<(), CliError> {
    if !state.is_household {
        return Ok(());
    }
    open_home(home)?.discard_household_keys()?;
    state.is_household = false;
    state.recovery_key = None;
    state.choices.recovery_key = false;
    state.save(home)?;
    output.note("Note: The interrupted setup created nothing, so its sheet opens nothing. Throw that sheet away.");
    Ok(())
}

/// Asks for the page's folders and password, and has the sheet printed. A run that resumes asks for the passphrase on
/// that sheet instead. Returns the page to set up.
pub async fn ask(
    args: &SetupArgs,
    state: &mut SetupState,
    answers: &mut SetupAnswers,
    home: &Path,
    output: CommandOutput,
) -> Result<Option<NewWebService>, CliError> {
    if !answers.is_new_cluster {
        if state.stage < SetupStage::Done || !state.has_page {
            answers.passphrase = Some(ask_passphrase(args, home, output).await?);
        }
        return web::ask(args, state, home, answers.passphrase.as_ref(), output).await;
    }

    state.page_folders = ask_page_folders(state).await?;
    let keys = HouseholdKeys::generate()?;
    let page = web::ask(args, state, home, Some(&keys.passphrase), output).await?;
    let bucket = answers.bucket.as_ref().map(|(storage, _)| storage);
    keys.confirm(&SheetServer { name: &state.choices.name, address: state.host_port(state.port), bucket })?;

    // The state comes first, so that a later run knows whose root key it finds.
    state.recovery_key = Some(keys.recovery_key.public.to_string());
    state.choices.recovery_key = true;
    state.save(home)?;
    keys.save(home)?;
    answers.passphrase = Some(keys.passphrase);
    Ok(page)
}

async fn ask_passphrase(args: &SetupArgs, home: &Path, output: CommandOutput) -> Result<Passphrase, CliError> {
    output.status("The setup continues. It needs the passphrase from the sheet that you have printed.");
    let home = open_home(home)?;
    until_valid(args.is_guided(output), async || {
        let passphrase = args.root.passphrase().map_err(PromptError::Fatal)?;
        home.open_root_key(&passphrase).map_err(|failure| match failure.code {
            Code::Denied => PromptError::WrongAnswer(CliError::denied("that is not the passphrase on the sheet")),
            _ => PromptError::Fatal(failure.into()),
        })?;
        Ok(passphrase)
    })
    .await
}

/// Asks which of this machine's folders the page may show. Only systemd gives the page an account to grant them to.
async fn ask_page_folders(state: &SetupState) -> Result<Vec<PathBuf>, CliError> {
    if !state.is_service {
        return Ok(Vec::new());
    }
    let Some(sources) = &state.own_sources else { return Ok(Vec::new()) };
    let mut proposed = if sources.is_empty() { state.choices.sources.clone() } else { sources.clone() };
    if proposed.is_empty() {
        proposed.push(DEFAULT_PAGE_FOLDER.into());
    }
    proposed.retain(|folder| check_granted_folder(Path::new(folder)).is_ok());
    ask_grant(&proposed, check_granted_folder).await
}

/// Has root confirm or change the folders that the page may show. `check` returns the path to grant for a typed one.
pub async fn ask_grant(
    proposed: &[String],
    check: fn(&Path) -> Result<PathBuf, CliError>,
) -> Result<Vec<PathBuf>, CliError> {
    let folders_of_proposal = proposed.iter().map(String::as_str);
    let proposed = if proposed.is_empty() { "none".into() } else { escape_controls(&proposed.join(", ")).into_owned() };

    until_valid(true, async || {
        let question = "Which folders of this machine may the page restore? Whoever has its password can read them. \
            Separate them with commas, or type none.";
        let answer = input::ask(question, Some(&proposed)).map_err(PromptError::Fatal)?;
        let answer = if ["y", "yes"].contains(&answer.to_lowercase().as_str()) { &proposed } else { &answer };
        // A proposed folder may have a comma in its name.
        let named = if *answer == proposed {
            folders_of_proposal.clone().collect()
        } else if is_refusal(answer) {
            Vec::new()
        } else {
            this_machine::split_folders(answer)
        };
        let mut folders = Vec::new();
        for typed in named {
            folders.push(check(&absolute_path(&expand_home(typed.into()))?)?);
        }
        Ok(folders)
    })
    .await
}

/// Finishes a household's page once its service is ready: grants it the folders, and records that it is done.
pub fn finish_page(state: &mut SetupState, home: &Path) -> Result<(), CliError> {
    if !state.is_household || state.has_page {
        return Ok(());
    }
    if !state.page_folders.is_empty() {
        grant_folders(&this_machine::data_dir()?, PAGE_ACCOUNT, &state.page_folders)?;
    }
    state.has_page = true;
    state.save(home)
}
