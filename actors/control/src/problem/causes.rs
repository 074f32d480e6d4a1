//! Descriptions and advice for the cause codes that clients report.

use protocol::replicated::Cause;

use crate::{
    advice::{Cure, sentences::with_details},
    damage::Rescue,
};

/// Writes the advice for the machine with this `client_word`. It has at most one command before its fold.
type AdviceWriter = fn(&str) -> String;

fn repair_advice(client: &str) -> String {
    with_details(
        &format!("Run {} to upload the data again.", Cure::BackUp(client)),
        &format!("{} Then run {} to check it.", Rescue::AnyCopy, Cure::Check(client)),
    )
}

fn diagnose_advice(client: &str) -> String {
    with_details(
        &format!("For the reason, run {}.", Cure::Diagnose(client)),
        &format!("{} on the machine shows it too.", Cure::ScheduleStatus),
    )
}

/// The description and advice for a cause.
pub fn describe_cause(cause: Cause) -> (&'static str, AdviceWriter) {
    match cause {
        Cause::UNREACHABLE => ("the storage or a quorum of the orchestrators did not respond", |_| {
            format!("Check the machine's network connection, and run {}.", Cure::ClusterStatus)
        }),
        Cause::REFUSED => ("a request was refused", |client| {
            with_details(
                &format!("{} shows the reason.", Cure::Diagnose(client)),
                &format!(
                    "The client may have reached its quota, or the storage may refuse uploads, which {} shows.",
                    Cure::ClusterStatus
                ),
            )
        }),
        Cause::DAMAGED => ("stored data is damaged or missing", repair_advice),
        Cause::ORIGINAL_DIFFERS => ("an unmodified file on the machine differs from its intact backup", |client| {
            with_details(
                &format!("The machine's disk may be failing. {} names the file.", Cure::Diagnose(client)),
                &format!(
                    "The backup may be the only good version. On the machine, run {restore} with its path, compare the \
                     two versions, and keep the good one. Then run {check}.",
                    restore = Cure::Restore("latest:PATH"),
                    check = Cure::Check(client)
                ),
            )
        }),
        Cause::GUEST_NOT_BOOTED => ("a guest did not boot from its backup", |client| {
            with_details(
                &format!("{} names the guest.", Cure::Diagnose(client)),
                &format!(
                    "On the machine, `nuthatch boot NAME` lets you watch its console. After the next good backup, run {}.",
                    Cure::Check(client)
                ),
            )
        }),
        Cause::SOURCE_MISSING => ("a source path in the policy does not exist", |client| {
            with_details(
                "Mount the path, or change `sources`.",
                &format!("{} lists the sources.", Cure::ExplainPolicy(client)),
            )
        }),
        Cause::FILE_ERRORS => ("files could not be read", diagnose_advice),
        Cause::BEFORE_HOOK => ("a `before` hook failed", diagnose_advice),
        Cause::AFTER_HOOK => ("an `after` hook failed", diagnose_advice),
        Cause::INTERRUPTED => ("it was interrupted", |_| "Repeat the order.".into()),
        Cause::OUTDATED => ("nuthatch is older than the policy allows", |_| "Upgrade nuthatch on the machine.".into()),
        Cause::NO_SNAPSHOT => {
            ("there is no snapshot yet", |client| format!("Run {} to create one.", Cure::BackUp(client)))
        }
        Cause::PAUSED => ("the client is paused", |client| format!("To resume, run {}.", Cure::Resume(client))),
        Cause::OUTSIDE_WINDOW => ("the time is outside the policy's backup windows", |_| {
            "Keep the machine on during a window, or change `windows`.".into()
        }),
        Cause::BATTERY => {
            ("the machine is on battery power", |_| "Plug the machine in, or change `on_battery`.".into())
        }
        Cause::METERED => {
            ("the network is metered", |_| "Connect the machine to another network, or change `on_metered`.".into())
        }
        Cause::BUSY => ("another backup of the machine has not finished", |client| {
            format!("{} shows its state.", Cure::ShowClient(client))
        }),
        Cause::CHECKING => ("a check is running", |client| {
            with_details(
                "Wait for it to finish.",
                &format!(
                    "Or stop it with {pause} and then {resume}. A lower `verify_read` makes checks faster.",
                    pause = Cure::Pause(client),
                    resume = Cure::Resume(client)
                ),
            )
        }),
        Cause::STALLED => {
            ("it made no progress for hours", |_| "Check the machine for a hung mount, and exclude it.".into())
        }
        Cause::NOT_ALLOWED => ("the machine does not allow upgrades by policy", |_| {
            with_details(
                "Upgrade nuthatch there by hand.",
                "Or ask its owner to set `upgrade = true` under [client] in its configuration.",
            )
        }),
        Cause::NOT_FETCHED => ("the release could not be downloaded, or has no build for this machine", |client| {
            with_details("Check the URL in `upgrade_from`.", &format!("{} shows the error.", Cure::Diagnose(client)))
        }),
        Cause::NOT_SIGNED => ("the release is not signed with the cluster's release key", |_| {
            with_details("Sign it with `nuthatch release sign`.", "`nuthatch release status` shows that key.")
        }),
        Cause::ROLLED_BACK => ("the new version did not work and was rolled back", diagnose_advice),
        Cause::NOT_INSTALLED => ("the new version could not be installed", diagnose_advice),
        Cause::NO_RESTORE_DIRECTORY => ("the machine does not allow ordered restores", |_| {
            with_details(
                "On the machine, set `restore_dir` under [client] in the configuration file, and restart the agent.",
                "An example is \"/var/lib/nuthatch-restores\". Then repeat the order.",
            )
        }),
        Cause::NOT_SELF_TESTED => ("ordered restores are off until the self-test has passed on the machine", |_| {
            "On the machine, run `nuthatch self-test` as an administrator. Then repeat the order.".into()
        }),
        Cause::AFTER_ALARM => ("the newest files are from after an alarm", |_| {
            "Repeat the order with `--at last-good`, or with the value `now` for the newest files.".into()
        }),
        Cause::SNAPSHOT_NOT_FOUND => ("the client has no such snapshot, or several match", |client| {
            format!("{} lists its snapshots.", Cure::ListSnapshots(client))
        }),
        Cause::PATH_NOT_FOUND => ("the snapshot does not contain the path", |client| {
            format!("Check the spelling, or name an earlier snapshot. {} lists them.", Cure::ListSnapshots(client))
        }),
        Cause::NOT_RESTORED => ("files could not be restored", |_| {
            with_details(
                "Check that `restore_dir` on the machine has free space.",
                "Only the agent's user may be able to write to it. The agent's log has the errors.",
            )
        }),
        Cause::STORAGE_FULL => {
            ("the storage is full", |_| "Enlarge the storage, or run `nuthatch storage free` on the server.".into())
        }
        Cause::WAITS_FOR_PATH => {
            ("the path in `wait_for` is missing or empty", |_| "Connect the disk to the machine, and mount it.".into())
        }
        Cause::NO_SUCH_JOB => ("the machine has no such job, or only cron can start it", |client| {
            format!("{} lists its jobs.", Cure::ShowClient(client))
        }),
        Cause::FS_SNAPSHOT => ("a file system snapshot could not be taken or became invalid", diagnose_advice),
        _ => ("an error occurred on the machine", diagnose_advice),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_of_one_client_does_not_advise_deleting() {
        let (_, advise) = describe_cause(Cause::REFUSED);
        let advice = advise("laptop");
        assert!(advice.contains("quota") && !advice.contains("--now") && !advice.contains("empty-trash"), "{advice}");
    }
}
