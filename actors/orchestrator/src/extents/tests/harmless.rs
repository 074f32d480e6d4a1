//! Twelve weeks of ordinary work, which must raise no alarm.

use super::{partial::compressed, split_chunks::DATABASE_CHUNKER, *};

#[tokio::test]
async fn a_growing_photo_library_is_never_held() {
    let mut machine = Machine::new();
    let mut count = 0;
    for day in 0..DAYS {
        // Every third week ends with a trip, and half of its photos are deleted on the next day.
        let added = if day % 21 == 0 { 30 } else { pick(day, 3) };
        if day % 21 == 1 {
            for number in count - 15..count {
                machine.remove(&format!("{}/{number}.jpg", number / 25));
            }
        }
        for number in count..count + added {
            machine.write(&format!("{}/{number}.jpg", number / 25), noise(number, 10_000));
        }
        count += added;
        machine.write("catalog.db", text(1000 + day, 5000 + 20 * count as usize));
        machine.back_up().await;
    }
    assert_eq!(machine.ever_held, BTreeSet::new());
}

/// Compression spreads each change over the rest of a file, so two dumps share no chunk.
#[tokio::test]
async fn daily_compressed_dumps_are_never_held() {
    for kept in [1, 7] {
        let mut machine = Machine::new();
        for day in 0..DAYS {
            let len = 100_000 + 300 * day + pick(day, 10_000);
            machine.write(&format!("dump-{day}.sql.gz"), noise(day, len as usize));
            if day >= kept {
                machine.remove(&format!("dump-{}.sql.gz", day - kept));
            }
            machine.back_up().await;
        }
        machine.assert_no_alarm();
    }
}

#[tokio::test]
async fn a_virtual_machine_image_is_never_held() {
    const LEN: usize = 600_000;
    let mut machine = Machine::new();
    let mut image = noise(0, LEN);
    for day in 0..DAYS {
        let mut overwrite = |seed: u64, offset: usize, len: usize| {
            image[offset..offset + len].copy_from_slice(&noise(seed, len));
        };
        // The guest is off on weekends. It writes its journal and swap space, scattered blocks, and a monthly update.
        if day % 7 < 5 {
            overwrite(1 + day, 0, LEN / 20);
            for seed in 1000 * day + 100..1000 * day + 102 + pick(day, 8) {
                overwrite(seed, pick(seed, LEN as u64 - 16) as usize, 16);
            }
        }
        if day % 28 == 15 {
            overwrite(500 + day, pick(day, LEN as u64 / 2) as usize, LEN / 5);
        }
        machine.write("guest.img", image.clone());
        machine.back_up().await;
    }
    machine.assert_no_alarm();
}

#[tokio::test]
async fn a_source_tree_is_held_only_at_its_first_switch_to_a_very_different_branch() {
    const FILES: u64 = 100;
    let mut machine = Machine::new();
    let mut revisions = [0; FILES as usize];
    let mut checked_out = [u64::MAX; FILES as usize];
    machine.write(".git/objects/pack", noise(0, 50_000));
    for day in 0..DAYS {
        revisions[pick(day, FILES) as usize] = day;
        machine.write(&format!(".git/objects/{day}"), noise(1 + day, 700));
        // Each feature branch differs in a fifth of the files, and the old release in four fifths.
        let feature = day / 10;
        for number in 0..FILES {
            let revision = match day % 10 {
                2 | 3 if number % 5 == feature % 5 => 100 + feature,
                7 if number % 5 != 0 => 200,
                _ => revisions[number as usize],
            };
            if std::mem::replace(&mut checked_out[number as usize], revision) != revision {
                machine.write(&format!("src/{}/{number}.rs", number / 10), text(1000 * revision + number, 3000));
            }
        }
        machine.back_up().await;
    }
    assert_eq!(machine.ever_held, BTreeSet::from([7]));
    assert_eq!(machine.changes.bases_to_hold(), BTreeSet::new(), "the switch back has ended the hold");
}

#[tokio::test]
async fn a_desktop_with_upgrades_a_browser_mail_and_builds_is_never_held() {
    let mut machine = Machine::before_first_backup(100);
    let mut kernel = None;
    let mut most_kept = 0;
    for day in 0..DAYS {
        let seed = |kind: u64, number: u64| (1 + day) * 100_000 + kind * 1000 + number;
        // Every third week, an upgrade replaces the kernel's modules, some programs and their manual pages.
        if day % 21 == 0 {
            for number in 0..220 {
                if let Some(old) = &kernel {
                    machine.remove(&format!("usr/modules/{old}/{number}.ko.xz"));
                }
                let module = compressed(b"\xfd7zXZ\0", seed(0, number), 700);
                machine.write(&format!("usr/modules/{day}/{number}.ko.xz"), module);
            }
            kernel = Some(day);
            for number in 0..30 {
                machine.write(&format!("usr/bin/{number}"), text(seed(1, number), 2000));
                machine.write(&format!("usr/man/{number}.gz"), compressed(b"\x1f\x8b\x08", seed(2, number), 800));
            }
        }
        // A browser rewrites its databases, and stores responses in Brotli, which has no signature.
        machine.write("browser/places.sqlite", text(seed(3, 0), 20_000));
        for number in 0..15 + pick(day, 15) {
            machine.write(&format!("browser/storage/{number}"), noise(seed(4, number), 800));
        }
        // Mail arrives, is read on the next day, and is partly deleted after a week.
        for number in 0..4 {
            machine.write(&format!("mail/new/{day}.{number}"), text(4 * day + number + 50_000, 900));
            if let Some(read) = day.checked_sub(1) {
                machine.remove(&format!("mail/new/{read}.{number}"));
                machine.write(&format!("mail/cur/{read}.{number}:2,S"), text(4 * read + number + 50_000, 900));
            }
        }
        if let Some(old) = day.checked_sub(7) {
            machine.remove(&format!("mail/cur/{old}.0:2,S"));
        }
        // A project is built anew on some days.
        if pick(500 + day, 6) == 0 {
            for number in 0..80 {
                machine.write(&format!("project/build/{number}.o"), text(seed(5, number), 900));
            }
        }
        machine.back_up().await;
        most_kept = most_kept.max(machine.changes.before_wiped_directories().len());
    }
    machine.assert_no_alarm();
    assert!((1..=2).contains(&most_kept), "{most_kept} snapshots stayed without an alert");
}

/// The database is quiet at first and on weekends. Its last day of each month rewrites a report table.
#[tokio::test]
async fn a_database_with_quiet_and_busy_days_is_never_held() {
    const PAGE: usize = 128;
    let mut machine = Machine::with_chunker(DATABASE_CHUNKER);
    let mut database = text(0, 2_000_000);
    for day in 0..DAYS {
        let pages = if day < 3 || day % 7 > 4 { 1 } else { 20 + pick(day, 200) };
        for seed in 1000 * (day + 1)..1000 * (day + 1) + pages {
            let offset = pick(seed, (database.len() / PAGE) as u64) as usize * PAGE;
            database[offset..offset + PAGE].copy_from_slice(&text(seed, PAGE));
        }
        if day % 28 == 27 {
            database[..200_000].copy_from_slice(&text(day, 200_000));
        }
        database.extend(text(500 + day, 10 * PAGE));
        machine.write("shop.db", database.clone());
        machine.write("shop.log", text(700 + day, 8000));
        machine.back_up().await;
    }
    machine.assert_no_alarm();
}

#[tokio::test]
async fn encrypted_dumps_that_begin_later_are_never_held() {
    for kept in [1, 7] {
        let mut machine = Machine::with_documents().await;
        for day in 0..DAYS {
            for database in 0..3 {
                machine.write(&format!("dumps/{database}-{day}.enc"), noise(9000 + 3 * day + database, 5000));
                if day >= kept {
                    machine.remove(&format!("dumps/{database}-{}.enc", day - kept));
                }
            }
            machine.back_up().await;
        }
        machine.assert_no_alarm();
    }
}

/// Some objects are built anew each day, all of them after a changed header, and none exists after a cleaning.
#[tokio::test]
async fn a_project_with_its_build_directory_is_never_held() {
    const FILES: u64 = 60;
    let mut machine = Machine::new();
    for number in 0..FILES {
        machine.write(&format!("src/{number}.c"), text(number, 3000));
        machine.write(&format!(".git/objects/{number}"), compressed(b"\x78\x01", number, 1500));
    }
    let mut is_built = false;
    for day in 0..DAYS {
        let seed = |number: u64| 1000 * (day + 1) + number;
        let edited = pick(day, FILES);
        machine.write(&format!("src/{edited}.c"), text(seed(100), 3000));
        machine.write(&format!(".git/objects/{}", FILES + day), compressed(b"\x78\x01", seed(101), 1500));
        let is_cleaned = day % 13 == 9;
        let builds_all = !is_built || pick(300 + day, 5) == 0;
        for number in (0..FILES).filter(|number| is_cleaned || builds_all || number % 10 == edited % 10) {
            if is_cleaned {
                machine.remove(&format!("build/{number}.o"));
            } else {
                machine.write(&format!("build/{number}.o"), text(seed(number), 3500));
            }
        }
        is_built = !is_cleaned;
        machine.back_up().await;
    }
    machine.assert_no_alarm();
}
