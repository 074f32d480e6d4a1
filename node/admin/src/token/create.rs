//! The `token create` command.

use std::{
    io::Write as _,
    path::{Path, PathBuf},
    time::Duration,
};

use node_host::human;
use node_session::{
    create::tokens::NewToken,
    error::CliError,
    lookup::{choose, domain::domains},
    options::{args::HomeArgs, value_parsers},
    session::OperatorSession,
    settings::units,
    terminal::{
        json_help,
        output::{Output, line, new_file},
    },
};
use protocol::{limits::TOKEN_USES_MAX, time::UnixMillis};
use schemars::JsonSchema;
use serde::Serialize;

/// Create a token with which machines can enroll.
///
/// The token is printed once, on standard output, and is not stored anywhere. Anyone who has it can enroll a machine
/// until it is used up or expires, so treat it like a password. With --output, the JSON does not contain it.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report<'_>>("\
Examples:
  nuthatch token create --domain laptops | ssh laptop nuthatch enroll
  nuthatch token create --domain laptops --uses 20 --expires 7d --output token"))]
pub struct Args {
    /// The domain that the machines join. Default: the only domain.
    #[arg(long, value_name = "NAME")]
    domain: Option<String>,
    /// The number of machines that can enroll with the token.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(TOKEN_USES_MAX)))]
    uses: u32,
    /// The time after which the token expires, such as 30m, 24h or 7d.
    #[arg(long, default_value = "24h", value_name = "DURATION", value_parser = units::lifetime)]
    expires: Duration,
    /// A tag for the machines that enroll. Can be repeated.
    #[arg(long = "tag", value_name = "TAG", value_parser = value_parsers::label)]
    tags: Vec<String>,
    /// The token's name in `nuthatch token list`.
    #[arg(long, default_value = "token", value_parser = value_parsers::label)]
    name: String,
    /// Write the token to this new file, which only you can read, instead of standard output.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct Report<'a> {
    id: String,
    name: &'a str,
    domain: &'a str,
    uses: u32,
    expires_ms: u64,
    output: Option<&'a Path>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<&'a str>,
}

pub(super) async fn run(args: Args, output: Output) -> Result<(), CliError> {
    // Create the file first, so that no token is issued that cannot be saved.
    let file = args.output.as_deref().map(new_file).transpose()?;
    let created = OperatorSession::with(&args.home, async |session| {
        let names = async { Ok(domains(session).await?.into_iter().map(|domain| domain.name).collect()) };
        let domain = choose::named_or_only(args.domain.as_deref(), names, "domain", "domain create NAME").await?;
        let new =
            NewToken { domain: &domain, uses: args.uses, lasts: args.expires, tags: &args.tags, name: &args.name };
        Ok((new.make(session).await?, domain))
    });
    let ((token, expires_ms), domain) = match (created.await, &args.output) {
        (Err(error), Some(path)) => {
            // The file was created above and is still empty.
            let _ = std::fs::remove_file(path);
            return Err(error);
        }
        (created, _) => created?,
    };
    let text = token.to_text();
    if let (Some(mut file), Some(path)) = (file, &args.output) {
        let written = writeln!(file, "{text}").and_then(|()| file.sync_all());
        written.map_err(|error| CliError::file("write", path, &error))?;
    }
    output.object(Report {
        id: token.id().to_string(),
        name: &args.name,
        domain: &domain,
        uses: args.uses,
        expires_ms,
        output: args.output.as_deref(),
        token: args.output.is_none().then_some(text.as_str()),
    });
    if !output.is_json() {
        if args.output.is_none() {
            line(&text);
        }
        output.note(&format!(
            "The token can enroll {} until {}. On the machine, run: nuthatch enroll",
            human::counted(args.uses.into(), "machine"),
            human::time(UnixMillis(expires_ms))
        ));
    }
    Ok(())
}
