//! `nuthatch escrow create`: generates an escrow key and splits its private half with Shamir's secret sharing.
//!
//! Invariant: the whole key is never on a disk, unless it was made as one part.

use std::path::{Path, PathBuf};

use blahaj::Sharks;
use clap::value_parser;
use env::Rng;
use node_host::{OsRandom, human, text};
use node_session::{
    command,
    error::CliError,
    keys::kit::RecoveryKey,
    options::args::HomeArgs,
    terminal::{
        input, json_help,
        output::{CommandOutput, write_secret_file},
    },
};
use protocol::{
    crypto::encryption::DecryptionKey,
    format::escrow::{EscrowRecipient, KeyPart, PART},
};
use schemars::JsonSchema;
use serde::Serialize;
use zeroize::Zeroizing;

/// Create an escrow key on an offline machine.
///
/// Prints the public key, and splits the private key into parts, with one file for each key holder. Fewer than the
/// needed number of parts reveal nothing about the key. This command does not need a cluster.
///
/// The public key has about 2,000 characters, because it includes a hybrid key that resists a quantum computer. Other
/// commands name it by a short form, which is `short_key` in JSON.
///
/// With --words, it creates a recovery key instead: fifteen words that recover all machines of a family, and read
/// their backups from any disk or bucket. On a terminal it shows the words and asks you to type them. It stores them
/// nowhere.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<EscrowCreateReport>("\
Examples:
  nuthatch escrow create --parts 3 --needed 2 --output escrow
  nuthatch escrow create --words"))]
pub struct EscrowCreateArgs {
    /// The number of parts to create.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u8).range(1..))]
    parts: u8,
    /// The number of parts needed to use the key. Default: a majority.
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..))]
    needed: Option<u8>,
    /// The directory for the parts.
    #[arg(long, value_name = "DIR", required_unless_present = "words")]
    output: Option<PathBuf>,
    /// Create a recovery key of fifteen words instead of parts.
    #[arg(long, conflicts_with_all = ["parts", "needed", "output"])]
    words: bool,
    /// Write the words to a printable HTML page instead of showing them.
    #[arg(long, value_name = "FILE", requires = "words", conflicts_with = "output")]
    page: Option<PathBuf>,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct EscrowCreateReport {
    /// The public key to give to `escrow set`.
    key: String,
    /// The form in which other commands show the key.
    short_key: String,
    parts: Vec<PathBuf>,
    needed: u8,
    /// The words of a recovery key, unless they are in a page.
    #[serde(skip_serializing_if = "Option::is_none")]
    words: Option<Vec<&'static str>>,
}

pub fn run(args: &EscrowCreateArgs, output: CommandOutput) -> Result<(), CliError> {
    match &args.output {
        Some(directory) => create_split_key(args, directory, output),
        None => create_recovery_key(args, output),
    }
}

/// Creates a recovery key. Its words go to a page if one is named, are confirmed on a terminal, or else are printed.
fn create_recovery_key(args: &EscrowCreateArgs, output: CommandOutput) -> Result<(), CliError> {
    let page = args.page.as_deref();
    let key = RecoveryKey::generate();
    // Only an admin's machine can go on without asking for the words again. It keeps the hybrid key until then.
    let home = args.home.path().ok().filter(|home| home.join("cluster.json").is_file());
    let short_key = key.public.to_string();
    let public = match home {
        Some(_) => short_key.clone(),
        None => EscrowRecipient::of(&key.words.kit().decryption_key()).to_string(),
    };
    let mut text = public.clone();
    if let Some(path) = page {
        write_secret_file(path, &Zeroizing::new(key.page()?))?;
        output.note(&format!("Wrote {}. Print it, and then delete the file.", text::safe_path(path)));
    } else if input::can_ask(output) {
        key.confirm()?;
    } else {
        text = format!("{}\n\n{public}", key.text());
    }
    if let Some(home) = &home {
        key.save_binding_key(home)?;
    }
    let words = page.is_none().then(|| key.words.words());
    output.result(EscrowCreateReport { key: public.clone(), short_key, parts: Vec::new(), needed: 1, words }, || text);
    output.note(&if home.is_some() {
        format!("Next, on this machine: {}", command!("nuthatch escrow set DOMAIN {}", public).line())
    } else {
        format!(
            "Next, type the words on the machine with the root key: {}",
            command!("nuthatch escrow set DOMAIN --kit-file -").line()
        )
    });
    Ok(())
}

/// Creates an escrow key, and writes each part of its private half to a file in `directory`.
fn create_split_key(args: &EscrowCreateArgs, directory: &Path, output: CommandOutput) -> Result<(), CliError> {
    let count = args.parts;
    let needed = args.needed.unwrap_or(args.parts / 2 + 1);
    if needed > count {
        return Err(CliError::usage(format!("--needed {needed} is more than --parts {count}")));
    }
    let paths: Vec<_> = (1..=count).map(|number| directory.join(format!("part-{number}"))).collect();
    if let Some(existing) = paths.iter().find(|path| path.exists()) {
        return Err(CliError::invalid(format!("{} already exists: choose a new directory", text::safe_path(existing))));
    }
    std::fs::create_dir_all(directory).map_err(|error| CliError::file("create", directory, &error))?;
    let seed = Zeroizing::new((&OsRandom as &dyn Rng).array::<32>());
    let recipient = EscrowRecipient::of(&DecryptionKey::from_seed(&seed));
    let key = recipient.key;
    for ((path, share), number) in paths.iter().zip(Sharks(needed).dealer(&*seed)).zip(1..) {
        let part = Zeroizing::new(PART.encode(1, &KeyPart { key, needed, share: (&share).into() }));
        let heading = format!(
            "Part {number} of {count} of a Nuthatch escrow key. Any {needed} can decrypt backups: {}",
            command!("nuthatch escrow recover").as_written().line()
        );
        let public = format!("Public key:\n\n{recipient}\n\nOther commands show it as:\n\n{key}");
        write_secret_file(path, &Zeroizing::new(format!("{heading}\n\n{}\n\n{public}\n", *part)))?;
    }
    let report = EscrowCreateReport {
        key: recipient.to_string(),
        short_key: key.to_string(),
        parts: paths,
        needed,
        words: None,
    };
    output.result(report, || recipient.to_string());
    output.note(&format!(
        "That is the public key. The private key is in {}, in {}; using it takes {needed}. Store the parts \
         separately, and never on a machine that is online.\n\
         Next, on the machine with the root key: {}",
        text::safe_path(directory),
        human::counted(count.into(), "part"),
        command!("nuthatch escrow set DOMAIN KEY").line()
    ));
    Ok(())
}
