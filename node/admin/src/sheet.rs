//! `nuthatch sheet`, which prints the recovery sheet and records that it is on paper.

use std::path::{Path, PathBuf};

use node_host::text::safe_path;
use node_session::{
    error::{CliError, CommandExit},
    options::args::HomeArgs,
    session::OperatorSession,
    sheet::ClusterSheet,
    terminal::{
        json_help,
        output::{CommandOutput, write_secret_file},
    },
};
use schemars::JsonSchema;
use serde::Serialize;

/// Print the recovery sheet, which rebuilds a lost server.
///
/// The sheet has the root key, encrypted with its passphrase, and the command that rebuilds the server from each
/// location. Keep it away from this machine.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<SheetReport<'_>>("\
Examples:
  nuthatch sheet | lpr
  nuthatch sheet --page sheet.html
  nuthatch sheet --confirm k7qm-2xpa"))]
pub struct SheetArgs {
    /// Write the sheet to this new file, as a web page with a QR code.
    #[arg(long, value_name = "FILE")]
    page: Option<PathBuf>,
    /// Record that the sheet is printed. CODE is on its last line.
    #[arg(long, value_name = "CODE", conflicts_with = "page")]
    confirm: Option<String>,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct SheetReport<'a> {
    sheet: Option<&'a str>,
    /// Whether this machine has the root key, and nobody has confirmed a current sheet with it.
    sheet_missing: bool,
}

/// Runs `sheet`.
pub async fn run(args: SheetArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    OperatorSession::with(&args.home, async |session| {
        let (text, is_sheet) = match save_or_confirm(session, args.page.as_deref(), args.confirm.as_deref()).await? {
            Some(result) => (result, false),
            None => (ClusterSheet::of(session).await?.text(), true),
        };
        let sheet_missing = ClusterSheet::is_missing(session).await?;
        let report = SheetReport { sheet: is_sheet.then_some(text.as_str()), sheet_missing };
        output.result(report, || text.clone());
        Ok(CommandExit::Success)
    })
    .await
}

/// Carries out --page or --confirm, if one is given, and returns the text of its result.
async fn save_or_confirm(
    session: &OperatorSession,
    page: Option<&Path>,
    code: Option<&str>,
) -> Result<Option<String>, CliError> {
    if let Some(code) = code {
        ClusterSheet::confirm(session, code).await?;
        return Ok(Some("The recovery sheet is confirmed. Keep it away from this machine.".into()));
    }
    let Some(file) = page else { return Ok(None) };
    write_secret_file(file, &ClusterSheet::of(session).await?.page()?)?;
    Ok(Some(format!("Wrote the recovery sheet to {}. Print it, and follow its last paragraph.", safe_path(file))))
}
