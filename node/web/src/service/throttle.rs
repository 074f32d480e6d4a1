//! Throttles the guesses of a password or a passphrase for each source.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use protocol::backoff::Backoff;

/// The attempts without a delay, for typing mistakes.
const FREE_ATTEMPTS: u32 = 5;
const DELAY_FIRST: Duration = Duration::from_secs(30);
const DELAY_MAX: Duration = Duration::from_secs(3600);
const FORGET_AFTER: Duration = Duration::from_secs(86_400);
/// All further sources share one count. That bounds both memory and the guesses of an attacker with many addresses.
const SOURCES_MAX: usize = 256;

/// The origin of a guess.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GuessSource {
    Network(IpAddr),
    /// A person whom the proxy has signed in. Many people can share an address.
    Person(String),
}

impl GuessSource {
    pub(super) fn of_address(address: IpAddr) -> Self {
        Self::Network(match address.to_canonical() {
            // One subscriber has a whole /64.
            IpAddr::V6(address) => IpAddr::V6((address.to_bits() & (u128::MAX << 64)).into()),
            address => address,
        })
    }
}

/// The attempts since each source's last success. Times are monotonic.
#[derive(Default)]
pub(super) struct GuessThrottle(BTreeMap<Option<GuessSource>, GuessAttempts>);

#[derive(Default)]
struct GuessAttempts {
    count: u32,
    next_allowed: Duration,
}

impl GuessThrottle {
    /// The key under which a source is counted. `None` is the count that all new sources share once the table is
    /// full.
    fn source_key(&self, source: &GuessSource) -> Option<GuessSource> {
        let own_key = Some(source.clone());
        if self.0.len() < SOURCES_MAX || self.0.contains_key(&own_key) { own_key } else { None }
    }

    /// Counts an attempt, or returns the time to wait. It counts before the check, so parallel guesses gain nothing.
    pub(super) fn admit(&mut self, source: &GuessSource, now: Duration) -> Result<(), Duration> {
        self.0.retain(|_, attempts| now < attempts.next_allowed + FORGET_AFTER);
        let source = self.source_key(source);
        let attempts = self.0.entry(source).or_default();
        if now < attempts.next_allowed {
            return Err(attempts.next_allowed - now);
        }
        attempts.count = attempts.count.saturating_add(1);
        let excess = attempts.count.checked_sub(FREE_ATTEMPTS);
        let delay = excess.map_or(Duration::ZERO, |excess| Backoff::new(DELAY_FIRST, DELAY_MAX).delay(excess));
        attempts.next_allowed = now + delay;
        Ok(())
    }

    pub(super) fn record_success(&mut self, source: &GuessSource) {
        let source = self.source_key(source);
        self.0.remove(&source);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_for_the_guessing_network_only() {
        let [guesser, neighbour, other] =
            ["2001:db8::1", "2001:db8::2", "192.0.2.1"].map(|it| GuessSource::of_address(it.parse().unwrap()));
        let mut throttle = GuessThrottle::default();
        for _ in 0..FREE_ATTEMPTS {
            throttle.admit(&guesser, Duration::ZERO).unwrap();
        }
        assert_eq!(throttle.admit(&neighbour, Duration::ZERO), Err(DELAY_FIRST));
        throttle.admit(&other, Duration::ZERO).unwrap();
        throttle.admit(&guesser, DELAY_FIRST).unwrap();
        assert_eq!(throttle.admit(&guesser, DELAY_FIRST), Err(DELAY_FIRST * 2));
        throttle.record_success(&guesser);
        throttle.admit(&guesser, DELAY_FIRST).unwrap();
    }

    #[test]
    fn many_addresses_get_a_bounded_number_of_guesses() {
        let mut throttle = GuessThrottle::default();
        let admitted = (0..2000u32)
            .filter(|it| throttle.admit(&GuessSource::of_address(it.to_be_bytes().into()), Duration::ZERO).is_ok());
        assert_eq!(admitted.count(), SOURCES_MAX + FREE_ATTEMPTS as usize);
    }
}
