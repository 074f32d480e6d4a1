//! Who did what to the cluster, and when.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    decided::{
        MarkAction, PruneAction,
        audit::{Act, AuditEntry},
    },
    ids::{ClusterId, NodeId},
    record::{Payload, Record, Subject},
};
use serde_json::{Value, json};

use super::{args::HomeArgs, session::OperatorSession};
use crate::{
    error::CliError,
    terminal::{human, output::Output, text},
};

/// `audit`.
pub async fn audit(home: &HomeArgs, output: Output) -> Result<(), CliError> {
    let session = OperatorSession::open(&home.path()?).await?;
    let cluster = ClusterId::of_root(&session.operator.trust().root);
    let read = async {
        let (_, keyset) = session.operator.keyset().await?;
        Ok::<_, CliError>((keyset, session.operator.audit().await?))
    };
    let read = read.await;
    let (keyset, entries) = session.close(read).await?;
    let names: BTreeMap<NodeId, String> =
        keyset.orchestrators.iter().map(|node| (node.id(), node.name.clone())).collect();
    let mut seen = BTreeSet::new();
    let told: Vec<Told<'_>> = entries.iter().map(|entry| Told::of(entry, &cluster, &names, &mut seen)).collect();
    let object = json!({ "entries": told.iter().map(Told::json).collect::<Vec<_>>() });
    output.result(object, || {
        if told.is_empty() {
            return "Nothing was done yet.".into();
        }
        let mut rows = vec![["WHEN", "WHO", "WHAT", "ABOUT"].map(String::from).to_vec()];
        rows.extend(told.iter().map(Told::row));
        human::columns(&rows, &[])
    });
    Ok(())
}

/// One entry, as people read it.
struct Told<'a> {
    entry: &'a AuditEntry,
    who: String,
    act: &'static str,
    about: String,
    /// Whether the signature of the record was checked here. None if it is not kept.
    verified: Option<bool>,
}

impl<'a> Told<'a> {
    /// `seen`: what earlier entries were about.
    fn of(
        entry: &'a AuditEntry,
        cluster: &ClusterId,
        names: &BTreeMap<NodeId, String>,
        seen: &mut BTreeSet<Subject>,
    ) -> Self {
        match &entry.act {
            Act::Signed { name, subject, record, .. } => {
                // What the orchestrators say of a record counts for nothing beside its bytes.
                let opened = record.clone().map(|signed| Record::open(signed, cluster));
                let verified = opened.as_ref().map(Result::is_ok);
                let is_first = seen.insert(*subject);
                let (act, about) = match opened {
                    Some(Ok(record)) => described(&record, is_first),
                    _ => subject_only(subject),
                };
                Self { entry, who: name.clone(), act, about, verified }
            }
            Act::Voters(voters) => {
                let name = |node: &NodeId| names.get(node).cloned().unwrap_or_else(|| node.short());
                let about = voters.iter().map(name).collect::<Vec<_>>().join(", ");
                Self { entry, who: "the log".into(), act: "voters are", about, verified: None }
            }
            Act::Level(level) => {
                let about = format!("level {level}");
                Self { entry, who: "the log".into(), act: "raised to", about, verified: None }
            }
            Act::TimeSet { from, to } => {
                let about = format!("from {from} to {to}");
                Self { entry, who: "root".into(), act: "time set back", about, verified: None }
            }
            Act::Separated { from, client, name } => {
                let about = format!("{name} ({}) from {}", client.short(), from.short());
                Self { entry, who: "a machine".into(), act: "client separated", about, verified: None }
            }
            Act::Succeeded { client, name, new_kit } => {
                let about = format!("{name} ({}){}", client.short(), if *new_kit { ", and a new kit" } else { "" });
                Self { entry, who: "a recovery kit".into(), act: "new keys", about, verified: None }
            }
            Act::Marked { by, client, name, action, snapshots } => {
                let act = match action {
                    MarkAction::Forget => "snapshots forgotten",
                    MarkAction::ForgetNow => "snapshots forgotten now",
                    MarkAction::Undelete => "snapshots undeleted",
                    MarkAction::Pin => "snapshots pinned",
                    MarkAction::Unpin => "snapshots unpinned",
                };
                let about = format!("{snapshots} of {name} ({})", client.short());
                Self { entry, who: by.clone(), act, about, verified: None }
            }
            Act::Pruning { by, repository, action } => {
                let act = match action {
                    PruneAction::Enable(_) => "pruning enabled",
                    PruneAction::Disable => "pruning disabled",
                    PruneAction::Run(_) => "prune started",
                    PruneAction::Measure(_) => "usage measured",
                    PruneAction::Reindex => "index rebuilt",
                };
                Self {
                    entry,
                    who: by.clone(),
                    act,
                    about: format!("repository {}", repository.short()),
                    verified: None,
                }
            }
            Act::Rebuilt(incarnation) => {
                let about = format!("incarnation {incarnation}");
                Self { entry, who: "root".into(), act: "cluster rebuilt", about, verified: None }
            }
        }
    }

    fn json(&self) -> Value {
        let mut object = json!({
            "number": self.entry.number,
            "at_ms": self.entry.at.0,
            "who": self.who,
            "act": self.act,
            "about": self.about,
        });
        if let Act::Signed { author, version, hash, .. } = &self.entry.act {
            object["key"] = author.to_string().into();
            object["version"] = version.to_string().into();
            object["hash"] = hash.to_string().into();
            object["verified"] = self.verified.into();
        }
        object
    }

    fn row(&self) -> Vec<String> {
        let doubt = if self.verified == Some(false) { " (the signature is false)" } else { "" };
        vec![
            human::time(self.entry.at),
            text::safe(&self.who).into_owned(),
            self.act.to_owned(),
            format!("{}{doubt}", text::safe(&self.about)),
        ]
    }
}

fn described(record: &Record, first: bool) -> (&'static str, String) {
    let because = |reason: &str| if reason.is_empty() { String::new() } else { format!(": {reason}") };
    match record.payload() {
        Payload::Keyset(keyset) => {
            let admins: Vec<&str> = keyset.admins.iter().map(|admin| admin.name.as_str()).collect();
            let nodes: Vec<&str> = keyset.orchestrators.iter().map(|node| node.name.as_str()).collect();
            let about = format!(
                "keyset {}: admins {}; orchestrators {}",
                record.version().keyset,
                admins.join(", "),
                nodes.join(", ")
            );
            let root = keyset.later_root().map(|root| format!("; root key {}", root.short())).unwrap_or_default();
            ("keyset signed", about + &root)
        }
        Payload::Domain(domain) if first => ("domain made", domain.name.clone()),
        Payload::Domain(domain) => ("domain changed", format!("{}, generation {}", domain.name, domain.generation)),
        Payload::Storage(storage) => (
            if first { "storage added" } else { "storage changed" },
            format!("{} ({})", storage.name, storage.endpoint),
        ),
        Payload::Secret(_) | Payload::AdminSecrets(_) | Payload::MemberSecrets(_) => subject_only(&record.subject()),
        Payload::Token(terms) => {
            let what = format!(
                "{} ({}), for {}",
                terms.name,
                terms.token.short(),
                human::counted(terms.uses.into(), "client")
            );
            (if first { "token made" } else { "token changed" }, what)
        }
        Payload::TokenRevocation(ended) => ("token revoked", format!("{}{}", ended.id.short(), because(&ended.reason))),
        Payload::ClientName(named) => ("client renamed", format!("{} to {}", named.client.short(), named.name)),
        Payload::ClientRevocation(ended) => {
            ("client revoked", format!("{}{}", ended.id.short(), because(&ended.reason)))
        }
        Payload::Policies(index) => ("policies changed", format!("number {}{}", index.number, because(&index.message))),
        Payload::Target(target) if target.channel.is_none() => ("target removed", target.name.clone()),
        Payload::Target(target) => ("target set", target.name.clone()),
        Payload::Person(person) => ("role given", format!("{}: {}", person.name, super::people::role(person))),
        Payload::Address(_) | Payload::Policy(_) | Payload::Order(_) | Payload::Unknown(..) => {
            subject_only(&record.subject())
        }
    }
}

/// What can be said of a record that is not kept, or whose content is sealed.
fn subject_only(subject: &Subject) -> (&'static str, String) {
    match subject {
        Subject::Keyset => ("keyset signed", String::new()),
        Subject::Domain(id) => ("domain signed", id.short()),
        Subject::Storage(id) => ("storage signed", id.short()),
        Subject::Secret(protocol::record::SecretId::StorageMinting(id)) => ("credential given", id.short()),
        Subject::Secret(protocol::record::SecretId::DomainIndex(id)) => ("index key given", id.short()),
        Subject::AdminSecrets(id) => ("secrets sealed to admins", id.short()),
        Subject::MemberSecrets(id) => ("secrets sent", id.short()),
        Subject::Token(id) => ("token signed", id.short()),
        Subject::TokenRevocation(id) => ("token revoked", id.short()),
        Subject::ClientName(id) => ("client renamed", id.short()),
        Subject::ClientRevocation(id) => ("client revoked", id.short()),
        Subject::Address(node) => ("orchestrator moved", node.short()),
        Subject::Policies => ("policies changed", String::new()),
        Subject::Policy(id) => ("policy signed", id.short()),
        Subject::Target(id) => ("target set", id.short()),
        Subject::Person(key) => ("role given", key.short()),
        Subject::Order(id) => ("order given", id.short()),
        Subject::Unknown { kind, id } => {
            ("signed", format!("something that only later programs know ({kind}: {id:?})"))
        }
    }
}
