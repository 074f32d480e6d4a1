//! Limits uploads to the rate that the policy allows at the current time of day.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use control::{
    policy::{Bandwidth, Values},
    schedule,
};
use env::{Clock, Env, store::Throttle};
use jiff::tz::TimeZone;
use tokio::sync::Mutex;

/// The most credit that accrues while idle, to make up for imprecise timers.
const SAVED_MAX: Duration = Duration::from_millis(50);

struct ByTheHour {
    clock: Arc<dyn Clock>,
    zone: TimeZone,
    bandwidth: Vec<Bandwidth>,
    /// The time at which more bytes may be sent. A waiter holds the mutex, so uploads take turns.
    free_at: Mutex<Duration>,
}

/// None if the policy sets no limit.
pub fn of(env: &Env, values: &Values) -> Option<Arc<dyn Throttle>> {
    let bandwidth = Some(values.bandwidth.clone()).filter(|all| !all.is_empty())?;
    let zone = values.time_zone.clone().unwrap_or_else(|| env.host.time_zone());
    Some(Arc::new(ByTheHour { clock: env.clock.clone(), zone, bandwidth, free_at: Mutex::default() }))
}

#[async_trait]
impl Throttle for ByTheHour {
    async fn admit(&self, bytes: usize) {
        let Some(rate) = Bandwidth::at(&self.bandwidth, schedule::civil(&self.zone, self.clock.now())) else { return };
        let mut free_at = self.free_at.lock().await;
        let now = self.clock.monotonic();
        *free_at = now.saturating_sub(SAVED_MAX).max(*free_at) + Duration::from_secs_f64(bytes as f64 / rate as f64);
        if let Some(wait) = free_at.checked_sub(now) {
            self.clock.sleep(wait).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[tokio::test]
    async fn bytes_take_the_time_that_the_hour_allows() {
        // The clock begins at midnight.
        for (limits, seconds) in
            [(["1MB", "00:00-06:00 2MB"], 5), (["1MB", "08:00-18:00 2MB"], 10), (["1MB", "none"], 0)]
        {
            let env = testing::env(Arc::default());
            let bandwidth = limits.map(|text| Bandwidth::parse(text).unwrap()).into();
            let throttle = of(&env, &Values { bandwidth, ..Values::default() }).unwrap();
            for _ in 0..100 {
                throttle.admit(100_000).await;
            }
            assert_eq!(env.clock.monotonic().as_secs_f64().round() as u64, seconds, "{limits:?}");
        }
    }
}
