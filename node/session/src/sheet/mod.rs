//! The administrator's recovery sheet: the encrypted root key, and the command that rebuilds the server from each
//! location. It holds no credential, and only a household's first sheet has a passphrase.
//!
//! Invariant: the text and the page can both be given to `--root-key`, so nothing before the key looks like its lines.

mod household;
mod service;

use node_host::{
    human,
    text::{OPTION_BREAK, escape_controls, shell_word},
};
use protocol::{
    failure::Failure,
    record::{Location, Storage},
};
use qrcode::EcLevel;
use quick_xml::escape::escape;

pub use self::household::{HouseholdKeys, SheetServer};
use crate::{
    command,
    error::CliError,
    home::{OperatorHome, key_text},
    keys::kit::qr_code,
    session::OperatorSession,
    storage::{recovery, storages},
};

/// The file in the operator's directory that holds the code of the root key on the last confirmed sheet.
const CONFIRMED_FILE: &str = "sheet-confirmed";
/// The file beside it that lists the locations on that sheet, one on each line. It is empty or absent if they are unknown.
const LOCATIONS_FILE: &str = "sheet-locations";
const REBUILD_COMMAND: &str = "nuthatch setup --root-key -";

const ABOUT_KEEPING: &str = "Keep this sheet away from the server. With its passphrase and one of the\n\
    locations below, it rebuilds a lost server. Print it again when the root key\n\
    or a location changes.";
const ABOUT_KEY: &str = "The key is encrypted with its passphrase. Type these lines when asked, or give\n\
    --root-key a file with them. The last group of each line is a checksum.";
const NO_KEY: &str = "This machine does not have the root key. Keep a copy of root.json with this\n\
    sheet, and give that file to --root-key.";
const ABOUT_REBUILD: &str = "Install Nuthatch on a new server, at the old address if you can. Run the command\n\
    of the primary if that is left, and otherwise that of the newest copy. It shows\n\
    the date of that location, and asks before it changes anything, so you can\n\
    compare several disks. NEW_DISK is the mount point of an empty disk.";
const ABOUT_CONFIRM: &str = "Once this sheet is printed, confirm that on the server, with the code below:";
const STYLE: &str = "\
body { font: 10pt/1.35 sans-serif; max-width: 50em; margin: 1em auto; padding: 0 1em; color: #000; background: #fff }
h1 { font-size: 15pt }
h2 { font-size: 11pt; clear: both; border-top: 1px solid #000; padding-top: .4em }
svg { width: 5cm; height: 5cm; float: right; margin-left: 1em }
pre { font-size: 9.5pt; white-space: pre-wrap; overflow-wrap: anywhere }
.blank { border-bottom: 1px solid #000; height: 1.4em }
@page { margin: 1.5cm }";

/// A part of the sheet. The text and the page are two renderings of the same parts.
enum SheetPart {
    Heading(String),
    Paragraph(String),
    Verbatim(String),
    /// The lines of the root key, which the page also shows as a QR code.
    Key(String),
    /// A label, and space for handwriting.
    Blank(&'static str),
}

/// The recovery sheet of a cluster.
pub struct ClusterSheet {
    title: String,
    parts: Vec<SheetPart>,
}

impl ClusterSheet {
    /// Collects the sheet.
    #[env::boxed]
    pub async fn of(session: &OperatorSession) -> Result<Self, CliError> {
        let (_, keyset) = session.operator.keyset().await?;
        let now = human::time(session.env().clock.now());
        let title = format!("Recovery sheet of the cluster {:?}, as of {now}", keyset.name);
        Self::new(title, &session.home, &session.operator.trust().addresses, &storages(session).await?)
    }

    /// Whether no confirmed sheet has both the root key and all locations. It is false in a directory that has neither
    /// the root key nor, as a web service's does, a record of the sheet.
    #[env::boxed]
    pub async fn is_missing(session: &OperatorSession) -> Result<bool, CliError> {
        if !session.home.has_root_key() {
            return service::lacks_sheet(session).await;
        }
        Ok(session.home.lacks_sheet(&storages(session).await?))
    }

    /// Records that somebody has read this code from a printed sheet.
    #[env::boxed]
    pub async fn confirm(session: &OperatorSession, code: &str) -> Result<(), CliError> {
        session.home.confirm_sheet(code, &storages(session).await?)?;
        service::update_record(&session.home)
    }

    fn new(title: String, home: &OperatorHome, addresses: &[String], storages: &[Storage]) -> Result<Self, CliError> {
        let key = home.encrypted_root_key()?;
        let (keep, rebuild) = if home.is_household() {
            (household::KEEP_FIRST, household::REBUILD_COMMAND)
        } else {
            (ABOUT_KEEPING, REBUILD_COMMAND)
        };
        let mut parts = vec![SheetPart::Paragraph(keep.into()), SheetPart::Heading("The root key".into())];
        match &key {
            Some(key) => parts.extend([SheetPart::Key(key_text::lines(key)?), SheetPart::Paragraph(ABOUT_KEY.into())]),
            None => parts.push(SheetPart::Paragraph(NO_KEY.into())),
        }
        parts.extend([
            SheetPart::Blank("The passphrase is kept at:"),
            SheetPart::Heading("If the server is lost".into()),
            SheetPart::Paragraph(ABOUT_REBUILD.into()),
            SheetPart::Paragraph(format!(
                "Machines look for the server at {}.",
                escape_controls(&addresses.join(", "))
            )),
        ]);
        for storage in storages {
            parts.extend(storage.locations().iter().flat_map(|location| location_parts(rebuild, storage, location)));
        }
        if let Some(key) = &key {
            let code = key_text::confirmation_code(key, &location_lines(storages))?;
            parts.extend([
                SheetPart::Heading("After printing".into()),
                SheetPart::Paragraph(ABOUT_CONFIRM.into()),
                SheetPart::Verbatim(format!("  {}", command!("nuthatch sheet --confirm CODE").line())),
                SheetPart::Paragraph(format!("Confirmation code: {code}")),
            ]);
        }
        Ok(Self { title, parts })
    }

    /// The sheet as plain text.
    pub fn text(&self) -> String {
        let render = |part: &SheetPart| match part {
            SheetPart::Heading(text) => format!("--- {text} ---"),
            SheetPart::Paragraph(text) | SheetPart::Verbatim(text) | SheetPart::Key(text) => text.trim_end().to_owned(),
            SheetPart::Blank(label) => format!("{label} ______________________________"),
        };
        let parts: Vec<String> = self.parts.iter().map(render).collect();
        format!("{}\n\n{}\n", self.title, parts.join("\n\n"))
    }

    /// The sheet as a printable HTML page.
    pub fn page(&self) -> Result<String, CliError> {
        Ok(format!(
            "<!DOCTYPE html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<title>Nuthatch recovery sheet</title>\n\
             <style>\n{STYLE}\n</style>\n{}</html>\n",
            self.page_body()?
        ))
    }

    /// The content of [`Self::page`], without its styles.
    pub fn page_body(&self) -> Result<String, CliError> {
        let mut html = format!("<h1>{}</h1>\n", escape(&self.title));
        for part in &self.parts {
            html += &match part {
                SheetPart::Heading(text) => format!("<h2>{}</h2>\n", escape(text)),
                SheetPart::Paragraph(text) => format!("<p>{}</p>\n", escape(text)),
                SheetPart::Verbatim(text) => format!("<pre>{}</pre>\n", escape(text.trim_end())),
                SheetPart::Key(lines) => format!("{}\n<pre>\n{lines}</pre>\n", qr_code(lines, EcLevel::M)?),
                SheetPart::Blank(label) => format!("<div class=\"blank\">{label}</div>\n"),
            };
        }
        Ok(html)
    }
}

/// The command that rebuilds the server from one location. It begins with `rebuild`.
fn location_parts(rebuild: &str, storage: &Storage, location: &Location) -> [SheetPart; 3] {
    let is_primary = location.slot == storage.primary().slot;
    let role = if is_primary { "the primary" } else { "a copy" };
    let about = format!("{:?} is {role} of the storage {:?}", location.storage.name, storage.name);
    if let Some(address) = &location.settings.remote {
        return [
            SheetPart::Paragraph(format!("{about}.\n{}", recovery::remote_requirements(address))),
            SheetPart::Verbatim(format!("  {rebuild} --dir NEW_DISK{OPTION_BREAK}--from {}", shell_word(address))),
            SheetPart::Blank("The login is kept at:"),
        ];
    }
    if location.settings.is_removable || is_primary && recovery::is_built_in(&location.storage) {
        let options = if is_primary { "--dir MOUNT_POINT" } else { "--from MOUNT_POINT --dir NEW_DISK" };
        return [
            SheetPart::Paragraph(format!(
                "{about}.\nIt is a disk, and was served at {}.",
                escape_controls(&location.storage.endpoint)
            )),
            SheetPart::Verbatim(format!("  {rebuild} {options}")),
            SheetPart::Blank("The disk is kept at:"),
        ];
    }
    let start = if is_primary { rebuild.to_owned() } else { format!("{rebuild}{OPTION_BREAK}--dir NEW_DISK") };
    [
        SheetPart::Paragraph(format!("{about}.")),
        SheetPart::Verbatim(recovery::command(&start, "--from", &location.storage)),
        SheetPart::Blank("The credential is kept at:"),
    ]
}

/// One line for each location, in sorted order. A sheet is current while it has all of them.
fn location_lines(storages: &[Storage]) -> String {
    let mut lines = Vec::new();
    for storage in storages {
        for location in storage.locations() {
            let Storage { endpoint, bucket, prefix, .. } = &location.storage;
            let address = location.settings.remote.clone().unwrap_or_else(|| format!("{endpoint}/{bucket}/{prefix}"));
            lines.push(format!("{} {}\n", storage.repository, escape_controls(&address)));
        }
    }
    lines.sort();
    lines.concat()
}

fn lacks_a_line(printed: &str, current: &str) -> bool {
    current.lines().any(|wanted| printed.lines().all(|line| line != wanted))
}

impl OperatorHome {
    /// Whether no confirmed sheet has the current root key and all current locations. It is false without a readable
    /// root key. If the locations on the confirmed sheet are unknown, the current ones are recorded as those.
    pub fn lacks_sheet(&self, storages: &[Storage]) -> bool {
        let Some(is_confirmed) = self.is_root_key_confirmed() else { return false };
        if !is_confirmed {
            return true;
        }

        let current = location_lines(storages);
        let printed = String::from_utf8_lossy(&self.disk.read(LOCATIONS_FILE).unwrap_or_default()).into_owned();
        if printed.is_empty() {
            // If this fails, the next call tries again.
            let _ = self.disk.replace(LOCATIONS_FILE, current.as_bytes());
            return false;
        }
        lacks_a_line(&printed, &current)
    }

    /// Whether the confirmed sheet has the current root key. Returns `None` without a readable root key.
    fn is_root_key_confirmed(&self) -> Option<bool> {
        let code = self.confirmation_code("").ok()??;
        Some(self.disk.read(CONFIRMED_FILE).is_ok_and(|confirmed| confirmed == code.as_bytes()))
    }

    fn confirm_sheet(&self, code: &str, storages: &[Storage]) -> Result<(), Failure> {
        let locations = location_lines(storages);
        let expected = self.confirmation_code(&locations)?.ok_or_else(|| {
            Failure::not_found(format!("the root key is not in {}, so there is no sheet to confirm", self.location()))
        })?;
        if key_text::normalize(code) != key_text::normalize(&expected) {
            return Err(Failure::invalid(
                "that is not the confirmation code of a sheet with the current root key and locations: check it, or \
                 print the sheet again",
            ));
        }
        self.record_sheet(&locations)
    }

    /// Records that a copy of the current root key exists elsewhere.
    pub fn record_copy_of_root_key(&self) -> Result<(), Failure> {
        self.record_sheet("")
    }

    /// Records that a sheet with the current root key and these locations exists. Empty `locations` mean that they are
    /// unknown.
    fn record_sheet(&self, locations: &str) -> Result<(), Failure> {
        let Some(code) = self.confirmation_code("")? else { return Ok(()) };
        self.disk.replace(LOCATIONS_FILE, locations.as_bytes()).map_err(|error| self.io_failure("write", &error))?;
        self.disk.replace(CONFIRMED_FILE, code.as_bytes()).map_err(|error| self.io_failure("write", &error))
    }

    fn confirmation_code(&self, locations: &str) -> Result<Option<String>, Failure> {
        self.encrypted_root_key()?.as_ref().map(|key| key_text::confirmation_code(key, locations)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use node_host::{DataDir, OsRandom, passphrase::Passphrase};
    use node_s3::client::BucketAddress;

    use super::*;
    use crate::{
        home::{EncryptedKeyFile, KeyKind},
        terminal::output::write_secret_file,
    };

    #[test]
    fn a_sheet_holds_the_key_and_is_missing_until_its_code_is_typed() {
        let directory = tempfile::tempdir().unwrap();
        let home = OperatorHome::on_disk(Arc::new(DataDir::open(directory.path()).unwrap()));
        let bucket =
            BucketAddress { endpoint: "https://s3.example.org".into(), name: "b".into(), ..BucketAddress::default() };
        let storages = [bucket.clone().into_storage("<i>")];
        let sheet = || ClusterSheet::new("<b>".into(), &home, &[], &storages).unwrap();
        assert!(!home.lacks_sheet(&storages) && sheet().text().contains("does not have the root key"));

        let passphrase = Passphrase::new("horse");
        let root = home.open_or_create_root_key(&passphrase, &OsRandom).unwrap();
        let page = sheet().page().unwrap();
        assert!(page.contains("<svg") && page.contains("--from https://s3.example.org"), "{page}");
        assert!(!page.contains("<b>") && !page.contains("<i>"), "{page}");
        for (name, content) in [("page", page), ("text", sheet().text())] {
            write_secret_file(&directory.path().join(name), &content).unwrap();
            let key = key_text::read(&directory.path().join(name)).unwrap();
            assert_eq!(key.decrypt(KeyKind::Root, &passphrase).unwrap().public(), root.public());
        }

        let text = sheet().text();
        let code = text.split_whitespace().last().unwrap();
        home.confirm_sheet("aaaa-aaaa", &storages).unwrap_err();
        assert!(home.lacks_sheet(&storages));
        home.confirm_sheet(&code.to_uppercase(), &storages).unwrap();
        assert!(!home.lacks_sheet(&storages));

        // The old paper cannot vouch for a new location, and is still good once a location is gone.
        let more = [storages[0].clone(), BucketAddress { name: "c".into(), ..bucket }.into_storage("far")];
        assert!(home.lacks_sheet(&more));
        home.confirm_sheet(code, &more).unwrap_err();
        assert!(!home.lacks_sheet(&[]));

        // After a rebuild or an upgrade, the sheet counts for the locations that exist at first.
        home.record_copy_of_root_key().unwrap();
        assert!(!home.lacks_sheet(&storages) && home.lacks_sheet(&more));

        let rotated = EncryptedKeyFile::encrypt(KeyKind::Root, &[8; 32], Some(root.public()), &passphrase, &OsRandom);
        home.put_root_key(&rotated.unwrap()).unwrap();
        assert!(home.lacks_sheet(&storages));
        home.confirm_sheet(code, &storages).unwrap_err();
    }
}
