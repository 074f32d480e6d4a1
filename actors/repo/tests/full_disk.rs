//! Tests of restores to a disk that is too small.

use std::path::Path;

use env::files::UNFINISHED_FILE_MODE;
use repo::OverwritePolicy;

use crate::support::{World, noise};

const MIB: usize = 1 << 20;

#[tokio::test]
async fn full_disk_restores_files_that_fit_and_fetches_little_else() {
    let mut world = World::new();
    for number in 0..60 {
        world.files.write(format!("/src/a/f{number:02}"), noise(number, MIB));
        world.files.write(format!("/src/b/f{number:02}"), noise(number + 100, 1000));
    }
    world.files.change("/src/a", |metadata| metadata.mode = 0o755);
    world.backup(&["/src"]).await;
    world.files.limit_free_space(5 * MIB + MIB / 2);
    let full = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!((full.files, full.no_space_problems, full.problems.count), (65, 55, 55), "{full:?}");
    assert!(full.bytes_fetched < 50 * MIB as u64, "{} bytes were fetched", full.bytes_fetched);
    assert_eq!(world.files.metadata("/out/a".as_ref()).unwrap().mode, 0o755);

    world.files.limit_free_space(usize::MAX);
    let rest = world.restore_over(Some("/src"), "/out", OverwritePolicy::IfChanged).await;
    assert_eq!((rest.files, rest.unchanged, rest.problems.count), (55, 65, 0));
    assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
}

#[tokio::test]
async fn a_large_file_is_not_fetched_to_its_end_and_leaves_its_room_to_small_ones() {
    let mut world = World::new();
    world.files.write("/src/large", noise(1, 100 * MIB));
    for number in 0..100 {
        world.files.write(format!("/src/small{number}"), noise(number + 100, 100_000));
    }
    world.backup(&["/src"]).await;
    world.files.limit_free_space(12 * MIB);
    let full = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!((full.files, full.no_space_problems, full.problems.count), (100, 1, 1), "{full:?}");
    assert_eq!(full.problems.listed[0].path, "/out/large");
    assert!(full.bytes_fetched < 80 * MIB as u64, "{} bytes were fetched", full.bytes_fetched);
    let names = world.files.seen("/out");
    assert!(names.keys().all(|name| name.to_string_lossy().starts_with("small")), "{:?}", names.keys());
}

#[tokio::test]
async fn small_files_get_disk_space_before_a_large_one() {
    let mut world = World::new();
    world.files.write("/src/a", noise(1, MIB));
    world.files.write("/src/large", noise(2, 100 * MIB));
    world.backup(&["/src"]).await;
    // A little more than the large one's part of the first wave.
    world.files.limit_free_space(7 * MIB + MIB / 2);
    // Simulate another writer taking the space first.
    world.files.refuse_at_end(1);
    let full = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!((full.files, full.no_space_problems, full.problems.count), (1, 1, 1), "{full:?}");
    assert_eq!(world.files.read("/out/a"), noise(1, MIB));
    assert_eq!(world.files.seen("/out").len(), 1);
}

#[tokio::test]
async fn a_hole_takes_no_room() {
    let mut world = World::new();
    world.files.write_sparse("/src/image", 100 * MIB as u64, &[(50 * MIB as u64, noise(1, 1000))]);
    world.backup(&["/src"]).await;
    world.files.limit_free_space(MIB);
    let whole = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!((whole.files, whole.no_space_problems, whole.problems.count), (1, 0, 0), "{whole:?}");
    assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
}

#[tokio::test]
async fn file_over_the_size_limit_is_not_fully_fetched() {
    let mut world = World::new();
    world.files.write("/src/a", noise(1, 100 * MIB));
    world.files.write("/src/b", noise(2, 1000));
    world.backup(&["/src"]).await;
    world.files.limit_length(4 * MIB as u64);
    let cut = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!((cut.files, cut.no_space_problems, cut.problems.count), (1, 0, 1), "{cut:?}");
    assert!(cut.bytes_fetched < 80 * MIB as u64, "{} bytes were fetched", cut.bytes_fetched);
    assert_eq!(world.files.seen("/out").len(), 1);
}

#[tokio::test]
async fn write_back_error_is_reported() {
    let mut world = World::new();
    world.files.write("/src/f", noise(1, 1000));
    world.backup(&["/src"]).await;
    world.files.break_disk();
    let reported = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!((reported.files, reported.problems.count), (1, 1), "{reported:?}");
    assert!(reported.problems.listed[0].reason.contains("could not be flushed"), "{reported:?}");
}

#[tokio::test]
async fn an_error_that_only_an_early_flush_receives_is_reported() {
    let mut world = World::new();
    // Six waves, so that a flush starts before the last one.
    world.files.write("/src/f", vec![7; 48 * MIB]);
    world.backup(&["/src"]).await;
    world.files.break_disk();
    let outcome = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!((outcome.files, outcome.problems.count), (1, 1), "{outcome:?}");
    assert!(outcome.problems.listed[0].reason.contains("could not be flushed"), "{outcome:?}");
}

#[tokio::test]
async fn full_disk_is_detected_when_a_file_is_finished() {
    let mut world = World::new();
    world.files.write("/src/f", noise(1, 30_000));
    world.backup(&["/src"]).await;
    world.files.refuse_at_end(2);
    let full = world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!((full.files, full.no_space_problems, full.problems.count), (0, 1, 1), "{full:?}");
    assert!(world.files.seen("/out").is_empty());

    world.files.write("/out/f", "what was there");
    world.files.refuse_at_end(2);
    let full = world.restore_over(Some("/src"), "/out", OverwritePolicy::Always).await;
    assert_eq!((full.files, full.no_space_problems, full.problems.count), (0, 1, 1), "{full:?}");
    assert_eq!(world.files.read("/out/f"), b"what was there");
    assert_eq!(world.files.seen("/out").len(), 1);

    // Another writer may have used the space only temporarily.
    world.files.refuse_at_end(1);
    let restored = world.restore_over(Some("/src"), "/out", OverwritePolicy::Always).await;
    assert_eq!((restored.files, restored.no_space_problems, restored.problems.count), (1, 0, 0), "{restored:?}");
    assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
}

#[tokio::test]
async fn stale_temporary_file_is_removed_even_if_no_new_one_is_needed() {
    let mut world = World::new();
    world.files.write("/src/f", noise(1, 30_000));
    world.files.write("/src/g", noise(2, 30_000));
    world.backup(&["/src"]).await;
    world.restore(Some("/src"), "/out").await.unwrap();
    world.files.unlink("/out/f");
    let draft = format!("/out/.nuthatch-restore-{}", &blake3::hash(b"f").to_hex()[..16]);
    world.files.write(&draft, "begun");
    world.files.change(&draft, |metadata| metadata.mode = UNFINISHED_FILE_MODE);
    let rest = world.restore_over(Some("/src"), "/out", OverwritePolicy::IfChanged).await;
    assert_eq!((rest.files, rest.unchanged, rest.problems.count), (1, 1, 0));
    assert!(world.files.metadata(Path::new(&draft)).is_err());
}
