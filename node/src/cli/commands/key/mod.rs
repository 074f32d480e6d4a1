//! A client's recovery kit: shown, and read back. And what locks its keys up on its disk.

mod at_rest;
mod page;
mod typed;

use std::{path::Path, time::Duration};

use actors::client::{Client, Profile, kit, profile::MachineKeys};
use control::network::addresses;
use protocol::{
    decided::Enrollment,
    failure::{Code, Failure},
    record::Storage,
    words::KitWords,
};
use serde_json::{Value, json};

pub use self::{
    at_rest::change_passphrase,
    typed::{read, read_openers},
};
use crate::cli::{
    args::{KeyCheck, KeyExport},
    escrow, storage,
};
use crate::{
    error::CliError,
    terminal::{
        human, input,
        output::{Output, write_new},
        text,
    },
};

/// Words in a row, as they are shown.
const ROW: usize = 5;
/// How long orchestrators are asked where the storage is.
const PATIENCE: Duration = Duration::from_secs(5);

const ABOUT_RECOVER: &str = "When the machine is gone, on the one that is to take its place:";
const ABOUT_RESTORE: &str = "When the orchestrators are gone as well, or only the files are wanted, on any machine:";
const ABOUT_CREDENTIAL: &str =
    "CREDENTIAL is a file with a credential that may read there. Who runs the storage has one, or makes it.";
const ABOUT_PLACE: &str =
    "URL, BUCKET and PREFIX could not be found out. Write them down here: `nuthatch storage list` has them.";
const ABOUT_AUTHORITY: &str = "AUTHORITY is a file with what follows, by which the storage is recognized:";

/// What a person is to keep.
struct Exported {
    /// Whose it is.
    client: Enrollment,
    /// The kit.
    kit: KitWords,
    /// Those of the clients that this machine was before, the last first.
    earlier: Vec<KitWords>,
    /// Where the backups lie, if an orchestrator said so.
    storage: Result<Storage, Failure>,
    /// Where the orchestrators are.
    orchestrators: Vec<String>,
}

/// `key export`.
pub async fn export(args: KeyExport, output: Output) -> Result<(), CliError> {
    let mut session = args.data.open().await?;
    let exported = Exported::of(&mut session.client, args.kit_file.as_deref(), output).await;
    let exported = session.close(exported).await?;
    let (client, storage) = (&exported.client, exported.storage.as_ref().ok());
    let earlier: Vec<_> = exported.earlier.iter().map(KitWords::words).collect();
    let object = json!({
        "client": client.client.to_string(),
        "name": client.name,
        "words": exported.kit.words(),
        "earlier": earlier,
        "storage": storage.map_or(Value::Null, storage::object),
    });
    let (path, content) = match (&args.output, &args.page) {
        (Some(path), _) => (Some(path), exported.text()),
        (None, Some(path)) => (Some(path), page::page(&exported)?),
        (None, None) => (None, exported.text()),
    };
    if let Some(path) = path {
        write_new(path, &content)?;
    }
    output.result(object, || match (path, &args.page) {
        (None, _) => content,
        (Some(path), Some(_)) => format!("Wrote {}: print it, and then delete it here.", text::safe_path(path)),
        (Some(path), None) => {
            format!("Wrote {}: take it to where you keep it, and delete it here.", text::safe_path(path))
        }
    });
    if let Err(failure) = &exported.storage {
        output.note(&format!("Note: write down, too, where the storage is. It could not be found out: {failure}"));
    }
    output.note("Next, with what you keep: nuthatch key check");
    Ok(())
}

/// Shows a person who has just joined the machine's kit, if that is wanted.
pub async fn offer(client: &mut Client, output: Output) -> Result<(), CliError> {
    if input::can_ask(output)
        && !client.profile().present().is_kit_kept()
        && input::agrees("Show its recovery kit now, to write it down?")
    {
        output.note(&Exported::of(client, None, output).await?.text());
        output.note("Next, with what you keep: nuthatch key check");
    }
    Ok(())
}

/// A machine's own kit: from its disk while it lies there, else from a person.
pub fn own_kit(profile: &Profile, file: Option<&Path>, output: Output) -> Result<KitWords, CliError> {
    let file = match (file, profile.present().kit()) {
        (Some(file), _) => file,
        (None, Some(kit)) => return Ok(kit),
        (None, None) if input::can_ask(output) && profile.present().is_kit_kept() => Path::new("-"),
        (None, None) => {
            return Err(CliError::invalid("this machine's recovery kit is not on its disk, where a thief would find it").hint(
                "Give it with --kit-file. If it is lost, `nuthatch separate` makes this machine a client of its own, with a new kit.",
            ));
        }
    };
    let words = read(file)?.swap_remove(0);
    kit::recognize(profile, &words)?;
    Ok(words)
}

impl Exported {
    async fn of(client: &mut Client, file: Option<&Path>, output: Output) -> Result<Self, CliError> {
        let kit = own_kit(client.profile(), file, output)?;
        client.link().try_for(PATIENCE);
        let storage = client.storage().await;
        let earlier = client.profile().all().rev().skip(1).filter_map(MachineKeys::kit).collect();
        let known = client.link().trust().addresses;
        let orchestrators = known.iter().filter_map(|all| addresses::each(all).next()).map(str::to_owned).collect();
        Ok(Self { client: client.enrollment().clone(), kit, earlier, storage, orchestrators })
    }

    /// Everything, for a terminal or a file.
    fn text(&self) -> String {
        let client = &self.client;
        let mut text = format!(
            "The recovery kit of {}, client {}:\n\n{}\nWhoever has these words can read all that this machine backs up.\n\n",
            text::safe(&client.name),
            client.client.short(),
            rows(&self.kit.words()),
        );
        for kit in &self.earlier {
            text.push_str(&format!("{}:\n\n{}\n", about_earlier(kit), rows(&kit.words())));
        }
        text.push_str(&format!(
            "{ABOUT_RECOVER}\n\n{}\n\n{ABOUT_RESTORE}\n\n{}\n\n{ABOUT_CREDENTIAL}\n",
            self.recover_command(),
            self.command()
        ));
        if self.storage.is_err() {
            text.push_str(&format!("\n{ABOUT_PLACE}\n"));
        }
        let certificates = self.certificates();
        if !certificates.is_empty() {
            text.push_str(&format!("\n{ABOUT_AUTHORITY}\n\n{}\n", certificates.join("\n")));
        }
        text
    }

    /// How another machine takes this one's place.
    fn recover_command(&self) -> String {
        let each = self.orchestrators.iter().map(|address| format!("--orchestrator {}", text::word(address)));
        ["  nuthatch recover --to DIRECTORY".to_owned()].into_iter().chain(each).collect::<Vec<_>>().join(" \\\n    ")
    }

    /// How everything comes back with the kit alone.
    fn command(&self) -> String {
        let mut lines = vec!["  nuthatch restore latest DIRECTORY --kit-file -".to_owned()];
        match &self.storage {
            Ok(storage) => {
                lines.push(format!("--from-storage {}", text::word(&storage.endpoint)));
                lines.push(format!("--bucket {}", text::word(&storage.bucket)));
                let more = [("--prefix", &storage.prefix, ""), ("--region", &storage.region, "us-east-1")];
                let said = more.iter().filter(|(_, value, usual)| value != usual);
                lines.extend(said.map(|(option, value, _)| format!("{option} {}", text::word(value))));
                lines.extend(storage.virtual_host.then(|| "--virtual-host".to_owned()));
                lines.extend((!storage.authorities.is_empty()).then(|| "--ca-file AUTHORITY".to_owned()));
            }
            Err(_) => lines.push("--from-storage URL --bucket BUCKET --prefix PREFIX".into()),
        }
        lines.push("--credentials-file CREDENTIAL".into());
        lines.join(" \\\n    ") + "\n\nFrom the storage's disk or a copy of it, `--from-storage DIRECTORY` is enough."
    }

    /// The storage's authorities, as `--ca-file` takes them.
    fn certificates(&self) -> Vec<String> {
        let pem = |der: &Vec<u8>| {
            let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
            pem::encode_config(&pem::Pem::new("CERTIFICATE", der.clone()), config)
        };
        self.storage.iter().flat_map(|storage| &storage.authorities).map(pem).collect()
    }
}

/// What another kit is for.
fn about_earlier(kit: &KitWords) -> String {
    format!("What this machine backed up before, as client {}, opens with another kit", kit.client())
}

/// Words of a kit, numbered.
fn rows(words: &[&str]) -> String {
    let cells: Vec<String> = words.iter().zip(1..).map(|(word, place)| format!("{place:>4} {word}")).collect();
    human::columns(&cells.chunks(ROW).map(<[String]>::to_vec).collect::<Vec<_>>(), &[])
}

/// `key check`.
pub async fn check(args: KeyCheck, output: Output) -> Result<(), CliError> {
    let data = args.data.path()?;
    let mut session = args.data.open().await?;
    let now = session.env().clock.now();
    let checked = async {
        if typed::lies_beside(&data) {
            return Err(CliError::invalid("this file lies on the disk of this machine, and is gone when that is")
                .hint("Type the words from the paper, or read them from where they are kept: ssh OTHER cat KIT | nuthatch key check"));
        }
        let kits = read(Path::new("-"))?;
        session.client.link().try_for(PATIENCE);
        match session.client.refresh().await {
            // Its kit may be another by now. If nobody answers, it is as good as can be known.
            Err(failure) if failure.code == Code::Denied => Err(failure.into()),
            _ => Ok(kit::check(session.env(), &kits).await?),
        }
    };
    let checked = checked.await;
    if checked.is_ok() {
        escrow::deposit(&mut session.client, output).await;
    }
    let client = session.client.enrollment().clone();
    session.close(checked).await?;
    let object = json!({ "client": client.client.to_string(), "name": client.name, "checked_ms": now.0 });
    output.result(object, || {
        format!(
            "This is the recovery kit of {}, and opens all that it backs up as client {}.\nFrom now on it is not on this machine, where a thief would find it: keep it well.",
            text::safe(&client.name),
            client.client.short()
        )
    });
    Ok(())
}
