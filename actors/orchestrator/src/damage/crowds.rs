//! Notices when many members of a domain ask for storage checks, so that they can share the domain's part.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use protocol::ids::{ClientId, DomainId, RepositoryId};

/// A domain is crowded if this many different members have asked within `CROWD_PERIOD`. One client alone never waits.
const CROWD_MEMBERS: usize = 5;
const CROWD_PERIOD: Duration = Duration::from_secs(5);

/// The members of each domain that have asked last, oldest first, with the times by the monotonic clock.
#[derive(Default)]
pub struct CrowdDetector(BTreeMap<(RepositoryId, DomainId), VecDeque<(ClientId, Duration)>>);

impl CrowdDetector {
    /// Records a request for a check, and returns whether the domain is crowded.
    pub fn record_request(&mut self, domain: (RepositoryId, DomainId), client: ClientId, now: Duration) -> bool {
        let recent = self.0.entry(domain).or_default();
        recent.retain(|(member, at)| *member != client && now < *at + CROWD_PERIOD);
        if recent.len() == CROWD_MEMBERS {
            recent.pop_front();
        }
        recent.push_back((client, now));
        recent.len() == CROWD_MEMBERS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_different_members_of_one_domain_within_the_period_are_a_crowd() {
        let mut crowds = CrowdDetector::default();
        let mut ask = |domain, client, secs| {
            let domain = (RepositoryId([1; 16]), DomainId([domain; 16]));
            crowds.record_request(domain, ClientId([client; 16]), Duration::from_secs(secs))
        };
        assert_eq!([1, 1, 1, 1, 1, 1, 2, 3, 4].map(|client| ask(1, client, 0)), [false; 9]);
        assert!(!ask(2, 5, 0));
        assert_eq!([5, 6, 6].map(|client| ask(1, client, 4)), [true; 3]);
        assert!(!ask(1, 7, 5));
    }
}
