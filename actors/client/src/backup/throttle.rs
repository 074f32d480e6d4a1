//! Limits uploads to the rate that the policy allows at the current time of day.

use std::sync::Arc;

use actors_net::throttle::Pacer;
use async_trait::async_trait;
use control::{
    policy::{Bandwidth, Values},
    schedule,
};
use env::{Clock, Env, store::Throttle};
use jiff::tz::TimeZone;

struct ByTheHour {
    clock: Arc<dyn Clock>,
    zone: TimeZone,
    bandwidth: Vec<Bandwidth>,
    pacer: Pacer,
}

/// None if the policy sets no limit.
pub fn of(env: &Env, values: &Values) -> Option<Arc<dyn Throttle>> {
    let bandwidth = Some(values.bandwidth.clone()).filter(|all| !all.is_empty())?;
    let zone = values.time_zone.clone().unwrap_or_else(|| env.host.time_zone());
    Some(Arc::new(ByTheHour { clock: env.clock.clone(), zone, bandwidth, pacer: Pacer::default() }))
}

#[async_trait]
impl Throttle for ByTheHour {
    async fn admit(&self, bytes: usize) {
        let Some(rate) = Bandwidth::at(&self.bandwidth, schedule::civil(&self.zone, self.clock.now())) else { return };
        self.pacer.admit(&*self.clock, bytes, rate).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bytes_take_the_time_that_the_hour_allows() {
        // The clock begins at midnight.
        for (limits, seconds) in
            [(["1MB", "00:00-06:00 2MB"], 5), (["1MB", "08:00-18:00 2MB"], 10), (["1MB", "none"], 0)]
        {
            let env = testkit::env(Arc::default());
            let bandwidth = limits.map(|text| Bandwidth::parse(text).unwrap()).into();
            let throttle = of(&env, &Values { bandwidth, ..Values::default() }).unwrap();
            for _ in 0..100 {
                throttle.admit(100_000).await;
            }
            assert_eq!(env.clock.monotonic().as_secs_f64().round() as u64, seconds, "{limits:?}");
        }
    }
}
