//! `nuthatch escrow create`: generates an escrow key and splits its private half with Shamir's secret sharing.
//!
//! Invariant: the whole key is never on a disk, unless it was made as one part.

use std::path::PathBuf;

use blahaj::Sharks;
use clap::value_parser;
use env::Rng;
use node_host::{OsRandom, human, text};
use node_session::{
    error::CliError,
    terminal::{
        json_help,
        output::{Output, write_new},
    },
};
use protocol::{
    crypto::encryption::DecryptionKey,
    format::escrow::{EscrowKey, KeyPart, PART},
};
use schemars::JsonSchema;
use serde::Serialize;
use zeroize::Zeroizing;

/// Create an escrow key on an offline machine.
///
/// Prints the public key, and splits the private key into parts, with one file for each key holder. Fewer than the
/// needed number of parts reveal nothing about the key. This command does not need a cluster.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report>("\
Example:
  nuthatch escrow create --parts 3 --needed 2 --output escrow"))]
pub struct Args {
    /// The number of parts to create.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u8).range(1..))]
    parts: u8,
    /// The number of parts needed to use the key. Default: a majority.
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..))]
    needed: Option<u8>,
    /// The directory for the parts.
    #[arg(long, value_name = "DIR")]
    output: PathBuf,
}

#[derive(Serialize, JsonSchema)]
struct Report {
    key: String,
    parts: Vec<PathBuf>,
    needed: u8,
}

pub fn run(args: &Args, output: Output) -> Result<(), CliError> {
    let count = args.parts;
    let needed = args.needed.unwrap_or(args.parts / 2 + 1);
    if needed > count {
        return Err(CliError::usage(format!("--needed {needed} is more than --parts {count}")));
    }
    let paths: Vec<_> = (1..=count).map(|number| args.output.join(format!("part-{number}"))).collect();
    if let Some(there) = paths.iter().find(|path| path.exists()) {
        return Err(CliError::invalid(format!("{} already exists: choose a new directory", text::safe_path(there))));
    }
    std::fs::create_dir_all(&args.output).map_err(|error| CliError::file("create", &args.output, &error))?;
    let seed = Zeroizing::new((&OsRandom as &dyn Rng).array::<32>());
    let key = EscrowKey(DecryptionKey::from_seed(&seed).public());
    for ((path, share), number) in paths.iter().zip(Sharks(needed).dealer(&*seed)).zip(1..) {
        let part = Zeroizing::new(PART.write(1, &KeyPart { key, needed, share: (&share).into() }));
        let about = format!(
            "Part {number} of {count} of a Nuthatch escrow key. Any {needed} can decrypt backups: \
             nuthatch escrow recover"
        );
        write_new(path, &Zeroizing::new(format!("{about}\n\n{}\n\nPublic key:\n\n{key}\n", *part)))?;
    }
    output.result(Report { key: key.to_string(), parts: paths, needed }, || key.to_string());
    output.note(&format!(
        "That is the public key. The private key is in {}, in {}; using it takes {needed}. Store the parts separately, \
         and never on a machine that is online.\n\
         Next, on the machine with the root key: nuthatch escrow set DOMAIN KEY",
        text::safe_path(&args.output),
        human::counted(count.into(), "part"),
    ));
    Ok(())
}
