//! `policy edit`, which opens one policy in a text editor.

use std::{io::Write as _, path::Path, process::Command};

use node_session::{
    error::CliError,
    render::policy_text,
    session::OperatorSession,
    terminal::{input, json_help, output::CommandOutput},
};
use protocol::{failure::Failure, record::Layer};

use super::amendment::{AmendArgs, AmendReport, PendingAmendment};

/// The comment at the top of the file that is edited.
const HEADER: &str = "# `nuthatch policy fields` lists the fields. For a list, write FIELD.add, FIELD.remove or \
                      FIELD.only = [..].\n# A job has a section such as [job.db].\n";

/// Edit a policy in a text editor.
///
/// The editor is $VISUAL, $EDITOR or vi, and on Windows Notepad. If the change fails, your edits are kept in a
/// temporary file. The editor must keep running until you have saved, so close its other windows first.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<AmendReport>("\
Example:
  nuthatch policy edit tag:laptop"))]
pub struct PolicyEditArgs {
    /// The policy to edit: a machine's name, or cluster, domain:NAME, tag:NAME or client:NAME.
    #[arg(value_name = "WHO")]
    who: String,
    #[command(flatten)]
    amend: AmendArgs,
}

pub async fn run(args: PolicyEditArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.amend.home, async |session| edit(session, &args, output).await).await
}

async fn edit(session: &OperatorSession, args: &PolicyEditArgs, output: CommandOutput) -> Result<(), CliError> {
    let amendment = PendingAmendment::begin(session, &args.amend, output).await?;
    let who = amendment.names.parse(&args.who).await?;
    let original = session.operator.policies().await?.1.remove(&who).unwrap_or_default();
    let create_file = || {
        let (mut file, path) = tempfile::Builder::new().prefix("policy-").suffix(".toml").tempfile()?.keep()?;
        write!(file, "{HEADER}{}", policy_text::write(&original)).map(|()| path)
    };
    let path = create_file().map_err(|error| CliError::file("create a file in", &std::env::temp_dir(), &error))?;
    let edit_and_save = async {
        let status = tokio::process::Command::from(editor_command(&path)).status().await;
        if !status.is_ok_and(|status| status.success()) {
            return Err(CliError::cancelled("the editor failed; nothing was changed"));
        }
        let edited = policy_text::read(&input::read_pattern_file(&path)?).map_err(CliError::invalid)?;
        // The policy may already equal the edited one, which is no conflict.
        let change = |layer: &mut Layer| match std::mem::replace(layer, edited.clone()) {
            current if current == original || current == edited => Ok(()),
            _ => Err(Failure::invalid("someone else changed this policy while you edited it; nothing was changed")),
        };
        amendment.amend_one(&who, change, output).await
    };
    edit_and_save.await.map_err(|error| error.hint(format!("Your edits are saved in {}.", path.display())))?;
    let _ = std::fs::remove_file(path);
    Ok(())
}

/// The command that edits a file. A shell runs it, because the user's editor may have arguments.
fn editor_command(file: &Path) -> Command {
    let chosen = ["VISUAL", "EDITOR"].into_iter().filter_map(std::env::var_os).find(|editor| !editor.is_empty());
    let mut command = if cfg!(windows) {
        let mut line = chosen.unwrap_or_else(|| "notepad".into());
        line.push(r#" "%POLICY_FILE%""#);
        node_host::os::shell(&line)
    } else {
        node_host::os::shell(r#"exec ${VISUAL:-${EDITOR:-vi}} "$POLICY_FILE""#.as_ref())
    };
    // Otherwise cmd would prefer a program of that name in the working directory.
    command.env("POLICY_FILE", file).env("NoDefaultCurrentDirectoryInExePath", "1");
    command
}
