//! The list of Kopia's settings that were not converted, or that work differently after the conversion.

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::export::{KopiaPolicy, KopiaTarget};

/// One setting that the operator has to review.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ReviewNote {
    /// The target of Kopia's policy.
    pub target: String,
    /// The name of the setting in Kopia's JSON.
    pub setting: String,
    /// A description of the difference.
    pub message: String,
}

/// The findings for one policy file, without repetitions.
#[derive(Debug, Default)]
pub struct ReviewNotes(pub Vec<ReviewNote>);

impl ReviewNotes {
    pub fn add(&mut self, target: &KopiaTarget, setting: &str, message: impl Into<String>) {
        let note = ReviewNote { target: target.to_string(), setting: setting.into(), message: message.into() };
        if !self.0.contains(&note) {
            self.0.push(note);
        }
    }

    /// Adds every setting of a policy that the conversion does not read, unless it has Kopia's default value.
    pub fn add_unconverted(&mut self, target: &KopiaTarget, policy: &KopiaPolicy) {
        for (section, other) in [
            ("retention.", &policy.retention.other),
            ("files.", &policy.files.other),
            ("scheduling.", &policy.scheduling.other),
            ("", &policy.other),
        ] {
            for (name, value) in other {
                self.add_value(target, &format!("{section}{name}"), value);
            }
        }
    }

    /// Reports a setting, or each setting nested in it, unless its value needs no attention. The JSON parser limits the
    /// depth of this recursion.
    fn add_value(&mut self, target: &KopiaTarget, setting: &str, value: &Value) {
        match value {
            // A script may hold a password, so an action's text is not repeated.
            Value::Object(_) if setting.starts_with("actions.") => self.add(
                target,
                setting,
                "The action was not converted and will not run. Install it on the machine as a hook in \
                 /etc/nuthatch/actions, and name it in the field `before` or `after`.",
            ),
            Value::Object(fields) => {
                for (name, value) in fields {
                    self.add_value(target, &format!("{setting}.{name}"), value);
                }
            }
            Value::Null => {}
            Value::String(name) if setting.ends_with(".compressorName") && name.starts_with("zstd") => {}
            _ if default_of(setting).as_ref() == Some(value) => {}
            _ => self.add(
                target,
                setting,
                format!("The value {value} was not converted. {}", unconverted_reason(setting)),
            ),
        }
    }
}

/// The value with which a setting needs no attention. For most, a new Kopia repository has it.
fn default_of(setting: &str) -> Option<Value> {
    Some(match setting {
        "retention.ignoreIdenticalSnapshots" | "files.noParentIgnore" | "files.noParentDotFiles" => json!(false),
        "errorHandling.ignoreUnknownTypes" | "scheduling.runMissed" => json!(true),
        "errorHandling.ignoreFileErrors" | "errorHandling.ignoreDirectoryErrors" => json!(true),
        "compression.compressorName" => json!("none"),
        "logging.directories.snapshotted" | "logging.directories.ignored" | "logging.entries.ignored" => json!(5),
        "logging.entries.snapshotted" | "logging.entries.cacheHit" | "logging.entries.cacheMiss" => json!(0),
        "osSnapshots.volumeShadowCopy.enable" => json!(0),
        "upload.maxParallelSnapshots" => json!(1),
        "upload.parallelUploadAboveSize" => json!(2_u64 << 30),
        _ => return None,
    })
}

fn unconverted_reason(setting: &str) -> &'static str {
    match setting.split_once('.').unwrap_or((setting, "")) {
        ("retention", "ignoreIdenticalSnapshots") => {
            "Every run makes a snapshot, so unchanged snapshots count towards keep_last."
        }
        ("files", "noParentIgnore" | "noParentDotFiles") => {
            "A list that is empty still inherits, as it does in Kopia. Check the lists in the converted file."
        }
        ("errorHandling", "ignoreUnknownTypes") => "Pipes, sockets and devices are backed up.",
        // `file_errors=fail` would also fail runs that Kopia completes, as for a file that changes while it is read.
        ("errorHandling", "ignoreFileErrors" | "ignoreDirectoryErrors") => {
            "A run with file errors exits with 3 and raises a warning, but does not fail."
        }
        ("scheduling", "runMissed") => "The agent always catches up once after missed runs.",
        ("compression" | "metadataCompression" | "splitter", _) => {
            "Nuthatch always compresses with zstd, and cuts chunks of about 1 MiB."
        }
        ("osSnapshots", _) => "Use a hook to make a file system snapshot.",
        ("upload", _) => "A machine runs one backup at a time, and the field `transfers` sets its parallel uploads.",
        ("logging", _) => "The log level is set in the machine's configuration.",
        _ => "This version of Nuthatch does not know the setting.",
    }
}
