//! The steps that replace or copy a kit or a key.

use std::time::Instant;

use super::{
    household::Household,
    rules::{Checked, Rule},
    shell::{ADMIN, json, text},
};
use crate::{emergencies::recovery_tokens::joined, support::fleet::put};

/// The host on which replaced secrets are tried.
pub const THIEF: &str = "thief";
const TWIN: &str = "twin";
/// The file that has the family's recovery key.
pub const WORDS: &str = "words";

impl Household {
    pub fn set_recovery_key(&self) -> Checked {
        let created = self.shell.query("escrow create --words", "words")?;
        self.shell.system(&format!("install -m 600 /dev/null {WORDS}"));
        put(&self.shell.path(WORDS), &joined(&created["words"]));
        let line = format!("escrow set home {} --passphrase-file passphrase --yes", text(&created["key"]));
        self.shell.succeed(ADMIN, &line).map(drop)
    }

    /// Saves and confirms a machine's new kit.
    pub fn save_kit(&mut self, index: usize) -> Checked {
        let machine = &mut self.machines[index];
        machine.kits += 1;
        self.shell.run(machine.name, &format!("key export --output {}", machine.kit()));
        if !self.shell.path(machine.kit()).exists() {
            return Rule::CommandSucceeds.broken("the kit cannot be exported");
        }
        self.shell.succeed(machine.name, &format!("key check < {}", machine.kit())).map(drop)
    }

    pub fn require_refusal(&self, host: &str, line: &str) -> Checked {
        let done = self.run_without_effect(host, &format!("{line} --json"))?;
        self.shell.system(&format!("rm -rf {THIEF}"));
        let is_refused = matches!(json(&done)["code"].as_str(), Some("denied" | "invalid" | "not_found"));
        Rule::OldSecretIsRefused.require(is_refused, format!("`{line}` exits with {}", done.code))
    }

    pub fn replace_kit(&mut self, index: usize) -> Checked {
        let name = self.machines[index].name;
        let old_kit = self.machines[index].kit();
        self.shell.system("rm -f token");
        self.shell.run(ADMIN, &format!("token create --recover {name} --output token"));
        self.confirm(name, "key rotate --new-kit --token-file token")?;
        self.machines[index].rekeyed_at = Some((Instant::now(), self.shell.now_ms()));
        self.save_kit(index)?;
        self.back_up(index)?;
        self.require_refusal(
            THIEF,
            &format!("recover --orchestrator 127.0.0.1:{} --kit-file {old_kit} --yes", self.port),
        )
    }

    pub fn rotate_keys(&mut self, index: usize) -> Checked {
        let machine = &self.machines[index];
        self.shell.system(&format!("cp -a {} {THIEF}", machine.name));
        self.confirm(machine.name, &format!("key rotate --kit-file {}", machine.kit()))?;
        self.require_refusal(THIEF, "snapshot list")
    }

    pub fn rotate_domain(&mut self) -> Checked {
        self.first_rotation_ms = self.first_rotation_ms.or(Some(self.shell.now_ms()));
        self.confirm(ADMIN, "domain rotate home")
    }

    pub fn rotate_root(&self) -> Checked {
        self.shell.system("cp -p home/root.json old-root.json");
        self.confirm(ADMIN, "cluster rotate-root --passphrase-file passphrase --new-passphrase-file passphrase")?;
        let options = format!("--passphrase-file passphrase --orchestrator 127.0.0.1:{} --home {THIEF}", self.port);
        self.require_refusal(THIEF, &format!("admin recover thief --root-key old-root.json {options}"))
    }

    /// The clone and its original back up in turn before they are separated. A household has at most one clone.
    pub fn clone_machine(&mut self, index: usize) -> Checked {
        if self.machines.iter().any(|machine| machine.name == TWIN) {
            return Ok(());
        }
        self.shell.system(&format!("rm -rf {TWIN} && cp -a {} {TWIN}", self.machines[index].name));
        for _ in 0..2 {
            self.try_backup(index, TWIN, None);
            self.change_files(index, |files| files.write("home/documents/0".as_ref()))?;
        }
        self.check_claims()?;
        self.confirm(TWIN, &format!("separate --name {TWIN}"))?;
        self.add_machine(TWIN)
    }
}
