//! The recovery sheet: a kit's words, with the commands and addresses that a recovery needs.
//!
//! Every release reads a saved sheet as a kit. The words of each kit must therefore stay in a paragraph of their own.

use std::path::Path;

use actors_client::{Client, identity::profile::MachineKeys};
use control::network::addresses;
use node_host::text;
use protocol::{failure::Failure, kit_words::KitWords, record::Storage, replicated::Enrollment};

use super::{ORCHESTRATOR_TIMEOUT, numbered_rows, own_kit};
use crate::{command, error::CliError, storage::recovery, terminal::output::CommandOutput};

pub(super) const ABOUT_RECOVER: &str = if cfg!(windows) {
    "If the machine is lost, these words bring its files back. Install Nuthatch on a\n\
     new machine, do not enroll it, run this as administrator, and type the words:"
} else {
    "If the machine is lost, these words bring its files back. Install Nuthatch on a\n\
     new machine, do not enroll it, run this command as root, and type the words:"
};
pub(super) const ABOUT_PREVIEW: &str = "It asks before it changes anything, and puts the files into DIRECTORY.";
pub(super) const WITHOUT_SERVER: &str = "You need the rest only if the backup server is lost too";
pub(super) const ABOUT_RESTORE: &str = "To restore the files straight from the storage, run this on any machine:";
pub(super) const ABOUT_DIRECTORY: &str =
    "To read from the storage's disk or a copy of it, `--from-storage DIRECTORY` is the only storage option needed.";
pub(super) const ABOUT_CREDENTIAL: &str =
    "CREDENTIAL is a file with a credential that can read the storage. The storage's administrator can provide one.";
pub(super) const ABOUT_LOCATION: &str =
    "URL, BUCKET and PREFIX could not be determined. Look them up with `nuthatch storage list` and write them here.";
pub(super) const ABOUT_CA: &str = "CA_FILE is a file with the following CA certificate, which verifies the storage:";

/// Everything that the owner of a machine should keep.
pub struct KitSheet {
    /// The client that the kit belongs to.
    pub client: Enrollment,
    /// The kit.
    pub kit: KitWords,
    /// The kits of the clients that this machine was before, newest first.
    pub earlier_kits: Vec<KitWords>,
    /// The storage that holds the backups, if an orchestrator answered.
    pub storage: Result<Storage, Failure>,
    /// The addresses of the orchestrators.
    orchestrators: Vec<String>,
}

impl KitSheet {
    /// Collects a client's sheet. `file` holds the kit if that is no longer on the client's disk.
    #[env::boxed]
    pub async fn of(client: &mut Client, file: Option<&Path>, output: CommandOutput) -> Result<Self, CliError> {
        let kit = own_kit(client.profile(), file, output)?;
        client.link().limit_retry_budget(ORCHESTRATOR_TIMEOUT);
        let storage = client.storage().await;
        let earlier = client.profile().all_keys().rev().skip(1).filter_map(MachineKeys::kit_words).collect();
        let address_lists = client.link().trust().addresses;
        let local = address_lists
            .iter()
            .flat_map(|list| addresses::split_list(list))
            .filter(|address| !addresses::is_public(address));
        let public = address_lists
            .iter()
            .filter_map(|list| addresses::split_list(list).find(|address| addresses::is_public(address)));
        let orchestrators = local.chain(public).map(str::to_owned).collect();
        let client = if storage.is_ok() { client.current_enrollment().await } else { client.enrollment().clone() };
        Ok(Self { client, kit, earlier_kits: earlier, storage, orchestrators })
    }

    /// The words, and the one command that replaces a lost machine.
    fn essentials(&self) -> String {
        let client = &self.client;
        let mut text = format!(
            "Recovery kit for {}, client {}:\n\n{}\nKeep these words away from this machine. Anyone who has them can read its backups.\n\n",
            text::escape_controls(&client.name),
            client.client.short(),
            numbered_rows(&self.kit.words()),
        );
        for kit in &self.earlier_kits {
            text.push_str(&format!("{}:\n\n{}\n", about_earlier_kit(kit), numbered_rows(&kit.words())));
        }
        format!("{text}{ABOUT_RECOVER}\n\n{}\n\n{ABOUT_PREVIEW}\n", self.recover_command())
    }

    /// The short form for a terminal, where the whole sheet would scroll the words out of view.
    pub fn summary(&self) -> String {
        format!(
            "{}\nFor a page that also covers a lost server: {key_export}\n",
            self.essentials(),
            key_export = command!("nuthatch key export --page kit.html").line()
        )
    }

    /// The whole sheet as plain text, for a file or a pipe.
    pub fn text(&self) -> String {
        let mut text = self.essentials();
        text.push_str(&format!(
            "\n--- {WITHOUT_SERVER} ---\n\n{ABOUT_RESTORE}\n\n{}\n\n{ABOUT_CREDENTIAL}\n\n{ABOUT_DIRECTORY}\n",
            self.restore_command()
        ));
        if self.storage.is_err() {
            text.push_str(&format!("\n{ABOUT_LOCATION}\n"));
        }
        let certificates = self.certificates();
        if !certificates.is_empty() {
            text.push_str(&format!("\n{ABOUT_CA}\n\n{}\n", certificates.join("\n")));
        }
        text + &self.copy_instructions()
    }

    /// The command with which another machine replaces this one.
    pub(super) fn recover_command(&self) -> String {
        let orchestrator_options =
            self.orchestrators.iter().map(|address| format!("--orchestrator {}", text::shell_word(address)));
        ["  nuthatch recover --to DIRECTORY".to_owned()]
            .into_iter()
            .chain(orchestrator_options)
            .collect::<Vec<_>>()
            .join(text::OPTION_BREAK)
    }

    /// The command that restores without an orchestrator.
    pub(super) fn restore_command(&self) -> String {
        let mut lines = vec!["  nuthatch restore latest DIRECTORY --kit-file -".to_owned()];
        match &self.storage {
            Ok(storage) => lines.extend(recovery::location_options("--from-storage", storage)),
            Err(_) => lines.push("--from-storage URL --bucket BUCKET --prefix PREFIX".into()),
        }
        lines.push("--credentials-file CREDENTIAL".into());
        lines.join(text::OPTION_BREAK)
    }

    /// The storage's CA certificates in PEM, for `--ca-file`.
    pub(super) fn certificates(&self) -> Vec<String> {
        self.storage.iter().flat_map(recovery::certificates).collect()
    }

    /// The instructions for each copy of the storage.
    pub(super) fn copy_instructions(&self) -> String {
        self.storage.iter().map(recovery::restore_from_copies).collect()
    }
}

/// Introduces the kit of an earlier client.
pub(super) fn about_earlier_kit(kit: &KitWords) -> String {
    format!("Backups that this machine made earlier, as client {}, need this other kit", kit.client_prefix_hex())
}
