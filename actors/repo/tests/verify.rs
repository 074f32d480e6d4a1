//! Tests that verify finds each kind of damage, and names the object and the affected files.

use std::{collections::BTreeSet, sync::Arc};

use protocol::{format::HEADER_LEN, limits, names::ObjectName, record::Chunker};
use repo::{DamageImpact, ReadData, RepoError, RunProgress, VerifyReport, VerifyRun};

use crate::support::{World, noise};

async fn sample() -> World {
    let mut world = World::new();
    for number in 0..30 {
        world.files.write(format!("/src/f{number:02}"), noise(number, 40_000));
    }
    world.backup(&["/src"]).await;
    world
}

fn data_pack(world: &World) -> String {
    let packs = world.objects.paths("/pack/");
    packs.into_iter().max_by_key(|path| world.objects.bytes(path)).unwrap()
}

fn tree_pack(world: &World) -> String {
    let packs = world.objects.paths("/pack/");
    packs.into_iter().min_by_key(|path| world.objects.bytes(path)).unwrap()
}

async fn verify_as(world: &World, read: ReadData) -> Result<VerifyReport, RepoError> {
    verify_some(world, world.history.iter().map(|outcome| outcome.commit_facts.object).collect(), read).await
}

async fn verify_some(world: &World, snapshots: Vec<ObjectName>, read: ReadData) -> Result<VerifyReport, RepoError> {
    let job = VerifyRun {
        snapshots,
        segments: repo::IndexSegments { may_use_suspects: true, ..world.segments() },
        read_data: read,
        memory_bytes: limits::MEMORY_BYTES_MIN,
        downloads: Some(4),
        cancel: repo::CancellationToken::new(),
    };
    repo::verify(world.context.clone(), job, Arc::new(RunProgress::default())).await
}

/// The one damage found, and what it costs.
fn only(report: &VerifyReport) -> (&str, DamageImpact, &[String]) {
    assert_eq!(report.damages_count, 1, "{report:?}");
    let damage = &report.damages[0];
    (&damage.object, damage.impact, &damage.files)
}

#[tokio::test]
async fn both_ends_of_every_pack_are_checked() {
    for pack in [data_pack, tree_pack] {
        // The magic, the length, the sealed table, the trailer's length, key number and version, its magic.
        for at in [0, 9, 13, -100, -30, -24, -20, -16, -9, -1_i64] {
            let world = sample().await;
            let path = pack(&world);
            world.objects.damage(&path, |bytes| {
                let offset = if at < 0 { bytes.len() - at.unsigned_abs() as usize } else { at as usize };
                bytes[offset] ^= 4;
            });
            let report = world.verify_metadata().await;
            assert_eq!(only(&report), (path.as_str(), DamageImpact::Nothing, only(&report).2), "at {at}");
            assert!(!report.damages[0].files.is_empty());
            assert_eq!(world.restore(None, "/out").await.unwrap().problems.count, 0, "nothing was lost by it");
        }
    }
}

#[tokio::test]
async fn a_restore_reports_a_lost_or_damaged_commit() {
    for is_lost in [true, false] {
        let world = sample().await;
        let path = world.objects.paths("/snapshot/").remove(0);
        if is_lost {
            world.objects.remove(&path)
        } else {
            world.objects.damage(&path, |bytes| bytes[HEADER_LEN] ^= 4)
        }
        assert!(world.restore(None, "/out").await.is_err());
        let found: Vec<String> =
            world.context.damaged_objects.found_by_this_run().iter().map(ToString::to_string).collect();
        assert_eq!(found, [path]);
    }
}

#[tokio::test]
async fn a_bad_sector_costs_what_lies_on_it() {
    // In the middle of file contents, in the table behind them, and in the table behind trees.
    for (pack, before_end, lost) in
        [(data_pack as fn(&World) -> String, 600_000, 1), (data_pack, 70, 0), (tree_pack, 70, 0)]
    {
        let world = sample().await;
        let path = pack(&world);
        *world.objects.bad_sector.lock().unwrap() =
            Some((path.clone(), world.objects.bytes(&path) as u64 - before_end));
        world.cache.pages.lock().unwrap().clear();
        let mut job = world.restore_job(None, "/out");
        job.segments.may_use_suspects = true;
        let restored = repo::restore(world.context.clone(), job, Arc::default()).await.unwrap();
        assert_eq!((restored.problems.count, restored.files), (lost, 30 - lost), "{restored:?}");
        world.cache.pages.lock().unwrap().clear();
        let report = verify_as(&world, ReadData::All).await.unwrap();
        let cost = if lost > 0 { DamageImpact::Files } else { DamageImpact::Nothing };
        assert_eq!((only(&report).0, only(&report).1), (path.as_str(), cost), "{report:?}");
    }
}

#[tokio::test]
async fn packs_that_were_cut_or_swapped_are_found() {
    let mut world = sample().await;
    world.files.write("/src/more", noise(99, 500_000));
    world.backup(&["/src"]).await;
    let path = data_pack(&world);
    let whole = world.objects.objects.lock().unwrap()[&path].clone();
    world.objects.damage(&path, |bytes| bytes.truncate(bytes.len() / 2));
    let report = world.verify_all_data().await;
    let (object, cost, files) = only(&report);
    assert_eq!((object, cost), (path.as_str(), DamageImpact::Files), "{report:?}");
    assert!(!files.is_empty());
    // Another pack of the same client under its name.
    let other = world.objects.paths("/pack/").into_iter().find(|other| *other != path).unwrap();
    let swapped = world.objects.objects.lock().unwrap()[&other].clone();
    world.objects.damage(&path, |bytes| *bytes = swapped.to_vec());
    assert_eq!(only(&world.verify_all_data().await).0, path);
    world.objects.damage(&path, |bytes| *bytes = [&whole[..], b"more"].concat());
    assert!(world.verify_all_data().await.is_intact(), "what stands behind a pack is never read");
    world.objects.damage(&path, |bytes| *bytes = whole[..HEADER_LEN].to_vec());
    assert_eq!(only(&world.verify_metadata().await).0, path);
}

#[tokio::test]
async fn damaged_data_is_found_by_reading_it_and_named_by_file() {
    let world = sample().await;
    let path = data_pack(&world);
    world.objects.damage(&path, |bytes| bytes[300_000] ^= 1);
    assert!(world.verify_metadata().await.is_intact());
    let report = world.verify_all_data().await;
    assert_eq!((only(&report).0, only(&report).1, only(&report).2.len()), (path.as_str(), DamageImpact::Files, 1));
    assert_eq!(report.packs_read, 1);
    assert_eq!(report.packs_read_named, std::slice::from_ref(&path));
    // A second snapshot, made without knowing of the first, stored it again.
    let mut second = world.job(&["/src"]);
    second.lease.view.own = Vec::new();
    second.lease.parent = None;
    let second = world.try_backup(second).await.unwrap();
    let mut own = [world.segments().own, second.commit_facts.segments.clone()].concat();
    let verify = async |own: &[protocol::names::ObjectName], read| {
        let job = VerifyRun {
            snapshots: vec![second.commit_facts.object],
            segments: repo::IndexSegments { own: own.to_vec(), ..Default::default() },
            read_data: read,
            memory_bytes: limits::MEMORY_BYTES_MIN,
            downloads: Some(1),
            cancel: repo::CancellationToken::new(),
        };
        let context = repo::RepoContext { damaged_objects: Arc::default(), ..world.context.clone() };
        repo::verify(context, job, Arc::default()).await.unwrap()
    };
    // The newest segment is asked first.
    assert!(verify(&own, ReadData::All).await.is_intact());
    own.reverse();
    let report = verify(&own, ReadData::All).await;
    assert_eq!((only(&report).0, only(&report).1), (path.as_str(), DamageImpact::Nothing), "{report:?}");
    // Neither does a pack that cannot be read at all.
    *world.objects.unreadable.lock().unwrap() = Some(path.clone());
    for read in [ReadData::Nothing, ReadData::All] {
        let report = verify(&own, read).await;
        assert_eq!((only(&report).0, only(&report).1), (path.as_str(), DamageImpact::Nothing), "{report:?}");
    }
}

/// The pack must be reported by name, so that the next backup does not rely on it.
#[tokio::test]
async fn a_pack_of_directories_that_is_gone_is_named() {
    let world = sample().await;
    let path = tree_pack(&world);
    world.objects.remove(&path);
    let (report, found) = world.verify_with_suspects(ReadData::Nothing).await;
    assert!(report.damages.iter().any(|damage| damage.reason.contains(&path)), "{report:?}");
    assert!(found.contains(&path), "{found:?}");
}

#[tokio::test]
async fn files_in_a_pack_that_cannot_be_read_are_lost_though_no_data_was_asked_for() {
    let world = sample().await;
    let path = data_pack(&world);
    *world.objects.unreadable.lock().unwrap() = Some(path.clone());
    let (report, found) = world.verify_with_suspects(ReadData::Nothing).await;
    assert_eq!((only(&report).0, only(&report).1), (path.as_str(), DamageImpact::Files), "{report:?}");
    assert_eq!(found, std::slice::from_ref(&path));
    // Likewise one of which little is left.
    *world.objects.unreadable.lock().unwrap() = None;
    world.objects.damage(&path, |bytes| bytes.truncate(100));
    let (report, found) = world.verify_with_suspects(ReadData::Nothing).await;
    assert_eq!((only(&report).0, only(&report).1), (path.as_str(), DamageImpact::Files), "{report:?}");
    assert_eq!(found, [path]);
}

#[tokio::test]
async fn a_damaged_index_costs_all_files() {
    let world = sample().await;
    let path = world.objects.paths("/index/").remove(0);
    let whole = world.objects.objects.lock().unwrap()[&path].clone();
    for change in [0, 1, 2] {
        world.objects.damage(&path, |bytes| match change {
            0 => bytes[200] ^= 1,
            1 => bytes.truncate(200),
            _ => bytes.clear(),
        });
        let (report, found) = world.verify_with_suspects(ReadData::Nothing).await;
        let damage = report.damages.iter().find(|damage| damage.object == path);
        let damage = damage.unwrap_or_else(|| panic!("{path} {change}: {report:?}"));
        assert!(found.contains(&path));
        assert_eq!(damage.impact, DamageImpact::Files, "{report:?}");
        world.objects.damage(&path, |bytes| *bytes = whole.to_vec());
    }
    assert!(world.verify_all_data().await.is_intact());
}

#[tokio::test]
async fn a_lost_segment_is_one_damage_however_many_chunks_it_knew() {
    let world = sample().await;
    let path = world.objects.paths("/index/").remove(0);
    world.objects.remove(&path);
    let report = world.verify_all_data().await;
    assert!(report.damages.iter().any(|damage| damage.object == path), "{report:?}");
    assert!(report.damages_count <= 2, "{report:?}");
    world.cache.pages.lock().unwrap().clear();
    let outcome = world.restore(None, "/out").await.unwrap();
    assert!(outcome.is_empty() && outcome.problems.count == 1, "{outcome:?}");
    let name = path.rsplit('/').next().unwrap();
    assert!(outcome.problems.listed[0].reason.contains(name), "{outcome:?}");
}

#[tokio::test]
async fn a_segment_that_a_snapshot_does_not_need_is_checked_as_well() {
    let mut world = World::new();
    world.files.write("/src/a", noise(1, 100_000));
    world.backup(&["/src"]).await;
    let path = world.objects.paths("/index/").remove(0);
    world.files.write("/other/b", noise(2, 100_000));
    world.backup(&["/other"]).await;
    world.cache.pages.lock().unwrap().clear();
    world.objects.damage(&path, |bytes| bytes[60] ^= 1);
    let last = world.history.last().unwrap().commit_facts.object;
    let report = verify_some(&world, vec![last], ReadData::Nothing).await.unwrap();
    assert_eq!(only(&report).0, path);
}

#[tokio::test]
async fn a_lost_commit_costs_its_snapshot() {
    let mut world = sample().await;
    world.files.write("/src/more", "more");
    world.backup(&["/src"]).await;
    let path = world.objects.paths("/snapshot/").remove(0);
    world.objects.remove(&path);
    let report = world.verify_metadata().await;
    assert_eq!((only(&report).0, only(&report).1), (path.as_str(), DamageImpact::Snapshot));
    assert_eq!(report.snapshots, 2);
}

#[tokio::test]
async fn a_sample_reads_some_packs_and_says_which() {
    let chunker = Chunker { min: 64 << 10, average: 256 << 10, max: 1 << 20 };
    let mut world = World::with_chunker(chunker);
    for number in 0..6 {
        world.files.write(format!("/src/f{number}"), noise(number, 300_000));
        world.backup(&["/src"]).await;
    }
    let data: BTreeSet<String> =
        world.objects.paths("/pack/").into_iter().filter(|path| world.objects.bytes(path) > 290_000).collect();
    assert_eq!(data.len(), 6);
    let all = verify_as(&world, ReadData::All).await.unwrap();
    assert_eq!((all.packs_read, all.packs, all.bytes_read), (6, 12, 1_800_000));
    let mut seen = BTreeSet::new();
    for _ in 0..40 {
        let report = verify_as(&world, ReadData::Sample(0.25)).await.unwrap();
        assert!(report.is_intact() && report.packs == 12);
        assert!((1..=2).contains(&report.packs_read), "{report:?}");
        let read: BTreeSet<String> = report.packs_read_named.into_iter().collect();
        assert_eq!(report.bytes_read, 300_000 * read.len() as u64);
        seen.extend(read);
    }
    assert!(data.is_subset(&seen), "in the long run all are read");
    // However small the part, something is read.
    let report = verify_as(&world, ReadData::Sample(0.0001)).await.unwrap();
    assert_eq!((report.packs_read, report.packs, report.snapshots), (1, 12, 6));
    // Damage in the sample is detected.
    for path in &data {
        world.objects.damage(path, |bytes| bytes[100_000] ^= 1);
    }
    let report = verify_as(&world, ReadData::Sample(0.9)).await.unwrap();
    assert!(report.damages_count >= 4, "{report:?}");
}

#[tokio::test]
async fn successive_slices_find_one_flipped_bit_in_any_pack_within_one_period() {
    const PERCENT: u8 = 25;
    let mut world = World::with_chunker(Chunker { min: 64 << 10, average: 256 << 10, max: 1 << 20 });
    for number in 0..8 {
        world.files.write(format!("/src/f{number}"), noise(number, 100_000));
        world.backup(&["/src"]).await;
    }
    let newest = world.history.last().unwrap().commit_facts.object;
    let mut data = world.objects.paths("/pack/");
    data.retain(|path| world.objects.bytes(path) > 100_000);
    assert_eq!(data.len(), 8);

    for path in &data {
        world.objects.damage(path, |bytes| bytes[50_000] ^= 1);
        let check = async |from| {
            verify_some(&world, vec![newest], ReadData::Slice { from, percent: PERCENT, bytes_min: 0 }).await
        };
        let mut report = check(7).await.unwrap();
        for _ in 1..100 / PERCENT {
            if !report.is_intact() {
                break;
            }
            // A check that has passed counts only the packs that it read, and the damaged one is not among them.
            assert_eq!((report.bytes_read, report.bytes), (100_000 * report.packs_read, 800_000));
            assert!(!report.packs_read_named.contains(path));
            report = check(report.next_slice.unwrap()).await.unwrap();
        }
        assert_eq!(only(&report).0, path);

        // The smallest slice after a failure reads the damaged pack again.
        let again = ReadData::Slice { from: report.next_slice.unwrap(), percent: 1, bytes_min: 0 };
        assert_eq!(only(&verify_some(&world, vec![newest], again).await.unwrap()).0, path);
        world.objects.damage(path, |bytes| bytes[50_000] ^= 1);
    }
}

#[tokio::test]
async fn slice_is_widened_to_its_floor_and_counts_no_pack_twice() {
    let mut world = World::with_chunker(Chunker { min: 64 << 10, average: 256 << 10, max: 1 << 20 });
    for number in 0..8 {
        world.files.write(format!("/src/f{number}"), noise(number, 100_000));
        world.backup(&["/src"]).await;
    }
    let check = async |slice| verify_as(&world, slice).await.unwrap();

    for percent in [1, 50] {
        let all = check(ReadData::Slice { from: 7, percent, bytes_min: u64::MAX }).await;
        assert_eq!((all.bytes_read, all.bytes, all.packs_read, all.next_slice), (800_000, 800_000, 8, Some(7)));
    }
    let widened = check(ReadData::Slice { from: 7, percent: 1, bytes_min: 400_000 }).await;
    let half = check(ReadData::Slice { from: 7, percent: 50, bytes_min: 0 }).await;
    assert_eq!((widened.bytes_read, widened.next_slice), (half.bytes_read, half.next_slice));
    assert_eq!(check(ReadData::Slice { from: 7, percent: 0, bytes_min: u64::MAX }).await.bytes_read, 0);
}

#[tokio::test]
async fn check_reads_the_data_of_older_snapshots_and_walks_shared_directories_once() {
    let mut world = World::new();
    for number in 0..50 {
        world.files.write(format!("/src/unchanged/f{number}"), noise(number, 10));
    }
    world.files.write("/src/changing/file", noise(100, 300_000));
    world.backup(&["/src"]).await;
    let old_data = data_pack(&world);
    world.files.write("/src/changing/file", noise(101, 100_000));
    world.backup(&["/src"]).await;

    let everything = ReadData::Slice { from: 0, percent: 100, bytes_min: 0 };
    let checked = verify_as(&world, everything).await.unwrap();
    let verified = verify_as(&world, ReadData::All).await.unwrap();
    assert_eq!((checked.bytes_read, checked.entries + 50), (verified.bytes, verified.entries));

    world.objects.damage(&old_data, |bytes| bytes[150_000] ^= 1);
    assert_eq!(only(&verify_as(&world, everything).await.unwrap()).0, old_data);
}

/// Each attempt would use up the whole retry budget.
#[tokio::test]
async fn a_table_of_a_segment_that_cannot_be_read_is_tried_once() {
    let mut world = World::new();
    world.files.write("/src/large", noise(1, 3_000_000));
    world.backup(&["/src"]).await;
    let path = world.objects.paths("/index/").remove(0);
    let segment = world.objects.objects.lock().unwrap()[&path].clone();
    // Of the segment only its head is in the cache.
    let is_table = |page: &[u8]| segment.windows(page.len()).skip(1).any(|part| part == page);
    world.cache.pages.lock().unwrap().retain(|_, page| !is_table(page));
    *world.objects.bad_sector.lock().unwrap() = Some((path.clone(), segment.len() as u64 - 1));
    let tries = || world.objects.refused.load(std::sync::atomic::Ordering::SeqCst);
    let _ = world.restore(None, "/out").await;
    assert!((1..3).contains(&tries()), "{}", tries());
}
