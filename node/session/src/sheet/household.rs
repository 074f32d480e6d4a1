//! A household's first recovery sheet. It also has the recovery key and a generated passphrase for the root key, so it
//! is the only thing to keep.
//!
//! Invariant: the words and the passphrase are never stored, and the root key only after the sheet has been confirmed.

use std::path::Path;

use env::{Clock as _, Rng};
use node_host::{DataDir, OsRandom, SystemClock, human, passphrase::Passphrase, text::escape_controls};
use protocol::{kit_words, record::Storage};
use zeroize::Zeroizing;

use super::{ClusterSheet, SheetPart};
use crate::{
    error::CliError,
    home::{EncryptedKeyFile, KeyKind, OperatorHome, key_text},
    keys::kit::{self, RecoveryKey},
    storage::recovery,
    terminal::{
        input,
        output::{clear_screen, print_stderr},
    },
};

/// The start of the command that rebuilds a household's server with its page.
pub(super) const REBUILD_COMMAND: &str = "sudo nuthatch setup --root-key - --web household";
/// The first paragraph of every later sheet.
pub(super) const KEEP_FIRST: &str = "Keep the first sheet: only it has the passphrase and the fifteen words. Keep this\n\
    one with it. If only a location is new, you can instead write its address and\n\
    login on the first sheet, and confirm that with the code below.";

const SECRECY_WARNING: &str = "Whoever has this sheet controls your backups, and can read those of every\n\
    machine that accepts its words. Keep it on paper, away from the server and from\n\
    the backup disks. It is shown only once.";
const ABOUT_MACHINE: &str = "Open that machine on the server's page, and choose \"Replace this machine\". Run\n\
    this on the new machine, paste the page's line, and type the fifteen words.\n\
    Never type them into a web page. On a server, only `setup` may ask for them.";
const ABOUT_COPY: &str = "Otherwise use a copy. COPY is its disk's mount point, or its address. NEW_DISK\n\
    is the mount point of an empty disk.";
const ABOUT_FILES: &str = "Without any server, the words and a copy return the files of the machine NAME:";
const RESTORE_COMMAND: &str = "  sudo nuthatch restore latest FOLDER --kit-file - --from-storage COPY --client NAME";

/// The server that a first sheet describes.
pub struct SheetServer<'a> {
    /// The cluster's name.
    pub name: &'a str,
    /// The `HOST:PORT` of its orchestrator.
    pub address: String,
    /// Its storage, unless that is a disk.
    pub bucket: Option<&'a Storage>,
}

/// The keys of a cluster that does not exist yet.
pub struct HouseholdKeys {
    /// The passphrase of the root key.
    pub passphrase: Passphrase,
    /// The key that recovers every machine which accepts it.
    pub recovery_key: RecoveryKey,
    root_key: EncryptedKeyFile,
}

/// A question that only somebody with the sheet can answer.
struct SheetQuestion {
    question: String,
    answer: String,
}

impl SheetQuestion {
    fn accepts(&self, typed: &str) -> bool {
        kit_words::find_word(typed) == Some(self.answer.as_str())
            || key_text::normalize(typed) == key_text::normalize(&self.answer)
    }
}

impl HouseholdKeys {
    /// Generates the keys, in memory only.
    pub fn generate() -> Result<Self, CliError> {
        let rng: &dyn Rng = &OsRandom;
        let passphrase = key_text::new_passphrase(rng);
        let seed = Zeroizing::new(rng.array::<32>());
        let root_key = EncryptedKeyFile::encrypt(KeyKind::Root, &seed, None, &passphrase, rng)?;
        Ok(Self { passphrase, recovery_key: RecoveryKey::generate(), root_key })
    }

    /// Shows the sheet on the terminal until the user has answered the questions about their copy of it.
    pub fn confirm(&self, server: &SheetServer<'_>) -> Result<(), CliError> {
        let sheet = Zeroizing::new(self.sheet(server)?.text());
        'shown: loop {
            print_stderr(&format!("\n{}\n{}", *sheet, "=".repeat(80)));
            input::ask("Print this sheet, or copy it by hand. Press Enter when you hold the paper.", Some("done"))?;
            clear_screen();
            for challenge in self.questions()? {
                loop {
                    let typed = input::ask(&challenge.question, Some("show the sheet again"))?;
                    if typed.starts_with("show the") {
                        continue 'shown;
                    }
                    if challenge.accepts(&typed) {
                        break;
                    }
                    print_stderr("The sheet has something else there. Compare your paper with it.");
                }
            }
            return Ok(());
        }
    }

    /// Stores the encrypted root key in the operator's directory, and records that it is on a sheet.
    pub fn save(&self, path: &Path) -> Result<(), CliError> {
        self.recovery_key.save_binding_key(path)?;
        let disk = DataDir::open(path).map_err(|error| CliError::file("use the directory", path, &error))?;
        let home = OperatorHome::on_disk(std::sync::Arc::new(disk));
        home.put_root_key(&self.root_key)?;
        home.record_copy_of_root_key()?;
        home.mark_household()
    }

    /// Three random words, the passphrase, which alone has no checksum, and the end of the root key.
    fn questions(&self) -> Result<Vec<SheetQuestion>, CliError> {
        const WORDS_PER_ROW: usize = 5;
        let words = self.recovery_key.words.words();
        let columns: [u8; 3] = (&OsRandom as &dyn Rng).array();
        let mut challenges = Vec::new();
        for (row, column) in columns.into_iter().enumerate() {
            let index = row * WORDS_PER_ROW + usize::from(column) % WORDS_PER_ROW;
            let question = format!("On your paper, what is word {}?", index + 1);
            challenges.push(SheetQuestion { question, answer: words[index].into() });
        }

        challenges.push(SheetQuestion {
            question: "What is the passphrase?".into(),
            answer: self.passphrase.as_str().into(),
        });

        let lines = key_text::lines(&self.root_key)?;
        challenges.push(SheetQuestion {
            question: format!("What are the last four characters of line {}?", lines.lines().count()),
            answer: lines.split_whitespace().last().unwrap_or_default().into(),
        });
        Ok(challenges)
    }

    fn sheet(&self, server: &SheetServer<'_>) -> Result<ClusterSheet, CliError> {
        let (storage, from_storage) = match server.bucket {
            Some(bucket) => ("bucket", recovery::command(REBUILD_COMMAND, "--from", bucket)),
            None => ("backup disk", format!("  {REBUILD_COMMAND} --dir MOUNT_POINT")),
        };
        let mut parts = vec![
            SheetPart::Paragraph(SECRECY_WARNING.into()),
            SheetPart::Heading("The fifteen words of the recovery key".into()),
            SheetPart::Verbatim(kit::numbered_rows(&self.recovery_key.words.words())),
            SheetPart::Heading("The root key, for a new server".into()),
            SheetPart::Paragraph(format!("Passphrase: {}", self.passphrase.as_str())),
            SheetPart::Key(key_text::lines(&self.root_key)?),
            SheetPart::Heading("If a machine is lost".into()),
            SheetPart::Paragraph(ABOUT_MACHINE.into()),
            SheetPart::Verbatim("  sudo nuthatch recover".into()),
            SheetPart::Heading("If the server is lost".into()),
            SheetPart::Paragraph(format!(
                "Install Nuthatch on a new one, at {} if you can.\nIf the {storage} is left, run:",
                escape_controls(&server.address)
            )),
            SheetPart::Verbatim(from_storage),
            SheetPart::Paragraph(ABOUT_COPY.into()),
            SheetPart::Verbatim(format!("  {REBUILD_COMMAND} --from COPY --dir NEW_DISK")),
            SheetPart::Paragraph(ABOUT_FILES.into()),
            SheetPart::Verbatim(RESTORE_COMMAND.into()),
        ];
        if server.bucket.is_some() {
            parts.push(SheetPart::Blank("The bucket's credential is kept at:"));
        }
        parts.push(SheetPart::Blank("Copies, with their addresses and logins:"));
        let now = human::time(SystemClock::new().now());
        Ok(ClusterSheet { title: format!("Recovery sheet of {:?}, as of {now}", server.name), parts })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terminal::output::write_secret_file;

    #[test]
    fn the_first_sheet_has_every_key_and_the_server_stores_neither_secret() {
        let directory = tempfile::tempdir().unwrap();
        let keys = HouseholdKeys::generate().unwrap();
        let text = keys.sheet(&SheetServer { name: "home", address: "nas:7300".into(), bucket: None }).unwrap().text();
        let paper = directory.path().join("paper");
        write_secret_file(&paper, &text).unwrap();

        let passphrase = text.lines().find_map(|line| line.strip_prefix("Passphrase: ")).unwrap();
        assert_eq!(passphrase.replace('-', "").len() * 5, 100);
        let by_hand = Passphrase::new(&passphrase.replace('-', " ").replace('0', "o").to_uppercase());
        let root_key = key_text::read(&paper).unwrap().decrypt(KeyKind::Root, &by_hand).unwrap();
        assert_eq!(root_key.public(), keys.root_key.public().unwrap());
        assert_eq!(kit::read_recovery_key(&paper).unwrap().1, keys.recovery_key.public);
        for challenge in keys.questions().unwrap() {
            assert!(text.contains(&challenge.answer) && challenge.accepts(&challenge.answer.to_uppercase()));
            assert!(!challenge.accepts("something"));
        }

        let path = directory.path().join("home");
        keys.save(&path).unwrap();
        let home = OperatorHome::on_disk(std::sync::Arc::new(DataDir::open(&path).unwrap()));
        assert!(!home.lacks_sheet(&[]));
        let later = ClusterSheet::new(String::new(), &home, &[], &[]).unwrap().text();
        assert!(later.contains("Keep the first sheet") && !later.contains(passphrase), "{later}");
        home.discard_household_keys().unwrap();
        assert!(!home.has_root_key() && !home.is_household());
    }
}
