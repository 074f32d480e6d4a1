//! Adds and removes admins.
//!
//! Invariant: whoever leaves takes nothing along. What counts and was signed by that admin
//! is signed again by this one before the keyset that removes it, so that at no moment a
//! domain is gone, or a client that was revoked is one again.

use std::{collections::BTreeSet, time::Duration};

use control::RecordSet;
use futures_util::future::join_all;
use protocol::{
    crypto::sign::Signer,
    failure::Failure,
    ids::PublicKey,
    record::{Admin, Keyset, Orchestrator, Payload, PolicyIndex, Record, SignedRecord, Subject, Version},
    wire,
};

use super::{Operator, records::batches, roster::Roster};

/// How long most orchestrators may take to answer, and how long to wait before they are asked again.
const TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_secs(1);
/// Admins that a keyset has room for, beside its orchestrators: a record stays below
/// `limits::RECORD_BYTES_MAX`.
const ADMINS_MAX: usize = 100;

/// What a change of the admins came to.
#[derive(Debug, Clone)]
pub struct ChangedAdmins {
    /// The number of the keyset in force.
    pub keyset: u64,
    /// Who joined, or left.
    pub admin: Admin,
    /// Records that were signed again.
    pub signed_again: usize,
}

/// An admin who is to leave, and all that anybody has signed.
pub struct Leaving<'a> {
    operator: &'a Operator,
    roster: Roster,
    admin: Admin,
    known: RecordSet,
}

impl Leaving<'_> {
    /// The same now, as a person takes a while to decide: of others all that they have signed since, of this admin
    /// what was shown.
    pub async fn again(mut self) -> Result<Self, Failure> {
        let now = self.operator.leaving(&self.admin).await?;
        let key = self.admin.key;
        self.known.insert_all(now.known.iter().filter(|record| *record.author() != key).cloned());
        self.roster = now.roster;
        Ok(self)
    }

    /// What counts and is this admin's word.
    pub fn signed(&self) -> impl Iterator<Item = &Record> {
        // A policy says nothing unless an index names it.
        self.known.winners().filter(|record| self.is_theirs(record) && !matches!(record.subject(), Subject::Policy(_)))
    }

    /// Shared secrets are none of it: whoever has one seals it again.
    fn is_theirs(&self, record: &Record) -> bool {
        *record.author() == self.admin.key && !matches!(record.subject(), Subject::Secret(_))
    }

    /// Whether there is any word about this but that admin's.
    pub fn has_other(&self, subject: Subject) -> bool {
        self.known.about(subject).any(|record| *record.author() != self.admin.key)
    }

    /// Ends what the admin may do: what it signs from now on, and signed before, counts no
    /// more. What counts now is signed again by this operator, `except` for some of it: there counts what others
    /// said before.
    pub async fn remove(&self, except: &BTreeSet<Subject>, root: &Signer) -> Result<ChangedAdmins, Failure> {
        let (operator, number) = (self.operator, self.roster.record.version().keyset);
        operator.check_root(root)?;
        let mut keyset = self.roster.keyset.clone();
        keyset.admins.retain(|admin| admin.key != self.admin.key);
        let is_left_out = |record: &&Record| except.contains(&record.subject()) && self.is_theirs(record);
        let mut rest = operator.trust().records();
        rest.insert_all(self.known.iter().filter(|record| !is_left_out(record)).cloned());

        // Before the keyset, so that nothing is gone for a moment. A thief may have left no higher version: then it
        // counts once he has gone.
        let now = |record: &Record| record.version().next(number).unwrap_or(record.version());
        let again: Vec<&Record> = rest.winners().filter(|record| self.is_theirs(record)).collect();
        for batch in batches(again.iter().filter_map(|record| operator.sign_again(record, now(record)))) {
            operator.submit_to_most(&self.roster, batch).await?;
        }
        let signed_again = again.len();
        // What others have signed meanwhile stays: a storage may have got another credential.
        let others = operator.known_to_most(&self.roster, Vec::new()).await?;
        rest.insert_all(others.into_iter().filter(|record| *record.author() != self.admin.key));
        // Clients believe no version that is lower than one that they have seen, and he may sign until the last
        // moment: with the new keyset comes what is newer than all of that.
        let is_followed = |record: &&Record| match record.subject() {
            Subject::Domain(_) | Subject::Storage(_) | Subject::Policies => true,
            Subject::AdminSecrets(_) => false,
            subject => except.contains(&subject),
        };
        let renewed = rest.winners().filter(is_followed);
        let renewed = renewed.filter_map(|record| operator.sign_again(record, Version::first(number + 1)));
        let secrets = operator.gathered(&rest, &keyset, root).into_iter();
        // Clients that have followed his policies take no word that there are none but this.
        let is_gone = except.contains(&Subject::Policies) && rest.winner(&Subject::Policies).is_none();
        let secrets = secrets.chain(is_gone.then(|| Payload::Policies(PolicyIndex::default())));
        let secrets = secrets.map(|secrets| operator.sign(Version::first(number + 1), secrets));
        let mut renewed = batches(secrets.chain(renewed)).into_iter();
        let with_keyset = renewed.next().unwrap_or_default();
        let record = operator.sign_keyset(&self.roster, keyset, with_keyset, root).await?;
        for batch in renewed {
            operator.submit_to_most(&self.roster, batch).await?;
        }
        Ok(ChangedAdmins { keyset: record.version().keyset, admin: self.admin.clone(), signed_again })
    }
}

impl Operator {
    /// This operator's own key.
    pub fn key(&self) -> PublicKey {
        self.signer.public()
    }

    /// Lets another key sign records, and open the domains' secrets. The same again is no failure.
    pub async fn add_admin(&self, admin: Admin, root: &Signer) -> Result<ChangedAdmins, Failure> {
        let roster = self.roster().await?;
        self.check_root(root)?;
        let mut keyset = roster.keyset.clone();
        let (record, admin) = match keyset.admins.iter().find(|known| known.key == admin.key) {
            Some(known) => (roster.record.clone(), known.clone()),
            None => {
                check_newcomer(&keyset, &admin)?;
                keyset.admins.push(admin.clone());
                (self.sign_keyset(&roster, keyset, Vec::new(), root).await?, admin)
            }
        };
        self.wrap_for_admins(root).await?;
        Ok(ChangedAdmins { keyset: record.version().keyset, admin, signed_again: 0 })
    }

    /// Looks at what it means that an admin leaves.
    pub async fn leaving(&self, admin: &Admin) -> Result<Leaving<'_>, Failure> {
        let roster = self.roster().await?;
        if admin.key == self.key() {
            return Err(Failure::invalid(
                "an admin cannot remove their own key: ask another admin to remove it and re-sign its records",
            ));
        }
        if roster.keyset.admins.iter().all(|admin| admin.key != self.key()) {
            return Err(Failure::denied("the key in this home directory is no longer an admin of this cluster"));
        }
        let mut known = self.trust().records();
        known.insert_all(self.known_to_most(&roster, Vec::new()).await?.into_iter().chain([roster.record.clone()]));
        Ok(Leaving { operator: self, roster, admin: admin.clone(), known })
    }

    /// All that any of most orchestrators keeps about these subjects, or about all that are listed: one that was
    /// away may lack the newest.
    pub(super) async fn known_to_most(&self, roster: &Roster, subjects: Vec<Subject>) -> Result<Vec<Record>, Failure> {
        let call = wire::GetRecords { all: true, ..wire::GetRecords::about(subjects) };
        let known = self.ask_most(roster, |node| self.list_records(Some(node), call.clone())).await?;
        Ok(known.into_iter().flatten().collect())
    }

    /// Has most orchestrators keep records.
    pub(super) async fn submit_to_most(&self, roster: &Roster, records: Vec<SignedRecord>) -> Result<(), Failure> {
        let submit = |node| self.ask_much(node, wire::Submit { records: records.clone() });
        self.ask_most(roster, submit).await.map(drop)
    }

    /// Asks all orchestrators. Fails unless most of them answer.
    async fn ask_most<'a, T, F>(
        &self,
        roster: &'a Roster,
        ask: impl Fn(&'a Orchestrator) -> F,
    ) -> Result<Vec<T>, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let give_up = self.env.clock.monotonic() + TIMEOUT;
        loop {
            let answers = join_all(roster.nodes.iter().map(|(node, _)| ask(node))).await;
            let (count, mut failed) = (answers.len(), None);
            let answers =
                answers.into_iter().filter_map(|answer| answer.map_err(|failure| failed = Some(failure)).ok());
            let answered: Vec<T> = answers.collect();
            match failed {
                Some(_) if 2 * answered.len() > count => return Ok(answered),
                None => return Ok(answered),
                // One may just be starting.
                Some(failure) if self.env.clock.monotonic() >= give_up => return Err(failure),
                Some(_) => self.env.clock.sleep(PAUSE).await,
            }
        }
    }
}

/// Fails unless a keyset has room for one more admin of this name and key.
pub(super) fn check_newcomer(keyset: &Keyset, admin: &Admin) -> Result<(), Failure> {
    if keyset.admins.iter().any(|known| known.name == admin.name) {
        return Err(Failure::invalid(format!(
            "an admin named {:?} already exists with a different key: choose another name, or first remove that \
             admin with `nuthatch admin remove`",
            admin.name
        )));
    }
    if keyset.orchestrators.iter().any(|node| node.key == admin.key) {
        return Err(Failure::invalid("this key belongs to an orchestrator: an admin needs a separate key"));
    }
    if keyset.admins.len() >= ADMINS_MAX {
        return Err(Failure::invalid(format!("a cluster can have at most {ADMINS_MAX} admins")));
    }
    Ok(())
}
