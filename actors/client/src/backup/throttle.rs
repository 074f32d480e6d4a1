//! Limits uploads to the rate that the policy allows at the current time of day.

use actors_net::{shared::Shared, throttle::Pacer};
use control::{
    policy::{Bandwidth, Values},
    schedule,
};
use env::{Env, store::Throttle};
use jiff::tz::TimeZone;

/// The limit of one backup. It can change while uploads are running.
pub struct PolicyThrottle {
    env: Env,
    /// None if the policy sets no limit.
    limits: Shared<Option<(TimeZone, Vec<Bandwidth>)>>,
    pacer: Pacer,
}

impl PolicyThrottle {
    pub fn new(env: &Env, values: &Values) -> Self {
        let throttle = Self { env: env.clone(), limits: Shared::new(None), pacer: Pacer::default() };
        throttle.follow(values);
        throttle
    }

    /// Replaces the limits with those of this policy.
    pub fn follow(&self, values: &Values) {
        let zone = || values.time_zone.clone().unwrap_or_else(|| self.env.host.time_zone());
        let current = (!values.bandwidth.is_empty()).then(|| (zone(), values.bandwidth.clone()));
        self.limits.write(|limits| *limits = current);
    }

    fn rate(&self) -> Option<u64> {
        let limits = self.limits.read();
        let (zone, bandwidth) = limits.as_ref()?;
        Bandwidth::at(bandwidth, schedule::civil(zone, self.env.clock.now()))
    }
}

#[env::boxed]
impl Throttle for PolicyThrottle {
    async fn admit(&self, bytes: usize) {
        if let Some(rate) = self.rate() {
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
            let bandwidth = limits.map(|text| Bandwidth::parse(text).unwrap()).into();
            let throttle = PolicyThrottle::new(&env, &Values::default());
            throttle.admit(100_000_000).await;
            throttle.follow(&Values { bandwidth, ..Values::default() });
            for _ in 0..100 {
                throttle.admit(100_000).await;
            }
            assert_eq!(env.clock.monotonic().as_secs_f64().round() as u64, seconds, "{limits:?}");
        }
    }
}
