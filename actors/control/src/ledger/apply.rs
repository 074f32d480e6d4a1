//! Applies log entries: checks each command, and passes it to the module that implements it.

use protocol::{
    failure::Failure,
    limits,
    replicated::{Applied, Command, Entry, Outcome},
};

use super::{Ledger, LogPosition, snapshots::lease::LeaseRequest};

impl Ledger {
    /// Applies the log entry at `index` and returns one outcome per command, in order. A refused command changes only
    /// bookkeeping: its token's newest terms and refusals, an import's progress, and which suspects are missing
    /// objects.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Vec<Outcome> {
        if self.applied_index.is_some_and(|applied| index <= applied) {
            let failure = Failure::internal(format!("log entry {index} was already applied: this is a bug"));
            return vec![Err(failure); entry.commands.len()];
        }

        self.applied_index = Some(index);
        self.advance_time(entry.at);
        self.update_changed_index(index, entry);

        let mut outcomes = Vec::with_capacity(entry.commands.len());
        for (position, command) in entry.commands.iter().enumerate() {
            outcomes.push(self.check_and_execute(LogPosition { index, position }, command));
        }
        outcomes
    }

    /// Executes a command, unless its position, the cluster version, a running rebuild or replaced client keys forbid
    /// it.
    fn check_and_execute(&mut self, log_position: LogPosition, command: &Command) -> Outcome {
        if log_position.position >= limits::COMMANDS_PER_ENTRY_MAX {
            return Err(Failure::invalid(format!(
                "a log entry holds at most {} commands: propose the rest in another entry",
                limits::COMMANDS_PER_ENTRY_MAX
            )));
        }

        self.check_cluster_version(command)?;
        let is_part_of_rebuild =
            matches!(command, Command::AdmitKeyset { .. } | Command::BeginRebuild { .. } | Command::ImportItems { .. });
        if self.is_importing() && !is_part_of_rebuild {
            return Err(Failure::retry("the ledger is being rebuilt from its backup: try again when that is done"));
        }

        match command {
            Command::UseKeyCertificate { certificate_number, command } => {
                let command = self.unwrap_command(*certificate_number, command)?;
                self.execute(log_position, &command)
            }
            _ => {
                self.check_has_first_keys(command)?;
                self.execute(log_position, command)
            }
        }
    }

    fn execute(&mut self, log_position: LogPosition, command: &Command) -> Outcome {
        match command {
            Command::UseKeyCertificate { .. } => {
                Err(Failure::invalid("a command cannot be wrapped in more than one key certificate"))
            }
            Command::AdmitKeyset { keyset } => self.admit_keyset(keyset).map(Applied::Admitted),
            Command::RedeemToken { terms, redemption } => self.redeem_token(terms, redemption).map(Applied::Redeemed),
            Command::GrantLease { client, repository, series, attempt, after } => self
                .grant_lease(log_position, LeaseRequest { client, repository, series, attempt, after })
                .map(Applied::Granted),
            Command::Commit { client, commit } => self.commit_snapshot(client, commit, None).map(Applied::Committed),
            Command::CommitImport { client, commit, original } => {
                self.commit_snapshot(client, commit, Some(*original)).map(Applied::Committed)
            }
            Command::CloseLease { client, lease } => {
                self.close_lease(log_position, client, lease).map(|()| Applied::Closed)
            }
            Command::AcknowledgeToken { client, token } => {
                self.acknowledge_welcome(client, token).map(|()| Applied::Acknowledged)
            }
            Command::ClaimPublisher { node, repository, domain } => {
                self.claim_publisher(log_position, node, repository, domain).map(Applied::Claimed)
            }
            Command::PublishSegments { publication } => {
                self.publish_segments(log_position, publication).map(|()| Applied::Published)
            }
            Command::MarkSuspect { repository, domain, objects } => {
                self.mark_suspect(repository, domain, objects).map(Applied::SuspectMarked)
            }
            Command::BeginRebuild { charter } => self.begin_rebuild(charter).map(Applied::Imported),
            Command::ImportItems { from, items } => self.import_items(*from, items).map(Applied::Imported),
            Command::AppendAudit { record } => self.append_audit(record).map(|()| Applied::AuditAppended),
            Command::RaiseVersion { level, statements } => {
                self.raise_cluster_version(*level, statements).map(Applied::VersionRaised)
            }
            Command::ClearSuspect { repository, domain, objects } => {
                self.clear_suspect(repository, domain, objects);
                Ok(Applied::SuspectCleared)
            }
            Command::NoteBackup { backup } => {
                self.record_ledger_backup(backup);
                Ok(Applied::BackupNoted)
            }
            Command::SetTime { check } => self.set_time_back(check).map(Applied::TimeSet),
            Command::RecordPresence { client, presence } => {
                self.record_presence(client, presence).map(Applied::PresenceRecorded)
            }
            Command::SeparateClone { client, separation } => {
                self.separate_clone(log_position, client, separation).map(Applied::Separated)
            }
            Command::StoreKeeperKey { client, keeper } => {
                self.store_keeper_key(client, keeper).map(|()| Applied::KeeperKeyStored)
            }
            Command::RecordAttest { client, repository, attest } => {
                self.record_attestation(client, repository, attest).map(|()| Applied::Attested)
            }
            Command::DepositKeyRing { deposition } => self.deposit_key_ring(deposition).map(|()| Applied::Deposited),
            Command::ReplaceKeys { succession } => self.replace_keys(succession, None).map(Applied::KeysReplaced),
            Command::ReplaceKeysByToken { terms, succession } => {
                self.replace_keys(succession, Some(terms)).map(Applied::KeysReplaced)
            }
            Command::AdmitReader { admission, terms } => {
                self.admit_reader(admission, terms.as_ref()).map(|()| Applied::Noted)
            }
            Command::RotateSecrets { secrets } => self.rotate_domain_secrets(secrets).map(Applied::Rotated),
            Command::UpdateShare { offer } => self.update_share(offer).map(|()| Applied::ShareUpdated),
            Command::AmendPolicies { after, index } => self.amend_policies(*after, index).map(|()| Applied::Noted),
            Command::RecordRuns { client, report } => self.record_report(client, report).map(|()| Applied::Noted),
            Command::AddOrder { order, person } => self.add_order(order, person.as_ref()).map(|()| Applied::Noted),
            Command::UpdateAlerts { changes } => {
                for change in changes.iter() {
                    self.update_alert(log_position.index, change);
                }
                Ok(Applied::Noted)
            }
            Command::MarkSnapshots { statement, person } => {
                self.change_disposition(statement, person.as_ref()).map(|()| Applied::Noted)
            }
            Command::ExpireSnapshots { expiry } => self.apply_expiry(expiry).map(|()| Applied::Noted),
            Command::RecordExtent { client, repository, sequence, extent } => {
                self.record_extent(client, repository, *sequence, extent, None, None).map(|()| Applied::Noted)
            }
            Command::RecordComparison { client, repository, sequence, extent, comparison } => self
                .record_extent(client, repository, *sequence, extent, Some(comparison), None)
                .map(|()| Applied::Noted),
            Command::RecordFindings { client, repository, sequence, extent, comparison, findings } => self
                .record_extent(client, repository, *sequence, extent, Some(comparison), Some(findings))
                .map(|()| Applied::Noted),
            Command::RequestCopy { repository, slot, request } => {
                self.request_copy(repository, *slot, *request).map(Applied::CopyRequested)
            }
            Command::ClaimLocation { repository, slot } => {
                self.claim_location(log_position, repository, *slot).map(Applied::Claimed)
            }
            Command::Copy { repository, slot, claim, step } => {
                self.apply_copy_step((repository, *slot), claim, step, log_position).map(|()| Applied::Noted)
            }
            Command::OrderPrune { statement } => self.order_prune(log_position, statement).map(|()| Applied::Noted),
            Command::BeginPrune { repository, domain } => {
                self.begin_prune(log_position, repository, domain).map(Applied::Claimed)
            }
            Command::Prune { repository, domain, run, step } => {
                self.apply_prune_step(log_position, (repository, domain), run, step).map(|()| Applied::Noted)
            }
            Command::RecordUsage { repository, domain, measurement } => {
                self.record_usage(repository, domain, measurement).map(|()| Applied::Noted)
            }
            Command::Reindexed { repository, domain, claim, request, segments } => {
                self.finish_reindex((repository, domain), claim, *request, segments).map(|()| Applied::Noted)
            }
        }
    }
}
