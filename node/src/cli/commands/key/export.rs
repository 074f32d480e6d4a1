//! `nuthatch key export`: shows, saves or prints the recovery kit.

use std::{io::IsTerminal as _, path::PathBuf};

use node_host::text;
use node_session::{
    error::CliError,
    keys::{kit, kit::KitSheet},
    options::args::DataArgs,
    storage,
    terminal::{
        json_help,
        output::{CommandOutput, write_secret_file},
    },
};
use protocol::kit_words::KitWords;
use schemars::JsonSchema;
use serde::Serialize;

/// Show or print this machine's recovery kit.
///
/// The kit is fifteen words that decrypt all past and future backups of this machine. With the kit and a credential
/// that can read the storage, you can restore files even if this machine and all orchestrators are lost. The words
/// change only if you ask for a new kit.
///
/// Anyone who has the kit can read the backups. Keep it in a safe place, away from this machine, and verify your copy
/// with `nuthatch key check`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<KeyExportReport<'_>>("\
Examples:
  nuthatch key export
  nuthatch key export --page kit.html

In JSON, `earlier` lists the kits that this machine had before `separate`.
`storage` is null if no orchestrator answered."))]
pub struct KeyExportArgs {
    /// Write a printable HTML page, which also has the words as a QR code.
    #[arg(long, value_name = "FILE", conflicts_with = "output")]
    page: Option<PathBuf>,
    /// Write the kit to a new file that only you can read.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Read the kit from this file, or from standard input with `-`. Needed once `key check` has removed it here.
    #[arg(long, value_name = "FILE")]
    kit_file: Option<PathBuf>,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Serialize, JsonSchema)]
struct KeyExportReport<'a> {
    client: String,
    name: &'a str,
    words: Vec<&'a str>,
    earlier: Vec<Vec<&'a str>>,
    storage: Option<storage::StorageJson>,
}

pub async fn run(args: KeyExportArgs, output: CommandOutput) -> Result<(), CliError> {
    let mut session = args.data.open().await?;
    let sheet = KitSheet::of(&mut session.client, args.kit_file.as_deref(), output).await;
    let sheet = session.close(sheet).await?;
    let report = KeyExportReport {
        client: sheet.client.client.to_string(),
        name: &sheet.client.name,
        words: sheet.kit.words(),
        earlier: sheet.earlier_kits.iter().map(KitWords::words).collect(),
        storage: sheet.storage.as_ref().ok().map(storage::storage_json),
    };
    let (path, content, advice) = match &args.page {
        Some(path) => (Some(path), kit::page(&sheet)?, "Print it, and then delete the file."),
        None => (args.output.as_ref(), sheet.text(), "Copy it to a safe place, and then delete it from this machine."),
    };
    if let Some(path) = path {
        write_secret_file(path, &content)?;
    }
    output.result(report, || match path {
        Some(path) => format!("Wrote {}. {advice}", text::safe_path(path)),
        None if std::io::stdout().is_terminal() => sheet.summary(),
        None => content,
    });
    if let Err(failure) = &sheet.storage {
        output.note(&format!("Note: also write down the storage's address, which could not be determined: {failure}"));
    }
    output.note(kit::CHECK_NEXT);
    Ok(())
}
