//! The file `recovery-answers` in the data directory, with which a guided `recover` continues after it was stopped.
//!
//! Invariant: it holds nothing of the words. The pasted line opens nothing without them, and is dropped once it is used.

use std::{collections::BTreeMap, path::PathBuf};

use actors_client::state::RECOVERY_ANSWERS;
use control::snapshots::Moment;
use env::Env;
use node_host::read_json_or_warn;
use node_session::{error::CliError, selection::moment::TypedMoment};
use protocol::time::UnixMillis;
use serde::{Deserialize, Serialize};

/// The answers so far. `None` stands for a question that is still open.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Answers {
    /// The recovery token.
    pub line: Option<String>,
    pub folder: Option<PathBuf>,
    /// Whether the folder has failed, so that it is only the default of its question.
    pub is_folder_open: bool,
    /// The value of `--at`, which may mean another time when the command is repeated.
    typed_moment: Option<String>,
    moment: Option<StoredMoment>,
    /// Whether the users' folders go where they were.
    pub is_in_place: Option<bool>,
    /// Whether the backup's versions take the place of the files that differ on this machine.
    pub replaces_differing: Option<bool>,
    /// For the name of each missing account, the account that gets its files.
    pub substitute_owners: BTreeMap<String, String>,
    /// The folders that belong in place, and were restored only to the new folder.
    pub unplaced: Vec<PathBuf>,
    /// The jobs whose files were not restored.
    pub jobs_left_out: Vec<String>,
    /// The time at which all files were restored, after which only the start of the agent remains.
    pub restored_at: Option<UnixMillis>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum StoredMoment {
    Now,
    At(u64),
    LastGood,
}

impl Answers {
    pub fn load(env: &Env) -> Self {
        read_json_or_warn(&*env.disk, RECOVERY_ANSWERS.name, "its questions are asked again").unwrap_or_default()
    }

    /// Saves them. A failure must not stop the recovery.
    pub fn save(&self, env: &Env) {
        let saved = if *self == Self::default() {
            env.disk.remove(RECOVERY_ANSWERS.name)
        } else {
            env.disk.replace(RECOVERY_ANSWERS.name, &serde_json::to_vec(self).unwrap_or_default())
        };
        if let Err(error) = saved {
            tracing::warn!("cannot save the answers; after an interruption, give the same ones again: {error}");
        }
    }

    /// Removes the file.
    pub fn forget(env: &Env) {
        Self::default().save(env);
    }

    pub fn moment(&self) -> Option<Moment> {
        self.moment.map(|moment| match moment {
            StoredMoment::Now => Moment::Now,
            StoredMoment::At(time) => Moment::At(UnixMillis(time)),
            StoredMoment::LastGood => Moment::LastGood,
        })
    }

    /// Records the moment, and the value of `--at` if that has given it.
    pub fn set_moment(&mut self, moment: Moment, typed: Option<TypedMoment>) {
        if self.moment() != Some(moment) {
            self.typed_moment = typed.map(|typed| format!("{typed:?}"));
        }
        self.moment = Some(match moment {
            Moment::Now => StoredMoment::Now,
            Moment::At(time) => StoredMoment::At(time.0),
            Moment::LastGood => StoredMoment::LastGood,
        });
    }

    /// The moment of this run: that of the earlier one, unless `--at` has another value now.
    pub fn resolve_moment(&self, typed: Option<TypedMoment>) -> Result<Option<Moment>, CliError> {
        match typed {
            Some(typed) if self.typed_moment != Some(format!("{typed:?}")) => typed.resolve().map(Some),
            _ => Ok(self.moment()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_time_keeps_its_first_meaning() {
        let typed = |text| Some(TypedMoment::parse(text).unwrap());
        let first = Moment::At(UnixMillis(5000));
        let mut answers = Answers::default();
        answers.set_moment(first, typed("yesterday"));
        answers.set_moment(first, None);

        assert_eq!(answers.resolve_moment(typed("yesterday")).unwrap(), Some(first));
        assert_eq!(answers.resolve_moment(None).unwrap(), Some(first));
        assert_eq!(answers.resolve_moment(typed("last-good")).unwrap(), Some(Moment::LastGood));
    }
}
