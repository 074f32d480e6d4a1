use super::*;

const MB: f64 = 1e6;

fn without_work(at: Duration) -> WorkReading {
    WorkReading { at, work_seconds: 0.0 }
}

/// The sizes of a window in 30 rounds on a link with these rates, whose provider refuses more than `tolerated`.
fn sizes(configured: Option<usize>, connection_rate: f64, link_rate: f64, tolerated: usize) -> Vec<usize> {
    let mut window = TransferWindow::new(configured, 2, 0);
    let mut now = Duration::ZERO;
    let mut retries = 0;
    let round = |_| {
        let size = window.size();
        let transfers: Vec<TransferStart> = (0..size).map(|_| window.start(without_work(now))).collect();
        now += Duration::from_secs_f64(16.0 * MB / connection_rate.min(link_rate / size as f64));
        for started in transfers {
            retries += u64::from(size > tolerated);
            window.finish(started, without_work(now), Some(16_000_000), retries);
        }
        size
    };
    (0..30).map(round).collect()
}

#[test]
fn window_grows_until_the_link_is_full() {
    assert_eq!(sizes(None, 50.0 * MB, 800.0 * MB, 99)[..8], [4, 8, 16, 32, 16, 16, 16, 16]);
    assert_eq!(sizes(None, 50.0 * MB, 1e12, 99)[29], limits::TRANSFERS_MAX);
}

#[test]
fn window_stays_on_a_slow_link_and_at_a_configured_size() {
    assert_eq!(sizes(None, MB, 1e12, 99), [4; 30]);
    assert_eq!(sizes(Some(2), 50.0 * MB, 1e12, 99), [2; 30]);
}

#[test]
fn window_halves_once_for_each_throttled_round() {
    assert_eq!(sizes(None, 50.0 * MB, 1e12, 10)[..8], [4, 8, 16, 8, 8, 8, 8, 8]);
    assert_eq!(sizes(Some(16), 50.0 * MB, 1e12, 3)[..10], [16, 8, 4, 2, 2, 2, 2, 2, 4, 2]);
}

#[test]
fn a_fast_link_gets_no_further_memory_unless_more_cores_can_use_it() {
    for (cores, expected) in [(2, 3), (16, 8)] {
        let mut window = TransferWindow::new(None, cores, 0);
        for started in [(); 4].map(|()| window.start(WorkReading::default())) {
            window.finish(started, without_work(Duration::from_millis(600)), Some(64_000_000), 0);
        }
        assert_eq!(window.size(), 8);
        assert_eq!(window.transfers_needing_memory(), expected);
    }
}

/// Simulates downloads of 8 MB on two cores, and returns the transfers that have memory as each one ends. A download
/// keeps its memory until a core has processed it. `usual_ms` gives the times of the transfer and of that work for each
/// download, which noise changes by up to a half.
fn memory_of_downloads(seed: u8, usual_ms: impl Fn(usize) -> (u64, u64)) -> Vec<usize> {
    const CORES: usize = 2;
    const STEP: Duration = Duration::from_millis(5);
    let mut noise = blake3::Hasher::new().update(&[seed]).finalize_xof();
    let mut with_noise = |ms: u64| {
        let mut random = [0];
        noise.fill(&mut random);
        Duration::from_millis(ms * (128 + u64::from(random[0])) / 256)
    };

    let mut window = TransferWindow::new(None, CORES, 0);
    let mut now = WorkReading::default();
    let mut transfers: Vec<(TransferStart, Duration)> = Vec::new();
    let mut work_left: Vec<Duration> = Vec::new();
    let mut memory = Vec::new();
    while memory.len() < 400 {
        let (transfer_ms, work_ms) = usual_ms(memory.len());
        while transfers.len() + work_left.len() < window.transfers_needing_memory() {
            transfers.push((window.start(now), now.at + with_noise(transfer_ms)));
        }
        now.at += STEP;
        for left in work_left.iter_mut().take(CORES) {
            *left = left.saturating_sub(STEP);
            now.work_seconds += STEP.as_secs_f64();
        }
        work_left.retain(|left| !left.is_zero());
        for (started, _) in transfers.extract_if(.., |(_, end)| *end <= now.at) {
            window.finish(started, now, Some(8_000_000), 0);
            work_left.push(with_noise(work_ms));
            memory.push(window.transfers_needing_memory());
        }
    }
    memory
}

#[test]
fn busy_machine_gets_no_further_memory_from_noise_or_from_one_stall() {
    for seed in 0..50 {
        // No transfer is short enough for the link to count as fast.
        let memory = memory_of_downloads(seed, |number| if number == 100 { (3000, 400) } else { (300, 400) });
        assert!(memory.iter().all(|transfers| *transfers <= limits::TRANSFERS_INITIAL), "seed {seed}: {memory:?}");
    }
}

#[test]
fn distance_gets_memory_also_on_a_busy_machine() {
    for seed in 0..50 {
        for (work_ms, transfers_min) in [(20, 32), (400, 8)] {
            let memory = memory_of_downloads(seed, |_| (3000, work_ms));
            assert!(memory.iter().any(|transfers| *transfers >= transfers_min), "seed {seed}: {memory:?}");
        }
    }
}

#[test]
fn memory_is_taken_back_when_the_downloads_wait_for_the_disk() {
    for seed in 0..50 {
        let memory = memory_of_downloads(seed, |number| (1000, if number < 200 { 20 } else { 2000 }));
        assert!(memory[..200].contains(&16), "seed {seed}: {memory:?}");
        assert_eq!(memory[300..].iter().max(), Some(&NEARBY_TRANSFERS), "seed {seed}");
    }
}

#[test]
fn demand_returns_one_period_after_a_stretch_of_unchanged_files() {
    let mut demand = TransferDemand::new(2);
    let mut now = WorkReading::default();
    let mut transfer_seconds = 0.0;
    demand.record_start(now, transfer_seconds);
    for (seconds, running_transfers, running_tasks, expected) in
        [(2, 3.0, 0.1, 9), (600, 0.01, 2.0, 1), (2, 3.0, 0.1, 9)]
    {
        now.at += Duration::from_secs(seconds);
        now.work_seconds += seconds as f64 * running_tasks;
        transfer_seconds += seconds as f64 * running_transfers;
        for _ in 0..NEARBY_TRANSFERS {
            demand.record_finish(now, transfer_seconds);
        }
        assert_eq!(demand.transfers(), expected);
    }
}

#[test]
fn credit_that_is_in_use_is_taken_back_once_it_is_free() {
    let credit = MemoryCredit::new(100, 200);
    credit.resize_for_transfers(14, 10);
    let in_use = credit.permits.try_acquire_many(170).unwrap();
    credit.resize_for_transfers(4, 10);
    drop(in_use);
    credit.resize_for_transfers(4, 10);
    assert_eq!(credit.permits.available_permits(), 100);
}

#[test]
fn credit_follows_the_window_within_the_budget_of_the_machine() {
    assert_eq!([256, 1024, 16 << 10, 64 << 10].map(|mib| memory_budget(mib << 20) >> 20), [96, 128, 224, 512]);
    let credit = MemoryCredit::new(100, 200);
    for (transfers, bytes) in [(4, 100), (8, 140), (4, 100), (32, 200)] {
        credit.resize_for_transfers(transfers, 10);
        assert_eq!(credit.permits.available_permits(), bytes);
    }
}
