//! Who can learn what in a domain, in plain words.

use protocol::{
    format::escrow::EscrowKey,
    record::{Domain, Trust},
    wire::ClientStatus,
};
use serde_json::json;

use super::trust_name;
use crate::{
    cli::{args::DomainNamed, session::OperatorSession},
    error::CliError,
    terminal::{human, output::Output, text},
};

/// Names that are listed; the rest are counted.
const NAMED_MAX: usize = 8;

/// How a domain is.
struct Facts {
    domain: Domain,
    admins: Vec<String>,
    escrow: Option<EscrowKey>,
    /// All that have ever joined it.
    clients: Vec<ClientStatus>,
}

/// `domain explain`.
pub async fn explain(args: DomainNamed, output: Output) -> Result<(), CliError> {
    let session = OperatorSession::open(&args.home.path()?).await?;
    let found = async {
        let (domain, (_, keyset)) = (session.domain(&args.name).await?, session.operator.keyset().await?);
        let mut clients = session.operator.clients().await?;
        clients.retain(|client| client.enrollment.domain == domain.id);
        clients.sort_by(|a, b| a.enrollment.name.cmp(&b.enrollment.name));
        let (admins, root) =
            (keyset.admins.into_iter().map(|admin| admin.name).collect(), session.operator.trust().newest_root());
        Ok(Facts { escrow: domain.escrow(&root), domain, admins, clients })
    };
    let found = found.await;
    let facts = session.close(found).await?;
    let object = json!({
        "name": facts.domain.name,
        "trust": trust_name(facts.domain.trust),
        "generation": facts.domain.generation,
        "escrow": facts.escrow.map(|key| key.to_string()),
        "admins": facts.admins,
        "members": facts.members(),
        "in_escrow": facts.in_escrow(),
        "no_kit": facts.no_kit(),
        "behind": facts.behind(),
        "exposed": facts.exposed(),
    });
    output.result(object, || facts.told().join("\n\n"));
    Ok(())
}

impl Facts {
    fn names(&self, is: impl Fn(&ClientStatus) -> bool) -> Vec<&str> {
        self.clients.iter().filter(|client| is(client)).map(|client| client.enrollment.name.as_str()).collect()
    }

    fn members(&self) -> Vec<&str> {
        self.names(|client| !client.revoked)
    }

    fn in_escrow(&self) -> Vec<&str> {
        self.names(|client| client.custody().is_some_and(|custody| custody.escrow.is_some()))
    }

    fn no_kit(&self) -> Vec<&str> {
        self.names(|client| !client.revoked && client.custody().is_none_or(|one| !one.kit_kept && one.escrow.is_none()))
    }

    fn behind(&self) -> Vec<&str> {
        self.names(|client| !client.revoked && client.custody().unwrap_or_default().generation < self.domain.generation)
    }

    /// Those that were revoked, and have said that they have the newest secret.
    fn exposed(&self) -> Vec<&str> {
        self.names(|client| client.revoked && client.custody().unwrap_or_default().generation >= self.domain.generation)
    }

    fn told(&self) -> Vec<String> {
        let (name, word) = (text::safe(&self.domain.name), text::word(&self.domain.name));
        let reliance = match self.domain.trust {
            Trust::Trusting => "They rely on each other's word for what is stored.",
            Trust::Strangers => {
                "They rely on nobody's word for what is stored, and keep files below 64 KiB to themselves."
            }
        };
        let mut told = vec![
            format!("{name} has {}, and is in generation {}.", human::counted(self.members().len() as u64, "member"), self.domain.generation),
            "A machine's backups can be read by that machine, by whoever has its recovery kit, and in part by those with whom it shares.".into(),
            match self.escrow {
                Some(key) => format!("So can whoever has the private half of {key}, for: {}.", listed(&self.in_escrow())),
                None => "It has no escrow key. One that it had before still opens what machines had sealed to it.".into(),
            },
            format!("Members cannot read each other's files. They can tell whether another has a file that they have too, or can guess. {reliance}"),
            format!(
                "Admins ({}) and the root key have the domain's secrets: with a storage's credential they can test guesses as members can, and read no more.",
                text::safe(&self.admins.join(", "))
            ),
            "Orchestrators know who backed up when, how much, and which chunks machines have in common. Who runs the storage sees sizes and times. Neither sees a name or a content, or can test a guess.".into(),
            "Whoever was a member or an admin can for ever test guesses of what was stored in the generations that it knew, if it can read the storage.".into(),
        ];
        let advice = [
            (
                self.exposed(),
                format!(
                    "Revoked, and knowing the newest secret: {{}}. `nuthatch domain rotate {word}` ends that for what is stored from then on."
                ),
            ),
            (
                self.behind(),
                format!(
                    "Still without the newest secret: {{}}. Those that are away get it when they are back; if one is back, and says that it has not: nuthatch domain deliver {word}"
                ),
            ),
            (
                self.no_kit(),
                "Without kit or escrow, so that the backups are lost with the machine: {}. There: nuthatch key export"
                    .into(),
            ),
        ];
        let concerned = advice.into_iter().filter(|(names, _)| !names.is_empty());
        told.extend(concerned.map(|(names, advice)| advice.replacen("{}", &listed(&names), 1)));
        told
    }
}

fn listed(names: &[&str]) -> String {
    let first = text::safe(&names[..names.len().min(NAMED_MAX)].join(", ")).into_owned();
    match names.len() {
        0 => "nobody yet".into(),
        count if count > NAMED_MAX => format!("{first} and {} more", count - NAMED_MAX),
        _ => first,
    }
}
