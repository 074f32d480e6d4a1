//! Tables for the conditions that stand between a command and the loss of data. Each case fails if one condition is
//! dropped.

mod copies;
mod dispositions;
mod links;
mod orders;
mod pairs;
mod pruning;
mod purging;
mod retention;
mod voters;

use protocol::{
    failure::Code,
    ids::{LeaseId, SeriesId, SnapshotId},
    record::{Payload, Person, Role, SignedRecord},
    replicated::{
        Applied, Command, CopyRound, CopyStep, Disposition, DispositionAction, DispositionStatement, Expiry, Forgotten,
        ForgottenBy, Outcome, PruneAction, PruneOptions, PruneStatement, PruneStep, SnapshotRecord,
    },
    time::UnixMillis,
};

use super::code;
use crate::{Ledger, RecordSet, ledger::snapshots::lease::SnapshotChain, testing::*};

const DAY: u64 = 86_400_000;
const ADMIN: u8 = ADMINS[0];
const OWNER: u8 = 50;

/// One snapshot in each state, in the letters of `Site::states`, and a later one that is listed.
const ALL_STATES: &str = "-PEANORX-";

/// A snapshot to commit.
#[derive(Clone, Copy)]
struct Backup {
    client: u8,
    storage: u8,
    series: SeriesId,
    is_complete: bool,
    /// The original time of an import.
    original: Option<UnixMillis>,
}

const BACKUP: Backup = Backup { client: 0, storage: 1, series: SeriesId([1; 16]), is_complete: true, original: None };

/// A cluster with two clients under `keep_last=1`. Its methods concern the first client and storage, and each command
/// takes a millisecond.
#[derive(Clone)]
struct Site {
    ledger: Ledger,
    records: RecordSet,
}

/// A record that makes `OWNER` the owner of the first client.
fn owner() -> Person {
    let role = Some(Role::Owner(client(0)));
    Person {
        key: key(OWNER),
        name: "ada".into(),
        role,
        expires: UnixMillis(u64::MAX),
        page: None,
        more: Default::default(),
    }
}

fn person_record(author: u8, person: Person) -> SignedRecord {
    record(author, 1, Payload::Person(person)).signed().clone()
}

impl Site {
    fn new() -> Self {
        Self {
            ledger: super::keys::ledger(),
            records: super::imports::records(&["keep_last=1", "retention_holds=false"]),
        }
    }

    /// A site with one backup for each letter.
    fn with_states(letters: &str) -> Self {
        let mut site = Self::new();
        for _ in letters.chars() {
            site.commit(BACKUP);
        }
        site.set_states(letters);
        site
    }

    fn now(&self) -> UnixMillis {
        self.ledger.cluster_time()
    }

    fn in_days(&self, days: u64) -> UnixMillis {
        UnixMillis(self.now().0 + days * DAY)
    }

    fn wait(&mut self, days: u64) {
        let until = self.in_days(days);
        super::retention::run_until(&mut self.ledger, until.0);
    }

    fn apply(&mut self, command: Command) -> Outcome {
        let at = self.now().0 + 1;
        apply(&mut self.ledger, at, command)
    }

    fn claim(&mut self, command: Command) -> LeaseId {
        let Ok(Applied::Claimed(claim)) = self.apply(command) else { panic!("no claim") };
        claim
    }

    fn commit(&mut self, backup: Backup) -> SnapshotRecord {
        let Command::GrantLease { client, repository, attempt, after, .. } =
            fresh_grant(&self.ledger, backup.client, backup.storage)
        else {
            unreachable!()
        };
        let request = Command::GrantLease { client, repository, series: backup.series, attempt, after };
        let Ok(Applied::Granted(lease)) = self.apply(request) else { panic!("no lease") };

        let commit = commit_of(&lease, backup.is_complete);
        let command = match backup.original {
            Some(original) => Command::CommitImport { client, commit, original },
            None => Command::Commit { client, commit },
        };
        self.apply(command).unwrap();
        self.ledger.history_in(&client, &repository).next().unwrap().clone()
    }

    /// Commits an import that can replace the snapshot with this sequence number.
    fn rewrite(&mut self, sequence: u64) -> SnapshotRecord {
        let original = Some(self.snapshot(sequence).taken_at());
        self.commit(Backup { original, ..BACKUP })
    }

    fn snapshot(&self, sequence: u64) -> SnapshotRecord {
        self.ledger.chain(&client(0), &repository(1)).unwrap().snapshots[&sequence].clone()
    }

    fn chain(&mut self) -> &mut SnapshotChain {
        self.ledger.enrolled_client_mut(&client(0)).unwrap().chains.get_mut(&repository(1)).unwrap()
    }

    /// A letter for each snapshot: listed (-), Pinned, Expired, purged (X), or forgotten by an Admin, an admin Now, the
    /// Owner or a Rebuild.
    fn states(&self) -> String {
        let letter = |snapshot| match self.ledger.disposition_of(snapshot) {
            None => '-',
            Some(Disposition::Pinned) => 'P',
            Some(Disposition::Forgotten(Forgotten { purged: Some(_), .. })) => 'X',
            Some(Disposition::Forgotten(Forgotten { by, .. })) => match by {
                ForgottenBy::Policy(_) => 'E',
                ForgottenBy::Admin => 'A',
                ForgottenBy::AdminNow => 'N',
                ForgottenBy::Owner => 'O',
                ForgottenBy::Rebuild => 'R',
            },
        };
        self.ledger.history(&client(0)).into_iter().map(letter).collect()
    }

    /// Overwrites the dispositions without a command.
    fn set_states(&mut self, letters: &str) {
        let at = self.now();
        let purge = LeaseId { incarnation: self.ledger.incarnation(), index: 1 };
        let forgotten = |by, purged| Disposition::Forgotten(Forgotten { at, by, purged });
        let dispositions = &mut self.chain().dispositions;
        dispositions.clear();
        for (sequence, letter) in (1..).zip(letters.chars()) {
            let disposition = match letter {
                'P' => Disposition::Pinned,
                'E' => forgotten(ForgottenBy::Policy(0), None),
                'A' => forgotten(ForgottenBy::Admin, None),
                'N' => forgotten(ForgottenBy::AdminNow, None),
                'O' => forgotten(ForgottenBy::Owner, None),
                'R' => forgotten(ForgottenBy::Rebuild, None),
                'X' => forgotten(ForgottenBy::Policy(0), Some(purge)),
                _ => continue,
            };
            dispositions.insert(sequence, disposition);
        }
    }

    fn statement(&self, action: DispositionAction, sequences: &[u64]) -> DispositionStatement {
        DispositionStatement {
            cluster: cluster(),
            incarnation: self.ledger.incarnation(),
            client: client(0),
            number: self.ledger.statement_count(&client(0)) + 1,
            action,
            snapshots: sequences.iter().map(|sequence| self.snapshot(*sequence).id).collect(),
            successors: None,
            gives_up_all_at: None,
            undoes_purges: false,
            gives_up_job: None,
            more: Default::default(),
        }
    }

    /// A statement that links these originals to their replacements.
    fn link_statement(&self, pairs: &[(u64, u64)]) -> DispositionStatement {
        let id = |sequence: u64| self.snapshot(sequence).id;
        let pairs: Vec<(SnapshotId, SnapshotId)> = pairs.iter().map(|pair| (id(pair.0), id(pair.1))).collect();
        let mut statement = self.statement(DispositionAction::Forget, &[]);
        statement.set_replacements(&pairs);
        statement
    }

    fn sign(&mut self, author: u8, statement: &DispositionStatement) -> Outcome {
        let person = (author == OWNER).then(|| person_record(ADMIN, owner()));
        self.apply(Command::MarkSnapshots { statement: statement.sign(&signer(author)), person })
    }

    fn mark(&mut self, action: DispositionAction, sequences: &[u64]) -> Outcome {
        self.sign(ADMIN, &self.statement(action, sequences))
    }

    fn link(&mut self, pairs: &[(u64, u64)]) -> Outcome {
        self.sign(ADMIN, &self.link_statement(pairs))
    }

    fn expire(&mut self, expire: &[u64], restore: &[u64]) -> Outcome {
        let expire = expire.to_vec();
        let restore = restore.to_vec();
        let expiry = Expiry { client: client(0), repository: repository(1), policy: 0, expire, restore };
        self.apply(Command::ExpireSnapshots { expiry })
    }

    fn purgeable_in_days(&self, days: u64) -> Vec<u64> {
        self.ledger.purgeable_snapshots(&client(0), &repository(1), self.in_days(days)).into_iter().collect()
    }

    fn prune_statement(&self, action: PruneAction) -> PruneStatement {
        let number = self.ledger.prune_schedule(&repository(1)).0 + 1;
        let incarnation = self.ledger.incarnation();
        let repository = repository(1);
        PruneStatement { cluster: cluster(), incarnation, repository, number, action, more: Default::default() }
    }

    fn order_prune(&mut self, statement: &PruneStatement) -> Outcome {
        self.apply(Command::OrderPrune { statement: statement.sign(&signer(ADMIN)) })
    }

    fn order(&mut self, action: PruneAction) {
        self.order_prune(&self.prune_statement(action)).unwrap();
    }

    fn begin_prune(&mut self) -> LeaseId {
        self.order(PruneAction::Run(PruneOptions::default()));
        self.claim(Command::BeginPrune { repository: repository(1), domain: DOMAIN })
    }

    fn prune(&mut self, run: LeaseId, step: PruneStep) -> Outcome {
        self.apply(Command::Prune { repository: repository(1), domain: DOMAIN, run, step })
    }

    fn copy_step(&mut self, slot: u8, step: CopyStep) {
        let claim = self.claim(Command::ClaimLocation { repository: repository(1), slot });
        self.apply(Command::Copy { repository: repository(1), slot, claim, step }).unwrap();
    }

    /// Completes a round that covers all snapshots so far.
    fn round(&mut self, slot: u8) {
        let began = UnixMillis(self.now().0 + 1);
        self.copy_step(slot, CopyStep::Round(CopyRound { began, stored: 1, ..CopyRound::default() }));
    }

    /// Records that attestation has found missing chunks in these snapshots.
    fn attest_damage(&mut self, sequences: &[u64], never_stored: bool) {
        use protocol::replicated::{Attest, IncompleteSnapshot};

        let incomplete =
            |sequence: &u64| IncompleteSnapshot { snapshot: self.snapshot(*sequence).id, chunks: 1, never_stored };
        let lacking = sequences.iter().map(incomplete).collect();
        let attest = Attest { through: self.chain().snapshots.len() as u64, epoch: 0, again: false, lacking };
        self.apply(Command::RecordAttest { client: client(0), repository: repository(1), attest }).unwrap();
    }

    fn rebuild(&mut self) {
        let items: Vec<_> = self.ledger.export_items().collect();
        self.ledger = admitted();
        raise(&mut self.ledger);
        super::rebuild::begin(&mut self.ledger, &items);
    }
}

/// A storage with copies of these names, in the slots from 1.
fn storage_with_copies(names: &[&str]) -> protocol::record::Storage {
    let mut storage = storage_named("main");
    for name in names {
        let mut copy = storage.primary();
        copy.slot = storage.next_slot();
        copy.storage = storage_named(name);
        storage.set_location(copy).unwrap();
    }
    storage
}
