//! Descriptions and advice for the cause codes that clients report.

use std::sync::LazyLock;

use protocol::replicated::Cause;

use crate::damage::Rescue;

static DAMAGED: LazyLock<String> = LazyLock::new(|| {
    format!(
        "{} Otherwise run `nuthatch order back-up client:CLIENT` to upload the data again. Then run `nuthatch order \
         verify client:CLIENT` to check it.",
        Rescue::AnyCopy
    )
});

const DIAGNOSE: &str =
    "For details, run `nuthatch order diagnose CLIENT`, or `nuthatch schedule status` on the machine.";

/// The description and advice for a cause. `CLIENT` is a placeholder for the client's name.
pub fn words(cause: Cause) -> (&'static str, &'static str) {
    match cause {
        Cause::UNREACHABLE => (
            "the storage or a quorum of the orchestrators did not respond",
            "Check the machine's network connection, and run `nuthatch cluster status`.",
        ),
        Cause::REFUSED => (
            "a request was refused",
            "`nuthatch order diagnose CLIENT` shows the reason. The client may have reached its quota, or the storage \
             may refuse uploads, which `nuthatch cluster status` and `nuthatch storage check` test.",
        ),
        Cause::DAMAGED => ("stored data is damaged or missing", DAMAGED.as_str()),
        Cause::SOURCE_MISSING => (
            "a source path in the policy does not exist",
            "Mount the path, or change `sources`. `nuthatch policy explain CLIENT` lists the sources.",
        ),
        Cause::FILE_ERRORS => ("files could not be read", DIAGNOSE),
        Cause::BEFORE => ("a `before` hook failed", DIAGNOSE),
        Cause::AFTER => ("an `after` hook failed", DIAGNOSE),
        Cause::INTERRUPTED => ("it was interrupted", "Repeat the order."),
        Cause::OUTDATED => ("nuthatch is older than the policy allows", "Upgrade nuthatch on the machine."),
        Cause::NO_SNAPSHOT => ("there is no snapshot yet", "Run `nuthatch order back-up client:CLIENT` to create one."),
        Cause::PAUSED => ("the client is paused", "To resume, run `nuthatch order resume client:CLIENT`."),
        Cause::WINDOW => (
            "the time is outside the policy's backup windows",
            "Keep the machine on during a window, or change `windows`.",
        ),
        Cause::BATTERY => ("the machine is on battery power", "Plug the machine in, or change `on_battery`."),
        Cause::METERED => ("the network is metered", "Connect the machine to another network, or change `on_metered`."),
        Cause::BUSY => {
            ("another backup of the machine has not finished", "`nuthatch client show CLIENT` shows its state.")
        }
        Cause::CHECKING => (
            "a check is running",
            "Wait for it to finish, or stop it with `nuthatch order pause` and then `resume`. A lower `verify_read` \
             makes checks faster.",
        ),
        Cause::STALLED => ("it made no progress for hours", "Check the machine for a hung mount, and exclude it."),
        Cause::NOT_ALLOWED => (
            "the machine does not allow upgrades by policy",
            "Upgrade nuthatch there by hand, or ask its owner to set `upgrade = true` under [client] in its \
             configuration.",
        ),
        Cause::NOT_FETCHED => (
            "the release could not be downloaded, or has no build for this machine",
            "Check the URL in `upgrade_from`. For details, run `nuthatch order diagnose CLIENT`.",
        ),
        Cause::NOT_SIGNED => (
            "the release is not signed with the cluster's release key",
            "`nuthatch release status` shows that key, and `nuthatch release sign` signs a release with it.",
        ),
        Cause::TAKEN_BACK => ("the new version did not work and was rolled back", DIAGNOSE),
        Cause::NOT_INSTALLED => ("the new version could not be installed", DIAGNOSE),
        Cause::NO_RESTORE_DIRECTORY => (
            "the machine does not allow ordered restores",
            "On the machine, set `restore_dir` under [client] in the configuration file, for example to \
             \"/var/lib/nuthatch-restores\", and restart the agent. Then repeat the order.",
        ),
        Cause::NOT_SELF_TESTED => (
            "ordered restores are off until the self-test has passed on the machine",
            "On the machine, run `nuthatch self-test` as an administrator. Then repeat the order.",
        ),
        Cause::SNAPSHOT_NOT_FOUND => (
            "the client has no such snapshot, or several match",
            "`nuthatch snapshot retention CLIENT` lists its snapshots.",
        ),
        Cause::PATH_NOT_FOUND => (
            "the snapshot does not contain the path",
            "Check the spelling, or name an earlier snapshot. `nuthatch snapshot retention CLIENT` lists them.",
        ),
        Cause::NOT_RESTORED => (
            "files could not be restored",
            "Check that `restore_dir` on the machine has free space, and that only the agent's user can write to it. \
             The agent's log has the details.",
        ),
        Cause::STORAGE_FULL => {
            ("the storage is full", "Enlarge the storage, or run `nuthatch storage free` on the server.")
        }
        Cause::FS_SNAPSHOT => ("a file system snapshot could not be taken or became invalid", DIAGNOSE),
        _ => ("an error occurred on the machine", DIAGNOSE),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_of_one_client_does_not_advise_deleting() {
        let (_, advice) = words(Cause::REFUSED);
        assert!(advice.contains("quota") && !advice.contains("--now") && !advice.contains("empty-trash"), "{advice}");
    }
}
