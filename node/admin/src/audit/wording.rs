//! Plain words for the audit entries whose meaning depends on earlier entries.
//!
//! A record states the new settings and not the change, so a storage or a domain is compared with its previous record.

use std::collections::BTreeMap;

use control::{orders, report::weekly};
use node_host::human;
use protocol::{
    ids::{ClientId, ClusterId, PublicKey, TokenId},
    record::{Channel, Location, Order, Payload, Record, Selector, Storage, StorageFlag, Subject, Task, TokenTerms},
    replicated::audit::{Act, AuditEntry},
};

use super::grants::{describe_escrow_change, describe_keyset_change, describe_whole_keyset};

/// The words for one entry.
#[derive(Debug, Clone)]
pub struct AuditWording {
    /// The author, if the entry's own name says too little.
    pub who: Option<String>,
    pub action: &'static str,
    pub details: String,
}

impl AuditWording {
    pub(super) fn new(action: &'static str, details: String) -> Self {
        Self { who: None, action, details }
    }

    /// Several changes in one entry. The first gives the action, and the details list all of them.
    pub(super) fn joined(changes: Vec<Self>) -> Option<Self> {
        let action = changes.first()?.action;
        let details: Vec<String> = changes.into_iter().map(|change| change.details).collect();
        Some(Self::new(action, details.join("; ")))
    }
}

/// The audit log up to one entry.
pub struct AuditHistory<'a> {
    pub cluster: &'a ClusterId,
    /// The current names, by short id.
    pub labels: &'a BTreeMap<String, String>,
    /// The entries before it, oldest first.
    pub earlier_entries: &'a [AuditEntry],
}

impl AuditHistory<'_> {
    /// Returns `None` if the entry needs no other words than its own.
    pub fn wording(&self, act: &Act) -> Option<AuditWording> {
        match act {
            Act::Signed { subject: Subject::Reader(client), author, .. } => self.describe_read(client, author),
            Act::Signed { subject: subject @ Subject::Access(client, change), .. } => {
                Some(AuditWording::new(weekly::action_label(subject), self.describe_access(client, *change)))
            }
            Act::Signed {
                subject:
                    Subject::Storage(_)
                    | Subject::Keyset
                    | Subject::Person(_)
                    | Subject::Target(_)
                    | Subject::Domain(_)
                    | Subject::Token(_)
                    | Subject::EscrowExport
                    | Subject::ReleasedHolds(_)
                    | Subject::Order(_),
                ..
            } => self.describe_payload(&self.verified_payload(act)?),
            Act::Separated { from, client, .. } => {
                let details = format!(
                    "{} from {}, whose earlier snapshots it may read",
                    self.client_label(client),
                    self.client_label(from)
                );
                Some(AuditWording::new("client separated", details))
            }
            Act::Succeeded { client, new_kit, .. } => Some(self.describe_key_replacement(client, *new_kit)),
            _ => None,
        }
    }

    /// Describes a record by comparing it with the previous one of its subject. `None` if the entry's own words
    /// suffice.
    fn describe_payload(&self, payload: &Payload) -> Option<AuditWording> {
        let previous = self.previous_payload(payload.subject());
        let is_repeated = previous.as_ref() == Some(payload);
        match (payload, &previous) {
            (Payload::Storage(storage), Some(Payload::Storage(before))) => describe_storage_change(before, storage),
            (Payload::Storage(storage), _) => storage.has_locations().then(|| describe_all_locations(storage)),
            (Payload::Domain(domain), Some(Payload::Domain(before))) => describe_escrow_change(Some(before), domain),
            (Payload::Domain(domain), _) => describe_escrow_change(None, domain),
            (Payload::Keyset(keyset), Some(Payload::Keyset(before))) => describe_keyset_change(before, keyset),
            (Payload::Keyset(keyset), _) => describe_whole_keyset(keyset),
            (Payload::Person(person), _) => self.describe_role(person),
            (Payload::Target(target), _) => {
                let Some(Channel::Command(hook)) = &target.channel else { return None };
                Some(AuditWording::new(
                    "alert target saved",
                    format!("{} runs the hook {hook} on the orchestrators", target.name),
                ))
            }
            (Payload::Token(terms), None) => self.describe_recovery_token(terms),
            // The removal of an admin signs that admin's records again.
            (Payload::EscrowExport(_), _) if is_repeated => {
                Some(AuditWording::new("record signed again", "an earlier export of escrowed keys".into()))
            }
            (Payload::ReleasedHolds(released), _) if is_repeated => {
                let details = format!("an earlier release of the holds of {}", self.client_label(&released.client));
                Some(AuditWording::new("record signed again", details))
            }
            (Payload::EscrowExport(export), _) => {
                let whose =
                    export.client.map_or("all machines that use escrow".into(), |client| self.client_label(&client));
                Some(AuditWording::new(
                    "escrow used",
                    format!("exported the escrowed keys of {whose}, with which the escrow key reads the backups"),
                ))
            }
            (Payload::ReleasedHolds(released), _) => {
                let part = if released.series.is_empty() { "" } else { "one series of " };
                let client = self.client_label(&released.client);
                let details = format!("retention may now delete the held snapshots of {part}{client}");
                Some(AuditWording::new("holds released", details))
            }
            (Payload::Order(order), _) if order.task != Task::Restore => {
                Some(AuditWording::new(orders::audit_label(order.task), order_details(order, self.labels)))
            }
            (Payload::Order(order), _) => {
                let Selector::Client(client) = &order.to else { return None };
                let source = order.restore_source()?;
                let path = String::from_utf8_lossy(&source.path.0);
                let details = format!(
                    "{path} from the snapshot {} of {}, onto that machine",
                    source.snapshot,
                    self.client_label(client)
                );
                Some(AuditWording::new("restore ordered", details))
            }
            _ => None,
        }
    }

    fn describe_recovery_token(&self, terms: &TokenTerms) -> Option<AuditWording> {
        let recovery = terms.recovery?;
        let right =
            if recovery.may_replace { "replace the keys and read the backups of" } else { "read the backups of" };
        let details = format!(
            "{} ({}) may {right} {} until {}, together with its kit or its escrowed keys",
            terms.name,
            terms.token.short(),
            self.client_label(&recovery.client),
            human::time(terms.expires)
        );
        Some(AuditWording::new("recovery token created", details))
    }

    /// Describes a read of a client's snapshots with a token. The token's key signs that entry, so this looks up the
    /// admin who created the token. `None` if the log lacks that creation.
    fn describe_read(&self, client: &ClientId, author: &PublicKey) -> Option<AuditWording> {
        let token = TokenId(author.0);
        let admin = self.earlier_entries.iter().find_map(|entry| match &entry.act {
            Act::Signed { subject, name, .. } if *subject == Subject::Token(token) => Some(name),
            _ => None,
        })?;
        let details = format!("{}, with its kit or its escrowed keys", self.client_label(client));
        Some(AuditWording {
            who: Some(format!("token {} from {admin}", token.short())),
            action: "snapshots read",
            details,
        })
    }

    /// Describes a replacement of a client's keys. The entry does not say which recovery token was used, so this names
    /// the newest one that could have been.
    fn describe_key_replacement(&self, client: &ClientId, has_new_kit: bool) -> AuditWording {
        let is_after_last_replacement =
            |act: &&Act| !matches!(act, Act::Succeeded { client: earlier, .. } if earlier == client);
        let mut since_last_replacement =
            self.earlier_entries.iter().rev().map(|entry| &entry.act).take_while(is_after_last_replacement);
        let approval = since_last_replacement.find_map(|act| {
            let Act::Signed { subject: Subject::Token(token), name, .. } = act else { return None };
            let Payload::Token(terms) = self.verified_payload(act)? else { return None };
            let recovery = terms.recovery?;
            let may_replace = recovery.may_replace && recovery.client == *client;
            may_replace.then(|| format!("; {name} had allowed this with the recovery token {}", token.short()))
        });
        let kit = if has_new_kit { format!(", and a new kit{}", approval.unwrap_or_default()) } else { String::new() };
        let details = format!(
            "{}{kit}; the machine with the new keys may read all its backups, and its shares have ended",
            self.client_label(client)
        );
        AuditWording::new("client keys replaced", details)
    }

    /// The payload of the last entry about a subject, if the log has kept its record.
    fn previous_payload(&self, wanted_subject: Subject) -> Option<Payload> {
        let mut acts = self.earlier_entries.iter().rev().map(|entry| &entry.act);
        self.verified_payload(
            acts.find(|act| matches!(act, Act::Signed { subject, .. } if *subject == wanted_subject))?,
        )
    }

    /// The payload of a kept record with a valid signature.
    fn verified_payload(&self, act: &Act) -> Option<Payload> {
        let Act::Signed { record: Some(signed), .. } = act else { return None };
        Record::verify(signed.clone(), self.cluster).ok().map(|record| record.payload().clone())
    }

    pub(super) fn client_label(&self, client: &ClientId) -> String {
        let id = client.short();
        self.labels.get(&id).map_or_else(|| id.clone(), |name| format!("{name} ({id})"))
    }
}

/// The machines that a selector stands for. `labels` has names by short id.
pub(super) fn selector_label(selector: &Selector, labels: &BTreeMap<String, String>) -> String {
    let named = |id: String| labels.get(&id).map_or_else(|| id.clone(), |name| format!("{name} ({id})"));
    match selector {
        Selector::Cluster => "all machines".into(),
        Selector::Tag(tag) => format!("tag:{tag}"),
        Selector::Domain(domain) => format!("the domain {}", named(domain.short())),
        Selector::Client(client) => named(client.short()),
    }
}

/// The machines that an order selects, and the end of a pause.
pub fn order_details(order: &Order, labels: &BTreeMap<String, String>) -> String {
    let machines = selector_label(&order.to, labels);
    match order.task {
        Task::Pause(until) => format!("{machines} until {}", human::time(until)),
        _ => machines,
    }
}

fn location_label(location: &Location) -> String {
    format!("{} at {}", location.storage.name, location.storage.url())
}

/// Describes a storage whose previous record is not in the log.
fn describe_all_locations(storage: &Storage) -> AuditWording {
    let mut parts = vec![format!("{} at {}", storage.name, storage.url())];
    parts.extend(storage.copies().iter().map(|copy| format!("copy {}", location_label(copy))));
    AuditWording::new("storage saved", parts.join("; "))
}

/// Describes the differences between two records of a storage. `None` if there are none worth naming.
fn describe_storage_change(before: &Storage, storage: &Storage) -> Option<AuditWording> {
    let name = &storage.name;
    if storage.has_flag(StorageFlag::Removed) && !before.has_flag(StorageFlag::Removed) {
        return Some(AuditWording::new("storage removed", format!("{name} at {}", storage.url())));
    }

    let mut changes = Vec::new();
    let primary = storage.primary();
    if primary.slot != before.primary().slot {
        let details = format!(
            "{} replaces {} as the primary of {name}",
            location_label(&primary),
            location_label(&before.primary())
        );
        changes.push(AuditWording::new("copy promoted", details));
    }
    for removed in before.locations().iter().filter(|location| storage.location(location.slot).is_none()) {
        changes.push(AuditWording::new(
            "copy removed",
            format!("{} is no longer a copy of {name}", location_label(removed)),
        ));
    }
    for location in storage.locations() {
        let is_primary = location.slot == primary.slot;
        match before.location(location.slot) {
            None => changes
                .push(AuditWording::new("copy added", format!("{} is a copy of {name}", location_label(&location)))),
            Some(old) if !old.storage.has_same_address(&location.storage) => {
                let details = format!("{} was at {}", location_label(&location), old.storage.url());
                changes.push(AuditWording::new(if is_primary { "storage moved" } else { "copy moved" }, details));
            }
            Some(old) if old.settings.renews_locks_since != location.settings.renews_locks_since => {
                let is_on = location.settings.renews_locks_since.is_some();
                let action = if is_on { "lock renewal started" } else { "lock renewal stopped" };
                changes.push(AuditWording::new(action, location_label(&location)));
            }
            Some(old) if !is_primary && (old.settings != location.settings || old.storage != location.storage) => {
                changes
                    .push(AuditWording::new("copy changed", format!("{} has new settings", location_label(&location))));
            }
            Some(_) => {}
        }
    }

    AuditWording::joined(changes)
}

#[cfg(test)]
mod tests {
    use protocol::{
        crypto::sign::Signer,
        ids::{Hash, LeaseId, RepositoryId},
        record::{EscrowExport, LocationSettings, ReleasedHolds, Version},
        time::UnixMillis,
    };

    use super::*;

    const CLUSTER: ClusterId = ClusterId([1; 32]);
    const CLIENT: ClientId = ClientId([0x31; 16]);

    /// The action and the details of each payload, signed one after the other.
    fn words(payloads: Vec<Payload>) -> Vec<String> {
        let signer = Signer::from_seed(&[7; 32]);
        let labels = BTreeMap::from([(CLIENT.short(), "laptop".to_owned())]);
        let mut entries = Vec::new();
        let mut words = Vec::new();
        for payload in payloads {
            let record = Record::sign(&signer, CLUSTER, Version::default(), payload);
            let act = Act::Signed {
                author: *record.author(),
                name: "ada".into(),
                subject: record.subject(),
                version: record.version(),
                hash: *record.hash(),
                record: Some(record.signed().clone()),
            };
            let wording = AuditHistory { cluster: &CLUSTER, labels: &labels, earlier_entries: &entries }.wording(&act);
            words.push(wording.map_or("-".into(), |wording| format!("{}: {}", wording.action, wording.details)));
            entries.push(AuditEntry { number: 1, at: UnixMillis(1), act });
        }
        words
    }

    fn storage(name: &str) -> Storage {
        Storage {
            repository: RepositoryId([2; RepositoryId::LEN]),
            name: name.into(),
            endpoint: format!("https://{name}"),
            region: String::new(),
            bucket: "b".into(),
            prefix: String::new(),
            virtual_host: false,
            ca_certificates: Vec::new(),
            credential: Hash([0; 32]),
            flags: 0,
            capacity: None,
            public: None,
            more: Default::default(),
        }
    }

    #[test]
    fn each_change_of_a_copy_is_named_with_its_address() {
        let mut main = storage("main");
        let mut records = vec![main.clone()];
        let mut copy =
            Location { slot: 1, storage: storage("nas"), settings: LocationSettings::default(), since: UnixMillis(1) };
        main.set_location(copy.clone()).unwrap();
        records.push(main.clone());
        copy.settings.delay_secs = 0;
        main.set_location(copy).unwrap();
        records.push(main.clone());
        main.promote(1, UnixMillis(2)).unwrap();
        records.push(main.clone());
        main.remove_copy(0).unwrap();
        records.push(main);

        assert_eq!(
            words(records.iter().cloned().map(Payload::Storage).collect()),
            [
                "-",
                "copy added: nas at https://nas/b is a copy of main",
                "copy changed: nas at https://nas/b has new settings",
                "copy promoted: nas at https://nas/b replaces main at https://main/b as the primary of main",
                "copy removed: main at https://main/b is no longer a copy of main",
            ]
        );
        let without_history = words(vec![Payload::Storage(records.swap_remove(1))]);
        assert_eq!(without_history, ["storage saved: main at https://main/b; copy nas at https://nas/b"]);
    }

    #[test]
    fn a_record_that_is_signed_again_is_not_a_second_act() {
        let export = |at| {
            Payload::EscrowExport(EscrowExport { client: Some(CLIENT), at: UnixMillis(at), more: Default::default() })
        };
        let through = LeaseId { incarnation: 1, index: 2 };
        let release = Payload::ReleasedHolds(ReleasedHolds {
            client: CLIENT,
            through,
            series: Default::default(),
            more: Default::default(),
        });
        assert_eq!(
            words(vec![export(1), export(1), export(2), release.clone(), release]),
            [
                "escrow used: exported the escrowed keys of laptop (31313131), with which the escrow key reads the backups",
                "record signed again: an earlier export of escrowed keys",
                "escrow used: exported the escrowed keys of laptop (31313131), with which the escrow key reads the backups",
                "holds released: retention may now delete the held snapshots of laptop (31313131)",
                "record signed again: an earlier release of the holds of laptop (31313131)",
            ]
        );
    }
}
