//! Plain words for the audit entries that let somebody read backups or run code. Each says who gains what.

use std::collections::BTreeMap;

use control::policy::JobKey;
use node_host::human;
use node_session::{error::CliError, render::policy_text, session::OperatorSession};
use protocol::{
    ids::{ClientId, Hash},
    record::{Domain, Keyset, Layer, Payload, Person, PolicyIndex, Role, Selector, Subject},
    replicated::audit::AccessChange,
};

use super::wording::{AuditHistory, AuditWording, selector_label};

/// The policies that one request names, so that it stays far below the size of a frame.
const SUBJECTS_PER_CALL: usize = 1024;

/// The policy fields that make machines run code or hand out files, with what they decide.
const GRANTING_FIELDS: [(&[&str], &str); 4] = [
    (&["before", "after", "after_upload"], "the hooks that run as root"),
    (&["upgrade", "upgrade_from"], "the program that is installed and run as root"),
    (&["local_users"], "whether local users may restore their files"),
    (&["tags"], "the tags, whose policies can run hooks"),
];

impl AuditHistory<'_> {
    pub(super) fn describe_access(&self, client: &ClientId, change: AccessChange) -> String {
        let client = self.client_label(client);
        let share = |id: [u8; 4]| format!("share {:08x}", u32::from_be_bytes(id));
        match change {
            AccessChange::Shared(id, until) => {
                format!("whoever has {} may read backups of {client} until {}", share(id), human::time(until))
            }
            AccessChange::ShareEnded(id) => format!("{} no longer reads backups of {client}", share(id)),
            AccessChange::EnteredEscrow => {
                format!("the domain's escrow key or recovery key may now decrypt all backups of {client}")
            }
            AccessChange::BecamePersonal => {
                format!("{client} is no longer the company's, and uses escrow only if its user consents")
            }
            AccessChange::Unlisted => {
                format!("further shares and changes of escrow by {client} on this day are not listed")
            }
        }
    }

    pub(super) fn describe_role(&self, person: &Person) -> Option<AuditWording> {
        let rights = match person.role? {
            Role::Viewer => "viewer, may see the state of all machines, but no files".to_owned(),
            Role::Operator => "operator, may order restores, and backups with their hooks, on all machines".to_owned(),
            Role::Owner(client) => format!(
                "owner of {}, may order restores, and backups with their hooks, on it and forget its snapshots",
                self.client_label(&client)
            ),
        };
        Some(AuditWording::new("role set", format!("{}: {rights}, until {}", person.name, human::time(person.expires))))
    }
}

/// Describes the changes of a keyset's root key, release key and admins, and its new orchestrators.
pub(super) fn describe_keyset_change(before: &Keyset, keyset: &Keyset) -> Option<AuditWording> {
    let mut changes = Vec::new();
    if let Some(root) = keyset.later_root().filter(|root| before.later_root() != Some(*root)) {
        let details = format!("the root key {} may appoint admins and set escrow keys", root.short());
        changes.push(AuditWording::new("root key replaced", details));
    }
    if keyset.release_key != before.release_key {
        changes.push(match keyset.release_key {
            Some(key) => AuditWording::new(
                "release key trusted",
                format!("programs that the key {} signs may run as root on machines that accept upgrades", key.short()),
            ),
            None => AuditWording::new("release key removed", "no machine installs upgrades by policy".into()),
        });
    }
    let added_admins = keyset.admins.iter().filter(|admin| before.admins.iter().all(|old| old.key != admin.key));
    for admin in added_admins {
        let rights = "may set hooks and upgrades, order restores, approve recoveries and export escrowed keys";
        changes.push(AuditWording::new("admin added", format!("{} {rights}", admin.name)));
    }
    let removed_admins = before.admins.iter().filter(|admin| keyset.admins.iter().all(|new| new.key != admin.key));
    for admin in removed_admins {
        changes.push(AuditWording::new("admin removed", format!("{} is no longer an admin", admin.name)));
    }
    let added_nodes =
        keyset.orchestrators.iter().filter(|node| before.orchestrators.iter().all(|old| old.key != node.key));
    for node in added_nodes {
        let details = format!("{} gets the storage credentials, but no key to the backups", node.name);
        changes.push(AuditWording::new("orchestrator added", details));
    }
    AuditWording::joined(changes)
}

/// States the rights of everyone in a keyset whose predecessor is not in the log, as the founding one never is.
pub(super) fn describe_whole_keyset(keyset: &Keyset) -> Option<AuditWording> {
    let empty = Keyset { name: keyset.name.clone(), founds: keyset.founds, ..Keyset::default() };
    Some(AuditWording { action: "admins and orchestrators set", ..describe_keyset_change(&empty, keyset)? })
}

/// Describes the change of a domain's escrow key or recovery key, or returns `None` if it is unchanged.
pub(super) fn describe_escrow_change(before: Option<&Domain>, domain: &Domain) -> Option<AuditWording> {
    if before.and_then(|before| before.escrow.as_ref()) == domain.escrow.as_ref() {
        return None;
    }
    let is_recovery_key = |domain: &Domain| domain.unverified_escrow().is_some_and(|terms| terms.binding.is_some());
    let whose = "the backups of the company's machines, and of personal ones that accept it";
    let (action, effect) = match domain.escrow {
        Some(_) if is_recovery_key(domain) => {
            ("recovery key set", format!("its holder may read {whose}, also from a disk and without an entry here"))
        }
        Some(_) => ("escrow key set", format!("with an admin, its holders may read {whose}")),
        None if before.is_some_and(is_recovery_key) => {
            ("recovery key removed", "it still reads earlier backups".into())
        }
        None => ("escrow key removed", "it still reads earlier backups".into()),
    };
    Some(AuditWording::new(action, format!("for the domain {}: {effect}", domain.name)))
}

/// Describes the policy revisions that change one of the `GRANTING_FIELDS`, by the hash of their record.
pub(super) async fn fetch_granting_revisions(
    session: &OperatorSession,
    labels: &BTreeMap<String, String>,
) -> Result<BTreeMap<Hash, String>, CliError> {
    let amendments = session.operator.amendments().await?;
    let mut hashes: Vec<Hash> = amendments.iter().flat_map(|(_, index)| index.policies.values().copied()).collect();
    hashes.sort_unstable();
    hashes.dedup();
    let mut layers = BTreeMap::new();
    for batch in hashes.chunks(SUBJECTS_PER_CALL) {
        for record in session.operator.records(batch.iter().copied().map(Subject::Policy).collect()).await? {
            if let Payload::Policy(policy) = record.payload() {
                layers.insert(policy.hash(), policy.layer.clone());
            }
        }
    }

    let mut revisions = BTreeMap::new();
    let mut previous = &PolicyIndex::default();
    for (amendment, index) in &amendments {
        let layer = |index: &PolicyIndex, selector: &Selector| layers.get(index.policies.get(selector)?);
        let removed = previous.policies.keys().filter(|selector| !index.policies.contains_key(selector));
        let mut grants = Vec::new();
        for selector in index.policies.keys().chain(removed) {
            if previous.policies.get(selector) != index.policies.get(selector) {
                let changes = granting_changes(layer(previous, selector), layer(index, selector));
                grants.extend(changes.map(|change| format!("for {}, {change}", selector_label(selector, labels))));
            }
        }
        // The oldest revision that the ledger remembers has nothing to be compared with.
        let follows_previous = previous.number.checked_add(1) == Some(index.number);
        if !grants.is_empty() && follows_previous {
            // The author's message comes last, so that it cannot pass for these words.
            let message =
                if index.message.is_empty() { String::new() } else { format!("; message: {}", index.message) };
            let details = format!("revision {}: {}{message}", index.number, grants.join("; "));
            revisions.insert(amendment.index.hash(), details);
        }
        previous = index;
    }
    Ok(revisions)
}

/// A clause for each group of `GRANTING_FIELDS` in which two versions of a policy differ.
fn granting_changes<'a>(before: Option<&'a Layer>, after: Option<&'a Layer>) -> impl Iterator<Item = String> + 'a {
    GRANTING_FIELDS.into_iter().filter_map(move |(fields, subject)| {
        let [old, new] = [before, after].map(|layer| {
            let mut settings = layer.map(|layer| layer.settings.clone()).unwrap_or_default();
            settings.retain(|key, _| fields.contains(&JobKey::field_of(key)));
            policy_text::lines(&Layer { settings, ..Layer::default() })
        });
        let [old, new] = [old, new].map(|lines| if lines.is_empty() { "not set".to_owned() } else { lines.join(", ") });
        (old != new).then(|| format!("changes {subject} (now {new}; was {old})"))
    })
}

#[cfg(test)]
mod tests {
    use protocol::{ids::PublicKey, record::Admin};

    use super::*;

    #[test]
    fn new_admin_and_release_key_are_named_with_their_rights() {
        let more = Default::default();
        let before = Keyset {
            name: "firm".into(),
            admins: Vec::new(),
            orchestrators: Vec::new(),
            founds: false,
            release_key: None,
            more,
        };
        assert!(describe_keyset_change(&before, &before).is_none());

        let mut keyset = before.clone();
        keyset.admins.push(Admin { name: "bob".into(), key: PublicKey([1; 32]), more: Default::default() });
        keyset.release_key = Some(PublicKey([2; 32]));
        let AuditWording { action, details, .. } = describe_keyset_change(&before, &keyset).unwrap();
        assert_eq!(action, "release key trusted");
        assert!(details.contains("02020202 signs may run as root") && details.contains("; bob may set hooks"));
    }

    #[test]
    fn only_settings_that_run_code_or_hand_out_files_are_named() {
        let changes = |before: &str, after: &str| {
            let [before, after] = [before, after].map(|text| policy_text::read(text).unwrap());
            granting_changes(Some(&before), Some(&after)).collect::<Vec<_>>()
        };
        assert_eq!(changes("before.add = ['dump']", "before.add = ['dump']\nnice = 3"), [""; 0]);
        assert_eq!(
            changes("", "[job.db]\nbefore.add = ['dump']"),
            ["changes the hooks that run as root (now job db: before+=dump; was not set)"]
        );
        assert_eq!(
            changes("upgrade = '1.2.0'", ""),
            ["changes the program that is installed and run as root (now not set; was upgrade=1.2.0)"]
        );
    }
}
