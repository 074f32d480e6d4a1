//! `client tag`, which edits the `tags` field of a client's own policy.

use control::policy::FieldChange;
use node_session::{
    error::{CliError, CommandExit},
    lookup::clients,
    options::value_parsers::label,
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::record::Layer;

use super::amendment::{AmendArgs, AmendReport, PendingAmendment};

/// Add or remove a client's tags.
///
/// Tags determine which tag:NAME policies apply to the client. They are stored in the client's own policy, so a change
/// creates a policy revision.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<AmendReport>("\
Example:
  nuthatch client tag ada --add sales --remove support"))]
pub struct ClientTagArgs {
    /// The client's name, or the first digits of its id.
    client: String,
    /// Add this tag. Can be repeated.
    #[arg(long, value_name = "TAG", value_parser = label, required_unless_present = "remove")]
    add: Vec<String>,
    /// Remove this tag. Can be repeated.
    #[arg(long, value_name = "TAG", value_parser = label)]
    remove: Vec<String>,
    #[command(flatten)]
    amend: AmendArgs,
}

/// Runs `client tag`.
pub async fn run(args: ClientTagArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let texts =
        args.remove.iter().map(|tag| format!("tags-={tag}")).chain(args.add.iter().map(|tag| format!("tags+={tag}")));
    let changes =
        texts.map(|text| FieldChange::parse(&text)).collect::<Result<Vec<_>, _>>().map_err(CliError::usage)?;
    let change = |layer: &mut Layer| {
        FieldChange::apply_all(&changes, layer, None, None);
        Ok(())
    };
    OperatorSession::with(&args.amend.home, async |session| {
        let amendment = PendingAmendment::begin(session, &args.amend, output).await?;
        let selector = amendment.names.parse(&format!("client:{}", args.client)).await?;
        if let Err(reused) = clients::find_unambiguous(amendment.names.clients().await?, &args.client) {
            let advice = "This changes the current one. To tag the revoked one, give its id.";
            output.note_verbatim(&format!("Warning: {}. {advice}", reused.message));
        }
        amendment.amend_one(&selector, change, output).await
    })
    .await?;
    Ok(CommandExit::Success)
}
