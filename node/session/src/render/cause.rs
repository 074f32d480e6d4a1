//! The reason why a run failed or waits, in text and in JSON.

use std::fmt;

use protocol::replicated::Cause;
use schemars::JsonSchema;
use serde::{Serialize, Serializer};

/// A cause for output. In JSON it has fixed phrases, which are the only way for a script to identify it.
#[derive(Debug, Clone, Copy, JsonSchema)]
#[schemars(with = "String")]
pub struct CauseText(pub Cause);

impl fmt::Display for CauseText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(control::health::describe_cause(self.0).0)
    }
}

impl Serialize for CauseText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(match self.0 {
            Cause::UNREACHABLE => "the storage, or a majority of the orchestrators, did not answer",
            Cause::REFUSED => "it was refused",
            Cause::DAMAGED => "something that is stored is damaged or missing",
            Cause::SOURCE_MISSING => "a source is not there",
            Cause::FILE_ERRORS => "files could not be read",
            Cause::BEFORE_HOOK => "an action before it failed",
            Cause::AFTER_HOOK => "an action after it failed",
            Cause::INTERRUPTED => "it was interrupted",
            Cause::OUTDATED => "the program is older than the policy allows",
            Cause::NO_SNAPSHOT => "there is no snapshot yet",
            Cause::PAUSED => "it is paused",
            Cause::OUTSIDE_WINDOW => "it is outside the policy's windows",
            Cause::BATTERY => "the machine runs on its battery",
            Cause::METERED => "its network is metered",
            Cause::BUSY => "another backup of the machine is under way",
            Cause::CHECKING => "a verification is under way",
            Cause::STALLED => "it did not get on for hours",
            Cause::NOT_ALLOWED => "the machine does not let policies install programs",
            Cause::NOT_FETCHED => "the release could not be fetched, or has nothing for this machine",
            Cause::NOT_SIGNED => "the cluster's release key has not signed what is served",
            Cause::ROLLED_BACK => "the new program did not work, and was taken back",
            Cause::NOT_INSTALLED => "the new program could not be installed",
            Cause::NO_RESTORE_DIRECTORY
            | Cause::SNAPSHOT_NOT_FOUND
            | Cause::PATH_NOT_FOUND
            | Cause::NOT_RESTORED
            | Cause::NOT_SELF_TESTED
            | Cause::AFTER_ALARM
            | Cause::STORAGE_FULL
            | Cause::ORIGINAL_DIFFERS
            | Cause::GUEST_NOT_BOOTED
            | Cause::WAITS_FOR_PATH
            | Cause::NO_SUCH_JOB
            | Cause::FS_SNAPSHOT => control::health::describe_cause(self.0).0,
            _ => "something went wrong on the machine",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_the_released_phrase() {
        assert_eq!(serde_json::json!(CauseText(Cause::PAUSED)), "it is paused");
        assert_eq!(CauseText(Cause::PAUSED).to_string(), "the client is paused");
    }
}
