//! Limits uploads to the rate that the policy allows at the current time of day.

use actors_net::{shared::SingleWriter, throttle::RatePacer};
use control::{
    policy::{BandwidthLimit, Values},
    schedule,
};
use env::{Env, store::Throttle};
use jiff::tz::TimeZone;

/// The limit of one backup. It can change while uploads are running.
pub struct PolicyThrottle {
    env: Env,
    /// None if the policy sets no limit.
    limits: SingleWriter<Option<(TimeZone, Vec<BandwidthLimit>)>>,
    pacer: RatePacer,
}

impl PolicyThrottle {
    pub fn new(env: &Env, values: &Values) -> Self {
        let throttle = Self { env: env.clone(), limits: SingleWriter::new(None), pacer: RatePacer::default() };
        throttle.set_limits(values);
        throttle
    }

    /// Replaces the limits with those of this policy.
    pub fn set_limits(&self, values: &Values) {
        let zone = || values.time_zone.clone().unwrap_or_else(|| self.env.host.time_zone());
        let current = (!values.bandwidth.is_empty()).then(|| (zone(), values.bandwidth.clone()));
        self.limits.write(|limits| *limits = current);
    }

    fn current_rate(&self) -> Option<u64> {
        let limits = self.limits.read();
        let (zone, bandwidth) = limits.as_ref()?;
        BandwidthLimit::rate_at(bandwidth, schedule::local_time(zone, self.env.clock.now()))
    }
}

#[env::boxed]
impl Throttle for PolicyThrottle {
    async fn admit(&self, bytes: usize) {
        if let Some(rate) = self.current_rate() {
            self.pacer.admit(&*self.env.clock, bytes, rate).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn bytes_take_the_time_that_the_hour_allows() {
        // The clock begins at midnight.
        for (limits, seconds) in
            [(["1MB", "00:00-06:00 2MB"], 5), (["1MB", "08:00-18:00 2MB"], 10), (["1MB", "none"], 0)]
        {
            let env = testkit::env(Arc::default());
            let bandwidth = limits.map(|text| BandwidthLimit::parse(text).unwrap()).into();
            let throttle = PolicyThrottle::new(&env, &Values::default());
            throttle.admit(100_000_000).await;
            throttle.set_limits(&Values { bandwidth, ..Values::default() });
            for _ in 0..100 {
                throttle.admit(100_000).await;
            }
            assert_eq!(env.clock.monotonic().as_secs_f64().round() as u64, seconds, "{limits:?}");
        }
    }
}
