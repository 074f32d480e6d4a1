//! `nuthatch escrow request`: exports encrypted key rings for the offline machine.

use std::path::{Path, PathBuf};

use node_host::{human, text};
use node_session::{
    command,
    error::CliError,
    lookup::clients,
    options::args::HomeArgs,
    session::OperatorSession,
    terminal::{
        json_help,
        output::{CommandOutput, write_secret_file},
    },
};
use protocol::{
    format::escrow::REQUEST,
    record::{EscrowExport, Payload},
};
use schemars::JsonSchema;
use serde::Serialize;

/// Export a client's escrowed keys for `escrow recover`.
///
/// The file is encrypted for the escrow key; take it to the offline machine. Without CLIENT, it covers all clients.
/// Keep such a file with the key's parts in case the cluster is lost, and export it again when a machine gets new keys.
/// The audit log records each export.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<EscrowRequestReport<'_>>("\
Example:
  nuthatch escrow request laptop --output request"))]
pub struct EscrowRequestArgs {
    /// The client's name, or a prefix of its id.
    client: Option<String>,
    /// The file to write.
    #[arg(long, value_name = "FILE")]
    output: PathBuf,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct EscrowRequestReport<'a> {
    clients: &'a [String],
    output: &'a Path,
}

pub async fn run(args: EscrowRequestArgs, output: CommandOutput) -> Result<(), CliError> {
    let session = OperatorSession::open(&args.home.path()?).await?;
    let export = async {
        let clients = match &args.client {
            Some(wanted) => vec![clients::find_unambiguous(&session.operator.clients().await?, wanted)?.clone()],
            None => session.operator.clients().await?,
        };
        let only_client = args.client.as_ref().and(clients.first()).map(|client| client.enrollment.client);
        let mut text = String::new();
        let mut names = Vec::new();
        for enrollment in clients.into_iter().map(|client| client.enrollment) {
            let tenures = session.operator.key_history(enrollment.client).await?;
            let rings: Vec<_> = tenures.into_iter().filter_map(|tenure| tenure.ring).collect();
            let has_used_escrow = rings.iter().any(|ring| !ring.escrow.is_empty());
            if has_used_escrow {
                for ring in &rings {
                    text += &format!("{} {}\n", REQUEST.encode(1, ring), text::escape_controls(&enrollment.name));
                }
                names.push(enrollment.name);
            }
        }
        // Record the export before the file exists, so that no export is missing from the audit log.
        if !names.is_empty() {
            let record = EscrowExport { client: only_client, at: session.env().clock.now(), more: Default::default() };
            session.operator.submit(vec![Payload::EscrowExport(record)]).await?;
        }
        Ok((text, names))
    };
    let exported = export.await;
    let (text, names) = session.close(exported).await?;
    if names.is_empty() {
        let who =
            args.client.map_or("no client has".into(), |name| format!("{} has never", text::escape_controls(&name)));
        return Err(CliError::not_found(format!("{who} put keys in escrow"))
            .hint(format!("{} shows which clients use escrow.", command!("nuthatch client list"))));
    }
    write_secret_file(&args.output, &text)?;
    output.result(EscrowRequestReport { clients: &names, output: &args.output }, || {
        format!(
            "Wrote {} for {}. Only the escrow key can decrypt it.\nNext, on the machine with the key's parts: {}",
            text::safe_path(&args.output),
            human::counted(names.len() as u64, "client"),
            command!("nuthatch escrow recover").as_written().line()
        )
    });
    Ok(())
}
