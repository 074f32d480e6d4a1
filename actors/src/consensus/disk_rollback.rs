//! Rollback detection: checks whether this disk is the one on which the node voted, or an old copy of it.
//!
//! A file system gives a copied file another number, and a host that puts a virtual machine
//! back to a snapshot changes its generation: such a disk is not voted with. A file that was
//! written over in place cannot be told from one that was given other attributes, which some
//! systems do at each start: then all others have to be asked first what they remember
//! (`super::promises`). A disk that was put back so that none of these can see it is outside of I3.
//!
//! Invariant: from the moment at which this node may first have promised anything, the
//! identity file's mark is on disk beside it, and is replaced only on a person's word.

use std::io;

use env::{Env, disk::Mark};
use protocol::failure::Failure;
use serde::{Deserialize, Serialize};

use crate::{consensus::log_marker, identity, small_file};

/// What the mark was.
const MARK_FILE: &str = "disk-mark";
/// Says that another voter has found this disk to be an old one, and why.
const OLD_FILE: &str = "disk-old";

/// What the mark file holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Kept {
    inode: u64,
    born_ns: Option<i128>,
    changed_ns: i128,
    machine: Option<Vec<u8>>,
}

impl Kept {
    fn of(mark: Mark) -> Self {
        let Mark { inode, born_ns, changed_ns, machine } = mark;
        Self { inode, born_ns, changed_ns, machine }
    }

    /// What differs, for a person. What cannot be told, then or now, tells nothing.
    fn differs_from(&self, now: &Self) -> Option<&'static str> {
        let is_copy = self.inode != now.inode || self.born_ns.zip(now.born_ns).is_some_and(|(then, now)| then != now);
        match (&self.machine, &now.machine) {
            _ if is_copy => Some("its files are copies"),
            (Some(then), Some(now)) if then != now => Some("the machine was cloned or rolled back to a snapshot"),
            _ => None,
        }
    }
}

/// What a disk is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The one that the voter promised on.
    Newest,
    /// That one, or its files were written over: the others have to be asked.
    Doubtful,
    /// Not one to be voted with: why, and what to do.
    Old(String),
}

/// Looks what this disk is. Until the log begins on it, it may be moved and copied.
pub fn check(env: &Env) -> Result<Verdict, Failure> {
    let place = env.disk.place();
    if let Some(why) = small_file::read::<String>(&*env.disk, OLD_FILE)? {
        return Ok(Verdict::Old(format!("{why}. The data directory {place} can no longer be used: {REMEDY}")));
    }
    let now = mark(env)?;
    let kept = if log_marker::is_noted(env)? { small_file::read::<Kept>(&*env.disk, MARK_FILE)? } else { None };
    let touched = kept.as_ref().is_some_and(|kept| kept.changed_ns != now.changed_ns);
    match kept.and_then(|kept| kept.differs_from(&now)) {
        Some(what) => Ok(Verdict::Old(format!(
            "the data directory {place} was moved or restored ({what}). The node may have lost votes or log entries \
             that it acknowledged, so it does not join the cluster. If the directory was restored from an older \
             copy: {REMEDY}. If it was only moved or changed owner while the node was stopped, confirm that with \
             `nuthatch node vouch`"
        ))),
        None if touched => Ok(Verdict::Doubtful),
        None => note(env, now).map(|()| Verdict::Newest),
    }
}

/// What to do with an old disk.
const REMEDY: &str = "start the node with an empty data directory, and replace the old node with it (on the \
                      operator's machine: `nuthatch orchestrator add NAME=HOST:PORT#CODE --replace NAME`; if most \
                      orchestrators are affected, `nuthatch cluster rebuild`)";

/// All others were asked, and none remembers more than this disk holds.
pub fn settle(env: &Env) -> Result<(), Failure> {
    note(env, mark(env)?)
}

/// Another voter has found that this disk forgot something: noted for good.
pub fn condemn(env: &Env, why: &str) -> Result<(), Failure> {
    small_file::write(&*env.disk, OLD_FILE, &why)
}

/// Takes a person's word that this is the disk on which the node ran last, as it was then.
/// Fails if another voter knows better.
pub fn vouch(env: &Env) -> Result<(), Failure> {
    if let Some(why) = small_file::read::<String>(&*env.disk, OLD_FILE)? {
        return Err(Failure::denied(format!("{why}: {REMEDY}")));
    }
    small_file::write(&*env.disk, MARK_FILE, &mark(env)?)
}

fn mark(env: &Env) -> Result<Kept, Failure> {
    let mark = env.disk.mark(identity::FILE).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            Failure::not_found(format!("{} holds no node keys: no node has run there yet", env.disk.place()))
        }
        _ => small_file::failure("read", &*env.disk, &error),
    })?;
    Ok(Kept::of(mark))
}

fn note(env: &Env, mut now: Kept) -> Result<(), Failure> {
    let kept = small_file::read::<Kept>(&*env.disk, MARK_FILE)?;
    // A generation that cannot be told this time is remembered for the next.
    now.machine = now.machine.or_else(|| kept.as_ref().and_then(|kept| kept.machine.clone()));
    if kept.as_ref() == Some(&now) { Ok(()) } else { small_file::write(&*env.disk, MARK_FILE, &now) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::testing::{self, MemoryDisk};

    #[test]
    fn a_disk_that_was_touched_is_in_doubt_until_it_is_settled() {
        let disk = Arc::new(MemoryDisk::default());
        let env = testing::env(disk.clone());
        disk.mark_as(7, 1);
        assert_eq!(check(&env), Ok(Verdict::Newest));
        disk.set(log_marker::FILE, b"");
        disk.mark_as(7, 2);
        assert_eq!((check(&env), check(&env)), (Ok(Verdict::Doubtful), Ok(Verdict::Doubtful)));
        settle(&env).unwrap();
        assert_eq!(check(&env), Ok(Verdict::Newest));
        disk.mark_as(8, 2);
        assert!(matches!(check(&env), Ok(Verdict::Old(why)) if why.contains("its files are copies")));
        vouch(&env).unwrap();
        assert_eq!(check(&env), Ok(Verdict::Newest));
        condemn(&env, "it forgot a vote").unwrap();
        assert!(vouch(&env).is_err() && matches!(check(&env), Ok(Verdict::Old(_))));
    }
}
