//! Finds the settings of an effective policy that keep a machine from backing up.

use jiff::tz::TimeZone;
use protocol::{job::JobName, system::System};
use semver::Version;

use super::{ChangeEffect, EffectiveJob, EffectivePolicy, exclusions::pattern_emptying_source, reported_agent};
use crate::policy::{FsSnapshot, JOBS_SINCE, check_version_for, is_older};

/// A reason why a machine or one of its jobs makes no backups.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum BackupObstacle {
    /// Its program is older than this minimum.
    MinVersion(Version),
    /// Its program runs only the job `main`, because it is older than this release.
    JobsNeedUpgrade(Version),
    /// Its list of sources is empty.
    NoSources,
    /// A pattern excludes the whole content of each source.
    AllExcluded,
    /// Its schedule is `manual`, or has no time in the future.
    NoSchedule,
    /// Its storage does not exist.
    StorageMissing,
    /// Its program is too old for the storage of this name.
    StorageNeedsUpgrade(String),
    /// The storage of this name is full.
    StorageFull(String),
    /// The storage of this name cannot be read.
    StorageUnreachable(String),
    /// It has reached its quota.
    Quota,
    /// Its domain has reached its quota.
    DomainQuota,
    /// It must take file system snapshots, and cannot.
    NoFsSnapshots,
    /// It lacks the `before` hook of this name.
    HookMissing(String),
}

impl BackupObstacle {
    /// The stable name that scripts match on.
    pub fn name(&self) -> &'static str {
        match self {
            Self::MinVersion(_) => "min_version",
            Self::JobsNeedUpgrade(_) => "jobs_need_upgrade",
            Self::NoSources => "no_sources",
            Self::AllExcluded => "all_excluded",
            Self::NoSchedule => "no_schedule",
            Self::StorageMissing => "storage_missing",
            Self::StorageNeedsUpgrade(_) => "storage_needs_upgrade",
            Self::StorageFull(_) => "storage_full",
            Self::StorageUnreachable(_) => "storage_unreachable",
            Self::Quota => "quota",
            Self::DomainQuota => "domain_quota",
            Self::NoFsSnapshots => "no_fs_snapshots",
            Self::HookMissing(_) => "hook_missing",
        }
    }

    /// The effect of this obstacle. `applies` is `None` if the fact that decides it is unknown.
    fn effect(self, applies: Option<bool>) -> Option<ChangeEffect> {
        match applies {
            Some(true) => Some(ChangeEffect::Stops(self)),
            Some(false) => None,
            None => Some(ChangeEffect::MayStop(self)),
        }
    }
}

impl EffectivePolicy<'_> {
    /// Every obstacle that stops all of the machine's backups, or may stop them.
    pub(super) fn obstacles(&self) -> Vec<ChangeEffect> {
        [self.version_obstacles(), self.storage_obstacles(), self.quota_obstacles()].concat()
    }

    /// Every obstacle that stops the backups of one job, or may stop them. Those of the whole machine are in
    /// `obstacles`. Each `before` hook may stop the job, because the preview does not know which hooks are installed.
    pub(super) fn job_obstacles(&self, job: &EffectiveJob) -> Vec<ChangeEffect> {
        let mut effects = Vec::new();
        if !job.name.is_main() {
            effects.extend(self.too_old_for_jobs());
        }

        if job.sources().is_empty() {
            effects.push(ChangeEffect::Stops(BackupObstacle::NoSources));
        } else if job.sources().iter().all(|source| pattern_emptying_source(&job.layers, &source.text).is_some()) {
            effects.push(ChangeEffect::Stops(BackupObstacle::AllExcluded));
        }

        let timetable = job.values.backup_timetable(&self.client.enrollment.client, TimeZone::UTC);
        if timetable.slot_after(self.fleet.now).is_none() {
            effects.push(ChangeEffect::Stops(BackupObstacle::NoSchedule));
        }

        if job.values.fs_snapshot == FsSnapshot::Required {
            // macOS cannot take them. Elsewhere the answer is unknown (`None`), because it depends on the disks,
            // which machines do not report.
            let is_impossible = (job.layers.system == System::MacOs).then_some(true);
            effects.extend(BackupObstacle::NoFsSnapshots.effect(is_impossible));
        }
        effects.extend(
            job.values.before.iter().map(|hook| ChangeEffect::MayStop(BackupObstacle::HookMissing(hook.clone()))),
        );
        effects
    }

    fn too_old_for_jobs(&self) -> Option<ChangeEffect> {
        let is_too_old = reported_agent(self.client).map(|agent| is_older(Some(&agent), &JOBS_SINCE));
        BackupObstacle::JobsNeedUpgrade(JOBS_SINCE).effect(is_too_old)
    }

    /// The obstacles from a program that is too old for the policy's minimum, for the storage, or for named jobs. The
    /// last stops the whole machine only if it has no job `main`.
    fn version_obstacles(&self) -> Vec<ChangeEffect> {
        let agent = reported_agent(self.client);
        let agent = agent.as_deref();
        // A machine that has not reported yet may turn out to be new enough.
        let effect = if agent.is_some() { ChangeEffect::Stops } else { ChangeEffect::MayStop };

        let mut effects = Vec::new();
        if let Some(least) = &self.values.least_version
            && self.values.check_version(agent).is_err()
        {
            effects.push(effect(BackupObstacle::MinVersion(least.clone())));
        }
        if let Some(storage) = self.storage
            && check_version_for(storage, agent).is_err()
        {
            effects.push(effect(BackupObstacle::StorageNeedsUpgrade(storage.name.clone())));
        }
        if self.job(&JobName::main()).is_none() {
            effects.extend(self.too_old_for_jobs());
        }
        effects
    }

    fn storage_obstacles(&self) -> Vec<ChangeEffect> {
        let Some(storage) = self.storage else { return vec![ChangeEffect::Stops(BackupObstacle::StorageMissing)] };
        let name = &storage.name;
        let unusable = self.fleet.unusable_storages.as_ref();
        if unusable.is_some_and(|unusable| unusable.full.contains(name)) {
            return vec![ChangeEffect::Stops(BackupObstacle::StorageFull(name.clone()))];
        }
        let is_unreachable = unusable.map(|unusable| unusable.unreachable.contains(name));
        Vec::from_iter(BackupObstacle::StorageUnreachable(name.clone()).effect(is_unreachable))
    }

    fn quota_obstacles(&self) -> Vec<ChangeEffect> {
        let mut effects = Vec::new();
        if let Some(limit) = self.values.quota {
            let is_reached = self.client.activity.map(|activity| activity.bytes >= limit);
            effects.extend(BackupObstacle::Quota.effect(is_reached));
        }
        if let Some(limit) = self.values.domain_quota {
            let bytes = self.fleet.domain_bytes.as_ref().and_then(|all| all.get(&self.client.enrollment.domain));
            effects.extend(BackupObstacle::DomainQuota.effect(bytes.map(|bytes| *bytes >= limit)));
        }
        effects
    }
}
