//! What is done on the machine that is offline: the escrow key is made in parts, and put together to open a client's rings.
//!
//! Invariant: the whole key is never on a disk, unless it was made as one part.

use std::path::{Path, PathBuf};

use blahaj::{Share, Sharks};
use env::Rng;
use protocol::{
    crypto::sealed::SealingSecret,
    format::{
        escrow::{ANSWER, EscrowKey, KeyPart, OpenRing, PART, REQUEST},
        kit::{Authority, SealedRing},
    },
    ids::ClientId,
};
use serde_json::json;
use zeroize::Zeroizing;

use crate::{
    cli::{
        args::{EscrowCreate, EscrowRecover},
        choose,
    },
    env::OsRandom,
    error::CliError,
    terminal::{
        human, input,
        output::{Output, write_new},
        text,
    },
    text_file,
};

/// `escrow create`.
pub fn create(args: &EscrowCreate, output: Output) -> Result<(), CliError> {
    let (count, needed) = (args.parts, args.needed.unwrap_or(args.parts / 2 + 1));
    if needed > count {
        return Err(CliError::usage(format!("{needed} of {count} parts can never come together")));
    }
    let paths: Vec<_> = (1..=count).map(|number| args.output.join(format!("part-{number}"))).collect();
    if let Some(there) = paths.iter().find(|path| path.exists()) {
        return Err(CliError::invalid(format!("{} exists already: name a new directory", text::safe_path(there))));
    }
    std::fs::create_dir_all(&args.output).map_err(|error| CliError::file("make", &args.output, &error))?;
    let seed = Zeroizing::new((&OsRandom as &dyn Rng).array::<32>());
    let key = EscrowKey(SealingSecret::from_seed(&seed).public());
    for ((path, share), number) in paths.iter().zip(Sharks(needed).dealer(&*seed)).zip(1..) {
        let part = Zeroizing::new(PART.write(1, &KeyPart { key, needed, share: (&share).into() }));
        let about = format!(
            "Part {number} of {count} of an escrow key of Nuthatch. Any {needed} of them open backups: nuthatch escrow recover"
        );
        write_new(path, &Zeroizing::new(format!("{about}\n\n{}\n\nIts public half:\n\n{key}\n", *part)))?;
    }
    output.result(json!({ "key": key.to_string(), "parts": paths, "needed": needed }), || key.to_string());
    output.note(&format!(
        "That is the public half. The private half is in {}, in {}, of which it takes {needed}: keep them apart, and on no machine that is online.\nNext, where the root key is: nuthatch escrow set DOMAIN KEY",
        text::safe_path(&args.output),
        human::counted(count.into(), "part"),
    ));
    Ok(())
}

/// `escrow recover`.
pub fn recover(args: &EscrowRecover, output: Output) -> Result<(), CliError> {
    let requested = requested(&args.request)?;
    let client = match (&args.client, &requested[..]) {
        (None, [only]) => only,
        (None, _) => {
            return Err(CliError::usage(format!("the request is for {} clients: say --client", requested.len())));
        }
        (Some(wanted), _) => choose::choose(
            &requested,
            wanted,
            "client",
            "nuthatch client list",
            |one| &one.name,
            |one| one.client.to_string(),
        )?,
    };
    let (secret, name) = (join(&args.parts)?, text::safe(&client.name));
    let opened: Vec<_> = client.rings.iter().filter_map(|ring| OpenRing::of(ring.clone(), &secret)).collect();
    if opened.is_empty() {
        let keys = client.rings.iter().flat_map(|ring| &ring.escrow).map(|sealed| EscrowKey(sealed.to).to_string());
        return Err(CliError::invalid(format!("this is another escrow key than {name} has sealed to"))
            .hint(format!("It takes the parts of: {}", keys.collect::<Vec<_>>().join(" or "))));
    }
    let rings: Vec<OpenRing> = opened.into_iter().flatten().collect();
    if rings.is_empty() {
        return Err(CliError::new(
            "corrupt",
            format!("what {name} has sealed to this key does not open its key rings"),
        ));
    }
    let words: Vec<String> = rings.iter().map(|ring| ANSWER.write(1, ring)).collect();
    let about = format!("This opens the backups of {name}, client {}: nuthatch restore --kit-file", client.client);
    write_new(&args.output, &Zeroizing::new(format!("{about}\n\n{}\n", words.join("\n\n"))))?;
    let closed = client.rings.len() - rings.len();
    let object =
        json!({ "name": client.name, "client": client.client.to_string(), "output": args.output, "closed": closed });
    output.result(object, || {
        format!(
            "Wrote {}: whoever has it reads the backups of {name} ({}).\nNext, on a machine that reaches the storage: nuthatch restore --kit-file FILE --from-storage",
            text::safe_path(&args.output),
            client.client.short()
        )
    });
    if closed > 0 {
        output.note(&format!(
            "Note: under {closed} of its sets of keys nothing was sealed to this key: those snapshots may stay shut."
        ));
    }
    Ok(())
}

/// The rings of one client in a request.
struct Requested {
    client: ClientId,
    name: String,
    rings: Vec<SealedRing>,
}

/// Reads a request: in each line a ring, and its client's name.
fn requested(path: &Path) -> Result<Vec<Requested>, CliError> {
    let (text, mut all) = (input::read_long(path)?, Vec::<Requested>::new());
    for line in text.lines().filter(|line| line.starts_with(REQUEST.prefix)) {
        let (word, name) = line.split_once(' ').unwrap_or((line, ""));
        let ring: SealedRing = REQUEST.read(word).map_err(|error| CliError::invalid(error.to_string()))?;
        // What a client has left may be anything.
        let Ok(Authority { client, .. }) = Authority::open(&ring.authority) else { continue };
        match all.last_mut().filter(|last| last.client == client) {
            Some(last) => last.rings.push(ring),
            None => all.push(Requested { client, name: name.trim().into(), rings: vec![ring] }),
        }
    }
    match all.is_empty() {
        false => Ok(all),
        true => Err(CliError::invalid(format!("{} is no escrow request", text::safe_path(path)))
            .hint("An admin makes one: nuthatch escrow request")),
    }
}

/// The private half of the key of which these files have parts.
fn join(paths: &[PathBuf]) -> Result<SealingSecret, CliError> {
    let mut parts: Vec<KeyPart> = Vec::new();
    for path in paths {
        let text = input::read_file(path)?;
        let part: Result<KeyPart, _> = PART.read(&text_file::word(PART, &text));
        let part = part.map_err(|error| CliError::invalid(format!("{}: {error}", text::safe_path(path))))?;
        if parts.first().is_some_and(|first| first.key != part.key) {
            return Err(CliError::invalid(format!(
                "{} is a part of another escrow key than the first",
                text::safe_path(path)
            )));
        }
        if !parts.contains(&part) {
            parts.push(part);
        }
    }
    let (key, needed) =
        parts.first().map(|first| (first.key, first.needed)).ok_or_else(|| CliError::usage("name a part"))?;
    if parts.len() < needed.into() {
        return Err(CliError::invalid(format!(
            "it takes {needed} different parts of this key, and there is only {}",
            parts.len()
        )));
    }
    let shares: Vec<Share> = parts.iter().filter_map(|part| Share::try_from(&part.share[..]).ok()).collect();
    let seed = Sharks(needed).recover(&shares).ok().map(Zeroizing::new);
    let secret = seed.and_then(|seed| Some(SealingSecret::from_seed(seed.as_slice().try_into().ok()?)));
    secret
        .filter(|secret| secret.public() == key.0)
        .ok_or_else(|| CliError::new("corrupt", "these parts do not make the key that they name"))
}
