//! What the codes of clients mean, in words.

use protocol::decided::Cause;

const DIAGNOSE: &str =
    "`nuthatch order diagnose CLIENT` says more, and so does `nuthatch schedule status` on the machine.";

/// What happened, and what to do. `CLIENT` stands for its name.
pub fn words(cause: Cause) -> (&'static str, &'static str) {
    match cause {
        Cause::UNREACHABLE => (
            "the storage, or a majority of the orchestrators, did not answer",
            "Look at the machine's network, and at `nuthatch cluster status`.",
        ),
        Cause::REFUSED => (
            "it was refused",
            "The storage may be full, or its credential expired: `nuthatch storage check`. To free space, run `nuthatch snapshot forget --all-clients --expired --now --yes`, then `nuthatch storage prune --now`, and on the built-in storage `nuthatch node empty-trash`.",
        ),
        Cause::DAMAGED => (
            "something that is stored is damaged or missing",
            "`nuthatch order back-up client:CLIENT` stores it again, and `nuthatch order verify client:CLIENT` looks once more.",
        ),
        Cause::SOURCE_MISSING => (
            "a source that the policy names is not there",
            "Mount it, or change `sources`: `nuthatch policy explain CLIENT` lists them.",
        ),
        Cause::FILE_ERRORS => ("files could not be read", DIAGNOSE),
        Cause::BEFORE => ("an action before it failed", DIAGNOSE),
        Cause::AFTER => ("an action after it failed", DIAGNOSE),
        Cause::INTERRUPTED => ("it was interrupted", "Order it again."),
        Cause::OUTDATED => ("the program is older than the policy allows", "Update nuthatch on the machine."),
        Cause::NO_SNAPSHOT => ("there is no snapshot yet", "`nuthatch order back-up client:CLIENT` makes one."),
        Cause::PAUSED => ("it is paused", "`nuthatch order resume client:CLIENT` ends that."),
        Cause::WINDOW => {
            ("it is outside the policy's windows", "Have the machine run within them, or change `windows`.")
        }
        Cause::BATTERY => ("the machine runs on its battery", "Plug it in, or change `on_battery`."),
        Cause::METERED => ("its network is metered", "Connect it to another one, or change `on_metered`."),
        Cause::BUSY => ("another backup of the machine is under way", "Wait for that."),
        Cause::CHECKING => (
            "a verification is under way",
            "Wait for that, or end it by `nuthatch order pause` and `resume`. Less `verify_read` takes less time.",
        ),
        Cause::STALLED => {
            ("it did not get on for hours", "Look on the machine for a mount that hangs, and leave that out.")
        }
        Cause::NOT_ALLOWED => (
            "the machine does not let policies install programs",
            "Update nuthatch there by hand, or have its owner write `upgrade = true` under [client] in its configuration.",
        ),
        Cause::NOT_FETCHED => (
            "the release could not be fetched, or has nothing for this machine",
            "Look at what `upgrade_from` names. `nuthatch order diagnose CLIENT` says more.",
        ),
        Cause::NOT_SIGNED => (
            "the cluster's release key has not signed what is served",
            "`nuthatch release status` shows that key, and `nuthatch release sign` signs with it.",
        ),
        Cause::TAKEN_BACK => ("the new program did not work, and was taken back", DIAGNOSE),
        Cause::NOT_INSTALLED => ("the new program could not be installed", DIAGNOSE),
        _ => ("something went wrong on the machine", DIAGNOSE),
    }
}
