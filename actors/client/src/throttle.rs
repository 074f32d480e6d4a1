//! Limits transfers to the rate that the policy allows at the current time of day.

use std::sync::Arc;

use actors_net::{shared::SingleWriter, throttle::RatePacer};
use control::{
    policy::{BandwidthLimit, Values},
    schedule,
};
use env::{Clock, Env, Host, store::Throttle};
use jiff::tz::TimeZone;

/// The limit of one run. It can change while transfers are running.
pub struct PolicyThrottle {
    clock: Arc<dyn Clock>,
    host: Arc<dyn Host>,
    /// None if the policy sets no limit.
    limits: SingleWriter<Option<(TimeZone, Vec<BandwidthLimit>)>>,
    pacer: RatePacer,
}

impl PolicyThrottle {
    /// The upload limit of this policy.
    pub fn new(env: &Env, values: &Values) -> Self {
        let throttle = Self::unlimited(env.clock.clone(), env.host.clone());
        throttle.set_limits(values);
        throttle
    }

    pub fn unlimited(clock: Arc<dyn Clock>, host: Arc<dyn Host>) -> Self {
        Self { clock, host, limits: SingleWriter::new(None), pacer: RatePacer::default() }
    }

    /// Replaces the limits with the upload limits of this policy.
    pub fn set_limits(&self, values: &Values) {
        self.set_rates(values.time_zone.clone(), values.bandwidth.clone());
    }

    /// Replaces the limits. Without a time zone, their windows are in that of the machine.
    pub fn set_rates(&self, zone: Option<TimeZone>, rates: Vec<BandwidthLimit>) {
        let current = (!rates.is_empty()).then(|| (zone.unwrap_or_else(|| self.host.time_zone()), rates));
        self.limits.write(|limits| *limits = current);
    }

    /// The bytes per second that are allowed now, if there is a limit.
    pub fn current_rate(&self) -> Option<u64> {
        let limits = self.limits.read();
        let (zone, bandwidth) = limits.as_ref()?;
        BandwidthLimit::rate_at(bandwidth, schedule::local_time(zone, self.clock.now()))
    }
}

#[env::boxed]
impl Throttle for PolicyThrottle {
    async fn admit(&self, bytes: usize) {
        if let Some(rate) = self.current_rate() {
            self.pacer.admit(&*self.clock, bytes, rate).await;
        }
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
