//! Attacks and ordinary changes that spare most of a series.

use super::*;

/// Random bytes behind the signature of a compressed format.
pub(super) fn compressed(signature: &[u8], seed: u64, len: usize) -> Vec<u8> {
    [signature, &noise(seed, len)].concat()
}

impl Machine {
    /// A machine whose documents are a small part of its bytes and chunks, with three ordinary days behind it.
    async fn with_photos(documents: u64) -> Self {
        let mut machine = Self::before_first_backup(documents);
        for _ in 0..3 {
            assert_eq!(machine.back_up().await, NONE);
        }
        machine
    }

    pub(super) fn before_first_backup(documents: u64) -> Self {
        let machine = Self::new();
        for number in 0..100 {
            machine.write(&format!("photos/{number}.jpg"), compressed(b"\xff\xd8\xff", number, 30_000));
        }
        for number in 0..documents {
            machine.write_note(number, text(number, 900));
        }
        machine
    }

    fn write_note(&self, number: u64, content: Vec<u8>) {
        self.write(&format!("notes/{}/{number}", number / 50), content);
    }
}

#[tokio::test]
async fn encrypted_documents_beside_photos_are_held_until_they_are_restored() {
    let mut machine = Machine::with_photos(25).await;
    for number in 0..25 {
        machine.remove(&format!("notes/0/{number}"));
        machine.write(&format!("notes/0/{number}.locked"), compressed(b"Salted__", 7000 + number, 900));
    }
    for number in 0..30 {
        machine.write(&format!("notes/{number}/README"), text(9000, 600));
    }
    assert_eq!(machine.back_up().await, [3]);
    assert_eq!(machine.back_up().await, [3]);
    for number in 0..25 {
        machine.write_note(number, text(number, 900));
    }
    assert_eq!(machine.back_up().await, NONE);
}

#[tokio::test]
async fn a_rotation_hides_no_partial_attack() {
    for has_same_lengths in [false, true] {
        let mut machine = Machine::with_photos(25).await;
        machine.rotate();
        assert_eq!(machine.back_up().await, NONE);
        for number in 0..25 {
            if has_same_lengths {
                let mut photo = compressed(b"\xff\xd8\xff", number, 30_000);
                photo[..600].copy_from_slice(&noise(7000 + number, 600));
                machine.write(&format!("photos/{number}.jpg"), photo);
            } else {
                machine.write_note(number, noise(7000 + number, 900));
            }
        }
        assert_eq!(machine.back_up().await, [4]);
    }
}

#[tokio::test]
async fn encrypted_files_that_a_rotation_stores_again_hold_nothing() {
    for days_later in [0, 10] {
        let mut machine = Machine::with_photos(60).await;
        let write_vault = |machine: &Machine| {
            for number in 0..25 {
                machine.write(&format!("vault/{number}"), noise(7000 + number, 900));
            }
        };
        write_vault(&machine);
        machine.back_up().await;
        machine.rotate();
        for _ in 0..days_later {
            machine.back_up().await;
        }
        write_vault(&machine);
        for number in 0..30 {
            machine.write_note(number, text(500 + number, 800));
        }
        assert_eq!(machine.back_up().await, NONE);
    }
}

#[tokio::test]
async fn new_encrypted_files_and_unrelated_deletions_hold_nothing() {
    let mut machine = Machine::with_photos(60).await;
    for number in 0..30 {
        machine.write(&format!("photos/attachment-{number}"), noise(7000 + number, 900));
    }
    for number in 0..40 {
        machine.remove(&format!("notes/0/{number}"));
    }
    assert_eq!(machine.back_up().await, NONE);
}

#[tokio::test]
async fn videos_whose_start_is_encrypted_are_held() {
    let mut machine = Machine::new();
    let video = |number| compressed(b"\0\0\0\x20ftypisom", number, 200_000);
    for number in 0..10 {
        machine.write(&format!("{number}.mp4"), video(number));
    }
    for _ in 0..3 {
        assert_eq!(machine.back_up().await, NONE);
    }
    for number in 0..10 {
        let mut content = video(number);
        content[..600].copy_from_slice(&noise(100 + number, 600));
        machine.write(&format!("{number}.mp4"), content);
    }
    assert_eq!(machine.back_up().await, [3]);
}

#[tokio::test]
async fn replaced_directories_stay_for_thirty_days_whatever_the_client_counts() {
    let mut machine = Machine::with_photos(250).await;
    for number in 0..250 {
        machine.write_note(number, compressed(b"PK\x03\x04", 7000 + number, 900));
    }
    for _ in 0..=30 {
        assert_eq!(machine.back_up().await, NONE);
        assert_eq!(machine.changes.before_wiped_directories(), BTreeSet::from([3]));
    }
    machine.back_up().await;
    assert_eq!(machine.changes.before_wiped_directories(), BTreeSet::new());
}

#[tokio::test]
async fn deleted_and_moved_directories_do_not_stay() {
    let mut machine = Machine::with_photos(500).await;
    for number in 0..500 {
        machine.remove(&format!("notes/{}/{number}", number / 50));
        if number < 250 {
            machine.write(&format!("archive/{}/{number}", number % 7), text(number, 900));
        }
    }
    assert_eq!(machine.back_up().await, NONE);
    assert_eq!(machine.changes.before_wiped_directories(), BTreeSet::new());
}
