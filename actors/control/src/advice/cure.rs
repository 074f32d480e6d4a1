//! The commands that cure health issues and common errors, or that show their cause.
//!
//! Invariant: a cure has all the arguments that its command needs. Only a value that the program cannot know, such as
//! the path of a credential, stays a placeholder in capitals.

use std::fmt;

use protocol::record::{Storage, StorageFlag};

use super::{size_argument, word};

/// The region that needs no option.
const DEFAULT_REGION: &str = "us-east-1";

/// An advised command with its unquoted values. It displays in backticks, quoted for a POSIX shell.
///
/// A machine is named by its [`client_word`](super::client_word).
#[derive(Debug, Clone, Copy)]
pub enum Cure<'a> {
    /// Shows the health of the cluster.
    Status,
    /// Does the same under its full name.
    ClusterStatus,
    /// Lists the machines with their health.
    ListClients,
    /// Shows the state of a machine.
    ShowClient(&'a str),
    /// Revokes a machine that is gone.
    RevokeClient(&'a str),
    /// Locks out a machine that is stolen or infected.
    LockOut(&'a str),
    /// Has a machine back up now.
    BackUp(&'a str),
    /// Has a machine check its backups.
    Check(&'a str),
    /// Fetches the details of a machine's last runs.
    Diagnose(&'a str),
    /// Stops a machine's current run, and pauses its schedule.
    Pause(&'a str),
    /// Ends a machine's pause.
    Resume(&'a str),
    /// Gives a machine a setting.
    SetForClient(&'a str, &'a str),
    /// Gives one job of a machine a setting.
    SetForJob(&'a str, &'a str, &'a str),
    /// Gives a policy, such as `tag:web`, a setting.
    SetPolicy(&'a str, &'a str),
    /// Shows a machine's effective policy.
    ExplainPolicy(&'a str),
    /// Shows why a machine excludes a file.
    TestPolicy(&'a str),
    /// Lists the revisions of the policies.
    PolicyHistory,
    /// Writes the policies to a directory.
    ExportPolicies,
    /// Reads them back.
    ApplyPolicies,
    /// Lists a machine's snapshots for an admin.
    ListSnapshots(&'a str),
    /// Ends a machine's holds in the series of a snapshot.
    ReleaseHolds(&'a str, &'a str),
    /// Previews the release of all holds of a client.
    ReleaseAllHolds(&'a str),
    /// Forgets a snapshot of a machine.
    Forget(&'a str),
    /// Does so without the grace period.
    ForgetNow(&'a str),
    /// Continues the erasure of a machine's original, which is given as `ORIGINAL=REPLACEMENT`.
    Erase(&'a str, &'a str),
    /// Brings back a forgotten snapshot of a machine.
    Undelete(&'a str),
    /// Ends the silence of a machine's alerts.
    Unsilence(&'a str),
    /// Sends a test alert to a target.
    TestAlert(&'a str),
    /// Lists the tokens.
    ListTokens,
    /// Revokes a token.
    RevokeToken,
    /// Creates a recovery token.
    RecoveryToken,
    /// Restores a snapshot into a new directory.
    Restore(&'a str),
    /// Restores the last good state of all jobs into a new directory.
    RestoreLastGood,
    /// Restores the last good state on a replacement.
    RecoverLastGood,
    /// Shows the problems of the newest snapshot.
    ShowLatest,
    /// Lists what a backup would leave out.
    DryRun,
    /// Checks that the data of this machine's snapshots is present.
    Verify,
    /// Also reads that data.
    VerifyData,
    /// Shows the state of this machine's agent.
    ScheduleStatus,
    /// Enrolls this machine.
    Enroll,
    /// Prints the recovery kit.
    ExportKit,
    /// Confirms that the kit is saved.
    CheckKit,
    /// Replaces the keys and the kit.
    ReplaceKit,
    /// Takes over a lost machine's client.
    Recover,
    /// Does so, and replaces its kit.
    RecoverWithNewKit,
    /// Does so with a recovery token.
    RecoverByToken,
    /// Ends an unfinished recovery.
    AbandonRecovery,
    /// Accepts the current escrow key.
    Consent,
    /// Makes a clone a client of its own.
    Separate,
    /// Adds a storage.
    AddStorage,
    /// Renews a storage's credential and tests it again. Its record may be unknown.
    AdoptStorage(&'a str, Option<&'a Storage>),
    /// Accepts that a storage archives its packs.
    AllowArchive,
    /// Lets its copies fill an empty primary.
    Refill(&'a Storage),
    /// Gives up the lost data of a storage.
    StartOver(&'a Storage),
    /// Shows what a storage can give up today.
    FreeStorage(&'a str),
    /// Measures what a storage holds.
    MeasureUsage(&'a str),
    /// States the capacity of a storage, in bytes.
    SetCapacity(&'a str, u64),
    /// Prunes a storage.
    Prune(&'a str),
    /// Does so without waiting between the batches.
    PruneNow(&'a str),
    /// Turns a storage's weekly prunes on.
    EnablePrunes(&'a str),
    /// Turns them off.
    DisablePrunes(&'a str),
    /// Brings back the deleted objects of a versioned bucket.
    UndeleteObjects(&'a str),
    /// Does the same for the built-in storage.
    RestoreTrash,
    /// Lists the copies with their state.
    ListCopies,
    /// Gives a storage a copy on a disk.
    AddDisk(&'a str),
    /// Gives a storage a copy in a bucket.
    AddBucket(&'a str),
    /// Accepts a copy that was emptied.
    AdoptCopy(&'a Storage),
    /// Does the same for a copy on the remote with this address, or gives it a new login.
    AdoptRemote(&'a str, &'a str),
    /// Lets this machine serve the disk of a copy.
    AdoptDisk(&'a str),
    /// Runs a round to a copy.
    RunCopy(&'a str),
    /// Also reads and repairs its objects.
    ReadCopy(&'a str),
    /// Also checks its snapshots and deletes its pruned objects.
    SweepCopy(&'a str),
    /// Makes a copy the primary, after a preview.
    PromoteCopy(&'a str),
    /// Tests the renewal of a location's locks, and starts it again.
    RenewLocks(&'a str),
    /// Shows what a copy can give up.
    FreeCopy(&'a str),
    /// Replaces an orchestrator.
    ReplaceOrchestrator(&'a str),
    /// Confirms that an orchestrator's disk was not rolled back.
    Vouch,
    /// Finds orchestrators that have moved.
    Reconnect,
    /// Rebuilds the cluster from the ledger backup.
    Rebuild,
    /// Does so on a server that `setup` has made, and that was rolled back.
    RebuildInPlace,
    /// Sets the cluster's time back.
    SetTime,
}

impl Cure<'_> {
    fn command_line(self) -> String {
        match self {
            Self::Status => "nuthatch status".into(),
            Self::ClusterStatus => "nuthatch cluster status".into(),
            Self::ListClients => "nuthatch client list".into(),
            Self::ShowClient(client) => format!("nuthatch client show {}", word(client)),
            Self::RevokeClient(client) => format!("nuthatch client revoke {}", word(client)),
            Self::LockOut(client) => format!("nuthatch client revoke {} --compromised", word(client)),
            Self::BackUp(client) => format!("nuthatch order back-up client:{}", word(client)),
            Self::Check(client) => format!("nuthatch order verify client:{}", word(client)),
            Self::Diagnose(client) => format!("nuthatch order diagnose {}", word(client)),
            Self::Pause(client) => format!("nuthatch order pause client:{}", word(client)),
            Self::Resume(client) => format!("nuthatch order resume client:{}", word(client)),
            Self::SetForClient(client, setting) => {
                format!("nuthatch policy set client:{} {}", word(client), word(setting))
            }
            Self::SetForJob(client, job, setting) => {
                format!("nuthatch policy set client:{} --job {} {}", word(client), word(job), word(setting))
            }
            Self::SetPolicy(policy, setting) => format!("nuthatch policy set {} {}", word(policy), word(setting)),
            Self::ExplainPolicy(client) => format!("nuthatch policy explain {}", word(client)),
            Self::TestPolicy(client) => format!("nuthatch policy test {} PATH", word(client)),
            Self::PolicyHistory => "nuthatch policy history".into(),
            Self::ExportPolicies => "nuthatch policy export policies".into(),
            Self::ApplyPolicies => "nuthatch policy apply policies --yes".into(),
            Self::ListSnapshots(client) => format!("nuthatch snapshot retention {}", word(client)),
            Self::ReleaseHolds(client, snapshot) => {
                format!("nuthatch snapshot release-holds {} --snapshot {}", word(client), word(snapshot))
            }
            Self::Forget(client) => format!("nuthatch snapshot forget --client {} SNAPSHOT --yes", word(client)),
            Self::ForgetNow(client) => format!("nuthatch snapshot forget --client {} --now ID", word(client)),
            Self::Erase(client, pair) => format!("nuthatch snapshot erase --client {} {}", word(client), word(pair)),
            Self::Undelete(client) => format!("nuthatch snapshot undelete --client {} SNAPSHOT", word(client)),
            Self::Unsilence(client) => format!("nuthatch alert unsilence {}", word(client)),
            Self::TestAlert(target) => format!("nuthatch alert test {}", word(target)),
            Self::ListTokens => "nuthatch token list".into(),
            Self::RevokeToken => "nuthatch token revoke TOKEN".into(),
            Self::RecoveryToken => "nuthatch token create --recover NAME".into(),
            Self::Restore(snapshot) => format!("nuthatch restore {} restored", word(snapshot)),
            Self::RestoreLastGood => "nuthatch restore latest restored --at last-good".into(),
            Self::RecoverLastGood => "nuthatch recover --at last-good".into(),
            Self::ReleaseAllHolds(client) => format!("nuthatch snapshot release-holds {}", word(client)),
            Self::ShowLatest => "nuthatch snapshot show latest".into(),
            Self::DryRun => "nuthatch backup --dry-run".into(),
            Self::Verify => "nuthatch verify".into(),
            Self::VerifyData => "nuthatch verify --read-data".into(),
            Self::ScheduleStatus => "nuthatch schedule status".into(),
            Self::Enroll => "nuthatch enroll".into(),
            Self::ExportKit => "nuthatch key export".into(),
            Self::CheckKit => "nuthatch key check".into(),
            Self::ReplaceKit => "nuthatch key rotate --new-kit".into(),
            Self::Recover => "nuthatch recover".into(),
            Self::RecoverWithNewKit => "nuthatch recover --new-kit".into(),
            Self::RecoverByToken => "nuthatch recover --token-file FILE".into(),
            Self::AbandonRecovery => "nuthatch recover --abandon".into(),
            Self::Consent => "nuthatch escrow consent --yes".into(),
            Self::Separate => "nuthatch separate".into(),
            Self::AddStorage => format!("nuthatch storage add NAME {}", location_options(None)),
            Self::AdoptStorage(storage, location) => {
                format!("nuthatch storage add {} --adopt {}", word(storage), location_options(location))
            }
            Self::AllowArchive => {
                format!("nuthatch storage add NAME --adopt --allow-archive {}", location_options(None))
            }
            Self::Refill(storage) => {
                // A built-in storage makes a new CA on a new disk.
                let ca_file = if storage.ca_certificates.is_empty() { "" } else { " --ca-file CA_FILE" };
                format!(
                    "nuthatch storage add {} --refill {}{ca_file}",
                    word(&storage.name),
                    location_options(Some(storage))
                )
            }
            Self::StartOver(storage) => {
                format!("nuthatch storage add {} --start-over {}", word(&storage.name), location_options(Some(storage)))
            }
            Self::FreeStorage(storage) => format!("nuthatch storage free {}", word(storage)),
            Self::MeasureUsage(storage) => format!("nuthatch storage usage {}", word(storage)),
            Self::SetCapacity(storage, bytes) => {
                format!("nuthatch storage usage {} --capacity {}", word(storage), size_argument(bytes))
            }
            Self::Prune(storage) => format!("nuthatch storage prune {}", word(storage)),
            Self::PruneNow(storage) => format!("nuthatch storage prune {} --now", word(storage)),
            Self::EnablePrunes(storage) => format!("nuthatch storage prune {} --enable", word(storage)),
            Self::DisablePrunes(storage) => format!("nuthatch storage prune {} --disable", word(storage)),
            Self::UndeleteObjects(location) => {
                format!("nuthatch storage undelete {} --since 14d --credentials-file FILE --yes", word(location))
            }
            Self::RestoreTrash => "nuthatch node restore-trash --config FILE --since 14d --yes".into(),
            Self::ListCopies => "nuthatch storage copy list".into(),
            Self::AddDisk(storage) => format!("nuthatch storage copy add NAME --storage {} --dir DIR", word(storage)),
            Self::AddBucket(storage) => {
                format!("nuthatch storage copy add NAME --storage {} {}", word(storage), location_options(None))
            }
            Self::AdoptCopy(storage) => {
                format!("nuthatch storage copy add {} --adopt {}", word(&storage.name), location_options(Some(storage)))
            }
            Self::AdoptRemote(copy, address) => {
                let config = if address.starts_with("rclone:") { " --rclone-config FILE" } else { "" };
                format!("nuthatch storage copy add {} --remote {}{config} --adopt", word(copy), word(address))
            }
            Self::AdoptDisk(copy) => format!("nuthatch storage copy add {} --dir DIR --adopt", word(copy)),
            Self::RunCopy(copy) => format!("nuthatch storage copy run {}", word(copy)),
            Self::PromoteCopy(copy) => format!("nuthatch storage copy promote {}", word(copy)),
            Self::ReadCopy(copy) => format!("nuthatch storage copy run {} --read", word(copy)),
            Self::SweepCopy(copy) => format!("nuthatch storage copy run {} --prune", word(copy)),
            Self::RenewLocks(name) => format!("nuthatch storage copy set {} --renew-locks", word(name)),
            Self::FreeCopy(copy) => format!("nuthatch storage copy free {}", word(copy)),
            Self::ReplaceOrchestrator(name) => {
                format!("nuthatch orchestrator add NAME=HOST:PORT#CODE --replace {}", word(name))
            }
            Self::Vouch => "nuthatch node vouch --config FILE".into(),
            Self::Reconnect => "nuthatch cluster reconnect HOST:PORT".into(),
            Self::Rebuild => "nuthatch cluster rebuild".into(),
            Self::RebuildInPlace => "nuthatch setup --rebuild".into(),
            Self::SetTime => "nuthatch cluster set-time".into(),
        }
    }
}

impl fmt::Display for Cure<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`", self.command_line())
    }
}

/// The options with which `storage add` and `storage copy add` name a location.
fn location_options(location: Option<&Storage>) -> String {
    let Some(location) = location else { return "--endpoint URL --credentials-file FILE".into() };
    let mut options = format!("--endpoint {}", word(&location.url()));
    if location.region != DEFAULT_REGION {
        options += &format!(" --region {}", word(&location.region));
    }
    if location.virtual_host {
        options += " --virtual-host";
    }
    if location.has_flag(StorageFlag::PlainHttp) {
        options += " --allow-http";
    }
    if location.has_flag(StorageFlag::Role) {
        options += " --use-role";
    }
    options + " --credentials-file FILE"
}
