//! `nuthatch escrow recover`: combines the parts of an escrow key, offline, to decrypt a client's key rings.
//!
//! Invariant: the whole key is never on a disk, unless it was made as one part.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use blahaj::{Share, Sharks};
use node_host::{text, text_file};
use node_session::{
    command,
    error::CliError,
    keys::kit,
    lookup::choose,
    terminal::{
        input, json_help,
        output::{CommandOutput, write_secret_file},
    },
};
use protocol::{
    crypto::encryption::DecryptionKey,
    format::{
        escrow::{ANSWER, EscrowKey, KeyPart, OpenRing, PART, REQUEST},
        kit::{KeyCertificate, WrappedRing},
    },
    ids::ClientId,
};
use schemars::JsonSchema;
use serde::Serialize;
use zeroize::Zeroizing;

/// Decrypt a client's escrowed keys on the offline machine.
///
/// Writes a file that `restore --kit-file` accepts instead of the client's recovery kit, and so does `recover` with a
/// recovery token. The file decrypts the backups of this one client, and reveals nothing about the escrow key.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<EscrowRecoverReport<'_>>("\
Example:
  nuthatch escrow recover request --part part-1 --part part-3 --output keys

In JSON, `closed` counts the client's key rings that could not be decrypted."))]
pub struct EscrowRecoverArgs {
    /// The file that `escrow request` wrote.
    request: PathBuf,
    /// A file with one part of the escrow key. Repeat this for each needed part. For a recovery key, give `-` and
    /// type its words.
    #[arg(long = "part", value_name = "FILE", required = true)]
    parts: Vec<PathBuf>,
    /// The client's name or id, if the request covers several clients.
    #[arg(long)]
    client: Option<String>,
    /// The file to write.
    #[arg(long, value_name = "FILE")]
    output: PathBuf,
}

#[derive(Serialize, JsonSchema)]
struct EscrowRecoverReport<'a> {
    name: &'a str,
    client: String,
    output: &'a Path,
    closed: usize,
}

pub fn run(args: &EscrowRecoverArgs, output: CommandOutput) -> Result<(), CliError> {
    let clients = read_request(&args.request)?;
    let client = match (&args.client, &clients[..]) {
        (None, [only]) => only,
        (None, _) => {
            return Err(CliError::usage(format!(
                "the request covers {} clients: choose one with --client",
                clients.len()
            )));
        }
        (Some(wanted), _) => choose::choose(
            &clients,
            wanted,
            "client",
            "nuthatch client list",
            |candidate| &candidate.name,
            |candidate| candidate.client.to_string(),
        )?,
    };
    let secret = match &args.parts[..] {
        [only] if only == Path::new("-") => kit::read_recovery_key(only)?.0.kit().decryption_key(),
        parts => combine_parts(parts)?,
    };
    let name = text::escape_controls(&client.name);
    let rings = decrypt_rings(client, &secret)?;

    let encoded_rings: Vec<String> = rings.iter().map(|ring| ANSWER.encode(1, ring)).collect();
    let heading = format!(
        "This file decrypts the backups of {name}, client {}: {}",
        client.client,
        command!("nuthatch restore --kit-file").as_written().line()
    );
    write_secret_file(&args.output, &Zeroizing::new(format!("{heading}\n\n{}\n", encoded_rings.join("\n\n"))))?;

    let id = client.client.short();
    let undecrypted = client.rings.len() - rings.len();
    let report = EscrowRecoverReport {
        name: &client.name,
        client: client.client.to_string(),
        output: &args.output,
        closed: undecrypted,
    };
    output.result(report, || {
        format!(
            "Wrote {}. Anyone who has it can decrypt the backups of {name} ({id}).\n\
             To replace the machine, an admin runs {}.\n\
             Then, on the replacement: {}\n\
             Without the cluster: {}",
            text::safe_path(&args.output),
            command!("nuthatch token create --recover {} --output token", id).as_written(),
            command!("nuthatch recover --token-file token --kit-file FILE --to DIRECTORY").as_written().line(),
            command!("nuthatch restore --kit-file FILE --from-storage").as_written().line()
        )
    });
    // A ring holds the secrets of the earlier ones, so only a later ring can hide snapshots.
    let newest_opened = rings.iter().filter_map(|open| certificate_number(&open.ring)).max();
    if client.rings.iter().any(|ring| certificate_number(ring) > newest_opened) {
        output.note(&format!(
            "Note: this escrow key cannot decrypt the newest keys of {name}, so the file opens only the snapshots \
             from before it got them."
        ));
    }
    Ok(())
}

/// The key rings of a client that the escrow key decrypts. It is an error if there are none.
fn decrypt_rings(client: &RequestedClient, secret: &DecryptionKey) -> Result<Vec<OpenRing>, CliError> {
    let name = text::escape_controls(&client.name);
    let opened: Vec<_> = client.rings.iter().filter_map(|ring| OpenRing::from_escrow(ring.clone(), secret)).collect();
    if opened.is_empty() {
        let boxes = client.rings.iter().flat_map(|ring| &ring.escrow);
        let keys: BTreeSet<String> = boxes.map(|sealed| EscrowKey(sealed.to).to_string()).collect();
        return Err(CliError::invalid(format!("the keys of {name} are encrypted for another escrow key"))
            .hint(format!("Use the parts of this key: {}", Vec::from_iter(keys).join(" or "))));
    }
    let rings: Vec<OpenRing> = opened.into_iter().flatten().collect();
    if rings.is_empty() {
        return Err(CliError::corrupt(format!("the keys that {name} put in escrow do not decrypt its key rings")));
    }
    Ok(rings)
}

fn certificate_number(ring: &WrappedRing) -> Option<u64> {
    KeyCertificate::verify(&ring.key_certificate).ok().map(|certificate| certificate.number)
}

/// The rings of one client in a request.
struct RequestedClient {
    client: ClientId,
    name: String,
    rings: Vec<WrappedRing>,
}

/// Reads a request file, in which each line has a key ring and its client's name, and groups the rings by client.
fn read_request(path: &Path) -> Result<Vec<RequestedClient>, CliError> {
    let text = input::read_long_file(path)?;
    let mut clients = Vec::<RequestedClient>::new();
    for line in text.lines().filter(|line| line.starts_with(REQUEST.prefix)) {
        let (encoded_ring, name) = line.split_once(' ').unwrap_or((line, ""));
        let ring: WrappedRing = REQUEST.read(encoded_ring).map_err(|error| CliError::invalid(error.to_string()))?;
        // A client may have deposited invalid data, which must not spoil the request for the others.
        let Ok(KeyCertificate { client, .. }) = KeyCertificate::verify(&ring.key_certificate) else { continue };
        match clients.last_mut().filter(|last| last.client == client) {
            Some(last) => last.rings.push(ring),
            None => clients.push(RequestedClient { client, name: name.trim().into(), rings: vec![ring] }),
        }
    }
    if clients.is_empty() {
        Err(CliError::invalid(format!("{} is not an escrow request", text::safe_path(path)))
            .hint(format!("An admin can create one: {}", command!("nuthatch escrow request").line())))
    } else {
        Ok(clients)
    }
}

/// Combines the parts in these files into the private escrow key, and checks it against the public key that they name.
fn combine_parts(paths: &[PathBuf]) -> Result<DecryptionKey, CliError> {
    let mut parts: Vec<KeyPart> = Vec::new();
    for path in paths {
        let text = input::read_file(path)?;
        let part: Result<KeyPart, _> = PART.read(&text_file::find_encoded_word(PART, &text));
        let part = part.map_err(|error| CliError::invalid(format!("{}: {error}", text::safe_path(path))))?;
        if parts.first().is_some_and(|first| first.key != part.key) {
            return Err(CliError::invalid(format!(
                "{} belongs to another escrow key than the first part",
                text::safe_path(path)
            )));
        }
        if !parts.contains(&part) {
            parts.push(part);
        }
    }
    let (key, needed) = parts
        .first()
        .map(|first| (first.key, first.needed))
        .ok_or_else(|| CliError::usage("give at least one --part"))?;
    if parts.len() < needed.into() {
        return Err(CliError::invalid(format!(
            "this key needs {needed} different parts, but you gave only {}",
            parts.len()
        )));
    }
    let shares: Vec<Share> = parts.iter().filter_map(|part| Share::try_from(&part.share[..]).ok()).collect();
    let seed = Sharks(needed).recover(&shares).ok().map(Zeroizing::new);
    let secret = seed.and_then(|seed| Some(DecryptionKey::from_seed(seed.as_slice().try_into().ok()?)));
    secret
        .filter(|secret| secret.public() == key.0)
        .ok_or_else(|| CliError::corrupt("the parts do not combine into their escrow key: at least one is damaged"))
}
