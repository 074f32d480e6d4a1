//! Tests of the manual's chapter "Back up": sources, policies, jobs, hooks and interrupted backups.

pub mod client_state;
pub mod container;
pub mod deduplication;
pub mod default_sources;
pub mod dry_run;
pub mod empty_sources;
pub mod exclusions;
pub mod fs_snapshots;
pub mod guests;
pub mod hooks;
pub mod interrupted;
pub mod jobs;
pub mod live_writers;
pub mod local_disk_faults;
pub mod mmap_writes;
pub mod path_lists_and_wildcards;
pub mod policies;
pub mod policy_jobs;
pub mod policy_preview;
pub mod roaming;
pub mod run_outcomes;
pub mod running_backups;
pub mod schedules;
pub mod series;
pub mod sizes;
pub mod source_coverage;
pub mod sources;

/// Waits until a backup trusts the timestamps of the files written so far. Polling for that costs a backup each time.
fn let_timestamps_settle() {
    std::thread::sleep(std::time::Duration::from_millis(2100));
}
