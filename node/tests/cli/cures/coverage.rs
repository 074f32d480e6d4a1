//! Names the test of each health issue and of each cure.
//!
//! Invariant: neither match has a wildcard, so a new issue or cure does not compile until it has a test.

use control::advice::Cure;
use protocol::replicated::IssueKind;

use self::Test::{Followed, Judged, StepsOnly, Typed};
use super::{
    access, checks, damage, disks, fleet, judged, limits, locations, machines, orchestrators, pasted, storages, torn,
    upkeep,
};

/// A test function, by how much it shows.
#[allow(dead_code, reason = "the compiler checks that the function exists, and the test harness runs it")]
enum Test {
    /// Real processes have the problem, and the printed advice ends it.
    Followed(fn()),
    /// The same, but the test has its own copy of the steps.
    Typed(fn()),
    /// The advised commands succeed on a real cluster, which does not have the problem.
    StepsOnly(fn()),
    /// No process runs. `control` reports the issue until its facts show the effect of the advice.
    Judged(fn()),
}

fn test_of_issue(kind: &IssueKind) -> Test {
    match kind {
        IssueKind::Late => Followed(machines::late_machine_recovers_once_its_agent_is_started_or_resumed),
        IssueKind::Damaged => Followed(machines::damaged_snapshot_is_repaired_by_the_advised_backup),
        IssueKind::Failing | IssueKind::FileErrors | IssueKind::Empty => {
            Followed(machines::advice_cures_failing_incomplete_and_empty_backups)
        }
        IssueKind::NoKit
        | IssueKind::Held
        | IssueKind::MostlyExcluded
        | IssueKind::UnfinishedLockout
        | IssueKind::Quota => Followed(machines::advice_cures_a_missing_kit_a_hold_and_a_reached_quota),
        IssueKind::Recovering => Followed(machines::unfinished_recovery_ends_when_it_is_repeated_or_abandoned),
        IssueKind::DiskWaiting => Followed(crate::backup::default_sources::new_disks_are_backed_up_or_wait),
        IssueKind::LeftEscrow => Followed(machines::advice_brings_a_machine_back_into_escrow),
        IssueKind::ReadByKit => Followed(machines::advice_cures_a_kit_that_somebody_else_has_used),
        IssueKind::CheckFailed => Followed(checks::scheduled_checks_state_what_they_read_and_find_a_flipped_bit),
        IssueKind::Silenced | IssueKind::Manual | IssueKind::Paused => {
            Followed(fleet::advice_cures_the_states_of_a_schedule)
        }
        IssueKind::TokenOverused | IssueKind::Forgotten | IssueKind::Cloned | IssueKind::Unreached => {
            Followed(fleet::advice_cures_the_misuse_of_tokens_keys_and_targets)
        }
        IssueKind::StorageFull | IssueKind::StorageLow | IssueKind::StorageUnreachable => {
            Followed(storages::advice_cures_a_full_and_an_unreachable_storage)
        }
        IssueKind::Certificate => Followed(access::advice_cures_an_expiring_certificate),
        IssueKind::Credential => Followed(crate::storage::roles::advice_cures_a_missing_role_and_an_absent_provider),
        IssueKind::ObjectsDamaged => Followed(damage::damage_is_repaired_from_the_advised_copy_and_in_the_copy),
        IssueKind::NoStorage | IssueKind::Prune | IssueKind::CopyDamaged | IssueKind::Archived => {
            Followed(upkeep::advice_cures_a_missing_storage_a_stopped_prune_a_failed_sweep_and_archived_packs)
        }
        IssueKind::Lifecycle | IssueKind::Configuration => {
            Followed(locations::advice_cures_a_copy_whose_bucket_expires_or_deletes_at_once)
        }
        IssueKind::Lock => Followed(crate::storage::object_lock::renewed_locks_outlast_an_attack_by_the_buckets_owner),
        IssueKind::CopyFailing => Followed(locations::advice_cures_an_emptied_and_a_stopped_copy),
        IssueKind::NoCopy | IssueKind::CopyLate => Followed(locations::advice_cures_a_missing_and_a_late_copy),
        IssueKind::RolledBack => Followed(crate::emergencies::rollback::transcript_cures_a_rolled_back_server),
        IssueKind::PolicyLost => Followed(crate::emergencies::rollback::machines_report_what_only_they_know),
        IssueKind::Erasure => {
            Followed(crate::manual::erasing::two_disks_that_are_never_plugged_in_together_are_erased_in_turn)
        }
        IssueKind::Limit => Followed(limits::advice_cures_too_many_policies),
        IssueKind::NoQuorum | IssueKind::OrchestratorDown => {
            Followed(orchestrators::advice_cures_a_lost_quorum_and_a_lost_orchestrator)
        }
        IssueKind::Outdated | IssueKind::Behind | IssueKind::UpgradeFailed | IssueKind::Policy => {
            Judged(judged::ledger_state::an_upgrade_cures_the_issues_of_an_old_program)
        }
        IssueKind::Inconsistent => {
            Followed(torn::advice_cures_a_torn_file_whose_last_consistent_snapshot_stays_meanwhile)
        }
        IssueKind::CloudOnly | IssueKind::Missed => {
            Judged(judged::ledger_state::a_flawless_backup_ends_the_issues_of_the_last_one)
        }
        IssueKind::Unchecked | IssueKind::Unscheduled => {
            Judged(judged::ledger_state::advice_cures_overdue_checks_and_schedules)
        }
        IssueKind::Repaired => Judged(judged::ledger_state::the_warning_about_a_repair_ends_after_a_week),
        IssueKind::NoLeader
        | IssueKind::Rebuilding
        | IssueKind::OrchestratorDisk
        | IssueKind::Network
        | IssueKind::Membership
        | IssueKind::Lagging
        | IssueKind::Clocks
        | IssueKind::LeasesOverdue
        | IssueKind::LedgerBackup
        | IssueKind::Versions => Judged(judged::cluster::the_advised_steps_end_the_issues_of_orchestrators),
        IssueKind::Integrity => {
            StepsOnly(upkeep::advice_cures_a_missing_storage_a_stopped_prune_a_failed_sweep_and_archived_packs)
        }
        IssueKind::Unfounded => Typed(crate::operations::alerts::forged_ledger_alert_lasts_until_it_is_cleared),
        IssueKind::Other(name) => panic!("this release does not detect {name}"),
    }
}

#[allow(dead_code, reason = "the compiler checks that the match is exhaustive")]
fn test_of_cure(cure: Cure<'_>) -> Test {
    match cure {
        Cure::BackUp(..) => Followed(machines::damaged_snapshot_is_repaired_by_the_advised_backup),
        Cure::Diagnose(..) | Cure::ExplainPolicy(..) | Cure::TestPolicy(..) => {
            Followed(machines::advice_cures_failing_incomplete_and_empty_backups)
        }
        Cure::SetPolicy(..)
        | Cure::ListSnapshots(..)
        | Cure::ReleaseHolds(..)
        | Cure::ReleaseAllHolds(..)
        | Cure::Forget(..)
        | Cure::Restore(..)
        | Cure::RestoreLastGood
        | Cure::ExportKit
        | Cure::CheckKit
        | Cure::MeasureUsage(..) => Followed(machines::advice_cures_a_missing_kit_a_hold_and_a_reached_quota),
        Cure::AbandonRecovery => Followed(machines::unfinished_recovery_ends_when_it_is_repeated_or_abandoned),
        Cure::ReplaceKit => Followed(machines::advice_cures_a_kit_that_somebody_else_has_used),
        Cure::Check(..) => Followed(checks::scheduled_checks_state_what_they_read_and_find_a_flipped_bit),
        Cure::SetForJob(..) => Followed(torn::advice_cures_a_torn_file_whose_last_consistent_snapshot_stays_meanwhile),
        Cure::Unsilence(..) | Cure::SetForClient(..) | Cure::Pause(..) | Cure::Resume(..) => {
            Followed(fleet::advice_cures_the_states_of_a_schedule)
        }
        Cure::ListTokens | Cure::RevokeToken | Cure::Undelete(..) | Cure::Separate | Cure::TestAlert(..) => {
            Followed(fleet::advice_cures_the_misuse_of_tokens_keys_and_targets)
        }
        Cure::AdoptStorage(..) | Cure::FreeStorage(..) | Cure::SetCapacity(..) => {
            Followed(storages::advice_cures_a_full_and_an_unreachable_storage)
        }
        Cure::RunCopy(..) => Followed(damage::damage_is_repaired_from_the_advised_copy_and_in_the_copy),
        Cure::Erase(..) => {
            Followed(crate::manual::erasing::two_disks_that_are_never_plugged_in_together_are_erased_in_turn)
        }
        Cure::ForgetNow(..) => Followed(damage::damage_that_a_prune_finds_is_reported_until_the_snapshot_is_given_up),
        Cure::AddStorage | Cure::Prune(..) | Cure::PruneNow(..) => {
            Followed(upkeep::advice_cures_a_missing_storage_a_stopped_prune_a_failed_sweep_and_archived_packs)
        }
        Cure::SweepCopy(..) => Followed(locations::advice_cures_a_copy_whose_bucket_expires_or_deletes_at_once),
        Cure::RenewLocks(..) => {
            Followed(crate::storage::object_lock::renewed_locks_outlast_an_attack_by_the_buckets_owner)
        }
        Cure::RestoreTrash | Cure::AdoptCopy(..) => Followed(locations::advice_cures_an_emptied_and_a_stopped_copy),
        Cure::AdoptRemote(..) => {
            Typed(crate::safety::remotes::sftp::copy_is_added_by_its_advice_and_survives_a_cut_and_a_new_host_key)
        }
        Cure::AdoptDisk(..) => {
            Typed(crate::start::setup::setup_refuses_a_wrong_rebuild_and_then_rebuilds_the_server_on_its_old_disk)
        }
        Cure::AddDisk(..) => Followed(locations::advice_cures_a_missing_and_a_late_copy),
        Cure::FreeCopy(..) => Followed(disks::advice_cures_a_formatted_a_full_and_a_small_disk),
        Cure::Refill(..) => Followed(crate::histories::fixed_cases_keep_every_rule),
        Cure::ExportPolicies | Cure::ApplyPolicies => Followed(limits::advice_cures_too_many_policies),
        Cure::ReplaceOrchestrator(..) => Followed(orchestrators::advice_cures_a_lost_quorum_and_a_lost_orchestrator),
        Cure::Enroll => Followed(pasted::advice_works_when_it_is_pasted_after_a_command_with_other_directories),
        Cure::AllowArchive
        | Cure::EnablePrunes(..)
        | Cure::DisablePrunes(..)
        | Cure::AddBucket(..)
        | Cure::ReadCopy(..) => {
            StepsOnly(upkeep::advice_cures_a_missing_storage_a_stopped_prune_a_failed_sweep_and_archived_packs)
        }
        Cure::Status
        | Cure::ClusterStatus
        | Cure::ListClients
        | Cure::ShowClient(..)
        | Cure::PolicyHistory
        | Cure::ListCopies
        | Cure::ShowLatest
        | Cure::DryRun
        | Cure::Verify
        | Cure::VerifyData
        | Cure::ScheduleStatus
        | Cure::Recover
        | Cure::RecoverWithNewKit
        | Cure::RecoverLastGood
        | Cure::LockOut(..)
        | Cure::RevokeClient(..) => {
            StepsOnly(fleet::the_commands_that_show_a_cause_or_replace_a_machine_run_as_advised)
        }
        Cure::RecoveryToken | Cure::RecoverByToken => Typed(
            crate::emergencies::recovery_tokens::escrow_and_a_token_replace_a_machine_without_a_storage_credential,
        ),
        Cure::Consent => Typed(crate::safety::escrow::personal_machine_uses_an_escrow_key_only_with_consent),
        Cure::StartOver(..) => {
            Typed(crate::storage::outages::a_storage_that_is_lost_for_good_starts_over_with_all_clients)
        }
        Cure::UndeleteObjects(..) => Typed(crate::storage::undelete::deleted_snapshot_restores_after_undelete),
        Cure::PromoteCopy(..) => Followed(locations::advised_promotion_replaces_a_primary_that_stays_down),
        Cure::Vouch => Followed(orchestrators::advice_cures_an_orchestrator_whose_disk_no_peer_can_confirm),
        Cure::Reconnect => Typed(crate::operations::address_changes::all_move_at_once_and_one_new_address_is_enough),
        Cure::Rebuild => Typed(crate::emergencies::rebuild::cluster_is_rebuilt_after_losing_all_orchestrators),
        Cure::RebuildInPlace => Followed(crate::emergencies::rollback::transcript_cures_a_rolled_back_server),
        Cure::SetTime => Typed(crate::operations::clocks::a_clock_that_was_wrong_for_a_moment_is_undone),
    }
}

#[test]
fn the_manual_names_the_issues_whose_printed_advice_no_process_follows() {
    let page = include_str!("../../../../docs/development/testing.md");
    for kind in IssueKind::ALL {
        let expected = match test_of_issue(&kind) {
            Followed(_) => None,
            Typed(_) => Some("Typed"),
            StepsOnly(_) => Some("StepsOnly"),
            Judged(_) => Some("Judged"),
        };
        let lists_kind = |level: &&str| {
            page.lines().any(|row| row.starts_with(&format!("| `{level}` |")) && row.contains(&format!("`{kind}`")))
        };
        assert_eq!(["Typed", "StepsOnly", "Judged"].into_iter().find(lists_kind), expected, "{kind}");
    }
}
