//! Tests of the checks that come before an original is forgotten or purged.

use control::retention::KeepReason;
use protocol::{
    ids::{ClientId, SeriesId},
    replicated::{Disposition, IncompleteSnapshot},
};

use super::{
    originals::{ImportAcceptance, decide_acceptance},
    *,
};
use crate::testing::{
    EXPIRED, FORGOTTEN, LISTED, NOW, PINNED, PURGED, REPOSITORY, forgotten, id, in_series, kept_for, lease, review_of,
    snapshot, storage_with_copies,
};

/// The rewritten version of an original. Its number is that of the original plus 10.
fn replacement(original: u8, disposition: Option<Disposition>) -> ReviewedSnapshot {
    let mut reviewed = snapshot(original + 10, disposition);
    reviewed.record = reviewed.record.with_imported(Some(snapshot(original, LISTED).record.at));
    reviewed
}

fn linked(original: u8, disposition: Option<Disposition>) -> ReviewedSnapshot {
    let mut reviewed = replacement(original, disposition);
    reviewed.record.set_replaces(original.into());
    reviewed
}

fn originals(replaced: &[u8], unreplaced: &[u8]) -> RewriteOriginals {
    RewriteOriginals {
        client: ClientId([1; 16]),
        pairs: replaced.iter().map(|number| (id(*number), id(number + 10))).collect(),
        unreplaced: unreplaced.iter().copied().map(id).collect(),
    }
}

/// The numbers of the originals that are left to replace, and of those that are left to forget.
fn remaining(originals: &RewriteOriginals, snapshots: Vec<ReviewedSnapshot>) -> Result<(Vec<u8>, Vec<u8>), String> {
    let review = review_of(snapshots);
    let steps = originals.remaining_steps(&review).map_err(|error| error.message)?;
    let to_replace = steps.pairs.iter().map(|(original, _)| original.record.id.0[0]).collect();
    let to_forget = steps.unreplaced.iter().map(|original| original.record.id.0[0]).collect();
    Ok((to_replace, to_forget))
}

#[test]
fn a_pair_is_left_to_do_until_its_original_is_forgotten_and_linked() {
    let replace = (vec![2], vec![]);
    let forget = (vec![], vec![2]);
    let done = (vec![], vec![]);
    for (original, replacement, expected) in [
        (LISTED, replacement(2, LISTED), &replace),
        (PINNED, replacement(2, LISTED), &replace),
        (LISTED, linked(2, LISTED), &replace),
        (EXPIRED, linked(2, LISTED), &replace),
        (FORGOTTEN, replacement(2, LISTED), &replace),
        (EXPIRED, replacement(2, EXPIRED), &forget),
        (FORGOTTEN, linked(2, LISTED), &done),
        (PURGED, linked(2, LISTED), &done),
        (FORGOTTEN, replacement(2, FORGOTTEN), &done),
    ] {
        let case = format!("{original:?} {replacement:?}");
        let snapshots = vec![snapshot(1, FORGOTTEN), snapshot(2, original), linked(1, LISTED), replacement];
        assert_eq!(&remaining(&originals(&[1, 2], &[]), snapshots).unwrap(), expected, "{case}");
    }
}

#[test]
fn an_original_without_a_replacement_is_left_to_do_until_a_person_has_forgotten_it() {
    let snapshots = vec![snapshot(1, FORGOTTEN), snapshot(2, LISTED), snapshot(3, PURGED), snapshot(4, EXPIRED)];
    assert_eq!(remaining(&originals(&[], &[1, 2, 3, 4]), snapshots).unwrap(), (vec![], vec![2, 4]));
}

#[test]
fn the_preview_names_a_forgotten_original_that_has_no_replacement() {
    let dispositions = [FORGOTTEN, FORGOTTEN, FORGOTTEN, LISTED, EXPIRED, PURGED];
    let review =
        review_of((1..).zip(dispositions).map(|(number, disposition)| snapshot(number, disposition)).collect());
    let named = originals(&[2], &[3, 4, 5, 6]).forgotten_unreplaced(&review);
    assert_eq!(named.iter().map(|snapshot| snapshot.record.id).collect::<Vec<_>>(), [id(3)]);
}

#[test]
fn an_original_stays_if_its_replacement_is_gone_or_is_no_rewrite() {
    for (second_replacement, reason) in [
        (replacement(2, FORGOTTEN), "it is forgotten"),
        (linked(2, EXPIRED), "it is forgotten"),
        (snapshot(12, LISTED), "not a rewrite"),
        (in_series(SeriesId([2; 16]), replacement(2, LISTED)), "not a rewrite"),
        (replacement(3, LISTED), "has no snapshot"),
    ] {
        let snapshots = vec![snapshot(1, LISTED), snapshot(2, LISTED), replacement(1, LISTED), second_replacement];
        let refusal = remaining(&originals(&[1, 2], &[]), snapshots).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
}

#[test]
fn a_shared_or_recovering_original_stays_and_a_held_one_needs_a_replacement() {
    for (keep_reason, reason) in [
        (KeepReason::BeforeDeletion, "is held"),
        (KeepReason::BeforeMissingSource, "is held"),
        (KeepReason::BeforeChange, "is held"),
        (KeepReason::MostlyExcluded, "is held"),
        (KeepReason::Alarm, "is held"),
        (KeepReason::Shared, "is shared"),
        (KeepReason::Recovering, "unfinished recovery"),
    ] {
        for originals in [originals(&[1, 2], &[]), originals(&[], &[1, 2])] {
            let used = kept_for(keep_reason, snapshot(2, LISTED));
            let snapshots = vec![snapshot(1, LISTED), used, replacement(1, LISTED), replacement(2, LISTED)];
            let refusal = remaining(&originals, snapshots).err();
            let is_refused = reason != "is held" || originals.pairs.is_empty();
            assert_eq!(refusal.as_ref().map(|text| text.contains(reason)), is_refused.then_some(true), "{refusal:?}");
        }
    }
}

#[test]
fn an_erasure_needs_one_repository_and_gives_up_no_pin() {
    let repository = |originals: RewriteOriginals, second: ReviewedSnapshot| {
        let review = review_of(vec![snapshot(1, LISTED), second, replacement(2, LISTED)]);
        repository_to_erase(&review, &originals).map_err(|error| error.message)
    };
    let mut elsewhere = snapshot(2, LISTED);
    elsewhere.record.repository = RepositoryId([2; 16]);

    assert_eq!(repository(originals(&[2], &[1]), snapshot(2, PINNED)), Ok(REPOSITORY));
    assert_eq!(repository(originals(&[], &[1]), elsewhere.clone()), Ok(REPOSITORY));
    assert!(repository(originals(&[], &[1, 2]), snapshot(2, PINNED)).unwrap_err().contains("is pinned"));
    assert!(repository(originals(&[], &[1, 2]), elsewhere).unwrap_err().contains("different storages"));
    assert!(repository(originals(&[], &[]), snapshot(2, LISTED)).unwrap_err().contains("no snapshot"));
}

#[test]
fn only_existing_copies_can_be_left_out() {
    let storage = storage_with_copies(&["usb", "drawer"]);
    for (names, is_accepted) in [(["usb", "drawer"], true), (["usb", "drawr"], false), (["main", "usb"], false)] {
        let options = ErasureOptions { without_copy: names.map(String::from).to_vec(), ..ErasureOptions::default() };
        assert_eq!(check_storage(&storage, &options).is_ok(), is_accepted, "{names:?}");
    }
}

#[test]
fn an_archive_is_refused_before_any_original_is_forgotten() {
    let mut storage = storage_with_copies(&[]);
    storage.set_flag(StorageFlag::Archive, true);
    assert!(check_storage(&storage, &ErasureOptions::default()).is_err());
}

#[test]
fn the_grace_period_lasts_until_that_of_the_last_original_has_ended() {
    let ago = |secs: u64| UnixMillis(NOW.0 - secs * 1000);
    let by_admin = |secs: u64| forgotten(ForgottenBy::Admin, ago(secs));
    let grace = limits::GRACE_SECS;
    for (first, second, secs_left) in [
        (PURGED, LISTED, Some(grace)),
        (PURGED, forgotten(ForgottenBy::Policy(1), ago(2 * grace)), Some(grace)),
        (by_admin(100), by_admin(10), Some(grace - 10)),
        (by_admin(10), by_admin(2 * grace), Some(grace - 10)),
        (PURGED, forgotten(ForgottenBy::Owner, ago(grace - 1)), Some(1)),
        (PURGED, by_admin(grace), None),
        (PURGED, forgotten(ForgottenBy::AdminNow, NOW.plus_secs(5)), None),
    ] {
        let review = review_of(vec![snapshot(1, first), snapshot(2, second), snapshot(3, LISTED)]);
        let expected = secs_left.map(|secs| NOW.plus_secs(secs));
        assert_eq!(end_of_grace(&review, &originals(&[], &[1, 2]), NOW), expected, "{first:?} {second:?}");
    }
}

#[test]
fn a_forgotten_original_counts_until_it_is_purged() {
    let snapshots = vec![snapshot(1, PURGED), snapshot(2, FORGOTTEN), snapshot(3, LISTED), snapshot(4, FORGOTTEN)];
    assert_eq!(unpurged_originals(&review_of(snapshots), &originals(&[1, 2], &[3])), [id(2), id(3)]);
}

#[test]
fn an_original_that_the_command_omits_counts_until_it_is_purged_or_its_rewrite_is_rejected() {
    for (original, replacement_mark, counts) in [
        (LISTED, LISTED, true),
        (FORGOTTEN, LISTED, true),
        (EXPIRED, EXPIRED, true),
        (PURGED, LISTED, false),
        (LISTED, FORGOTTEN, false),
    ] {
        let review =
            review_of(vec![snapshot(1, LISTED), snapshot(2, original), linked(1, LISTED), linked(2, replacement_mark)]);
        let unnamed = originals(&[1], &[]).unnamed_originals(&review, REPOSITORY);
        assert_eq!(
            Vec::from_iter(unnamed),
            Vec::from_iter(counts.then_some(id(2))),
            "{original:?} {replacement_mark:?}"
        );
    }
}

#[test]
fn originals_wait_until_every_replacement_is_checked_and_whole() {
    let review = review_of(vec![
        snapshot(1, LISTED),
        snapshot(2, FORGOTTEN),
        snapshot(3, PURGED),
        snapshot(4, FORGOTTEN),
        replacement(1, LISTED),
        replacement(2, LISTED),
        replacement(3, LISTED),
        replacement(4, FORGOTTEN),
    ]);
    assert!(AwaitedReplacements::find(&review, &originals(&[3, 4], &[1])).is_none());

    let awaited = AwaitedReplacements::find(&review, &originals(&[1, 2, 3, 4], &[])).unwrap();
    let verdict = |through: u64, damaged: &[u8]| {
        let incomplete = |number: &u8| IncompleteSnapshot { snapshot: id(*number), chunks: 1, never_stored: false };
        let attest = Attest { through, epoch: 0, again: false, lacking: damaged.iter().map(incomplete).collect() };
        awaited.are_whole(&attest).ok()
    };
    assert_eq!(verdict(11, &[]), Some(false));
    assert_eq!(verdict(12, &[]), Some(true));
    assert_eq!(verdict(13, &[1, 13]), Some(true));
    assert_eq!(verdict(12, &[11]), None);
    assert_eq!(verdict(12, &[1, 12]), None);
}

#[test]
fn only_the_expired_snapshots_of_a_rewritten_series_are_forgotten_with_the_originals() {
    let other_series = SeriesId([2; 16]);
    let mut in_other_storage = snapshot(7, EXPIRED);
    in_other_storage.record.repository = RepositoryId([2; 16]);
    let review = review_of(vec![
        snapshot(1, EXPIRED),
        snapshot(2, EXPIRED),
        snapshot(3, LISTED),
        snapshot(4, PINNED),
        snapshot(5, FORGOTTEN),
        in_series(other_series, snapshot(6, EXPIRED)),
        in_other_storage,
        in_series(other_series, snapshot(8, FORGOTTEN)),
        snapshot(9, EXPIRED),
        replacement(1, LISTED),
        in_series(other_series, replacement(8, LISTED)),
    ]);
    let originals = originals(&[1, 8], &[]);
    let steps = originals.remaining_steps(&review).unwrap();
    assert_eq!(originals.expired_that_would_return(&review, &steps), [id(2), id(9)]);
}

#[test]
fn replacements_are_accepted_only_if_no_other_import_or_protection_is_affected() {
    let imported = |reviewed| kept_for(KeepReason::Imported, reviewed);
    let decide = |reason: KeepReason, other_imports: &[u8]| {
        let mut snapshots = vec![snapshot(1, LISTED), kept_for(reason, snapshot(3, LISTED))];
        snapshots.extend([1, 3].map(|number| imported(replacement(number, LISTED))));
        snapshots.extend(other_imports.iter().map(|number| imported(snapshot(*number, LISTED))));
        let review = review_of(snapshots);
        let steps = originals(&[1, 3], &[]).remaining_steps(&review).unwrap();
        decide_acceptance(&review, &steps)
    };
    assert_eq!(decide(KeepReason::Daily, &[]), ImportAcceptance::Through(lease(13)));
    assert_eq!(decide(KeepReason::Daily, &[14]), ImportAcceptance::Through(lease(13)));
    assert_eq!(decide(KeepReason::Daily, &[14, 12]), ImportAcceptance::NeedsPreview);
    for reason in [KeepReason::AtRisk, KeepReason::BeforeExclusion, KeepReason::HasMissingSource] {
        assert_eq!(decide(reason, &[]), ImportAcceptance::NeedsPreview, "{reason:?}");
    }

    let accepted = review_of(vec![snapshot(1, LISTED), imported(snapshot(2, LISTED)), replacement(1, LISTED)]);
    let steps = originals(&[1], &[]).remaining_steps(&accepted).unwrap();
    assert_eq!(decide_acceptance(&accepted, &steps), ImportAcceptance::Unneeded);
}
