//! Messages that tell a waiting user which orchestrators are reachable.

use control::advice::{Cure, sentences};
use control::network::addresses;
use env::Net;
use protocol::failure::Failure;

use super::DIAL_TIMEOUT;

/// The start of the last sentence of a failure if no orchestrator answers. A caller that knows the cause cuts it off.
pub const MOVE_GUESS: &str = "If the orchestrators have moved";

/// The state of the network between this machine and the orchestrators.
pub struct Reachability {
    /// The result of probing each address.
    probes: Vec<(String, Result<(), Failure>)>,
    /// Whether this machine has neither a default route nor a route to any orchestrator.
    pub is_offline: bool,
}

impl Reachability {
    /// Combines the results of the probes with the state of this machine's own network.
    pub async fn of(net: &dyn Net, probes: Vec<(String, Result<(), Failure>)>) -> Self {
        let mut is_offline = net.own_ip().is_none();
        let all: Vec<&str> = probes.iter().flat_map(|(entry, _)| addresses::split_list(entry)).collect();
        for address in all {
            is_offline = is_offline && !has_route(net, address).await;
        }
        Self { probes, is_offline }
    }

    fn reached_count(&self) -> usize {
        self.probes.iter().filter(|(_, reached)| reached.is_ok()).count()
    }

    fn has_majority(&self) -> bool {
        self.reached_count() > self.probes.len() / 2
    }

    /// The refusal of an orchestrator that is behind this machine's trust anchors, if no other one answers.
    fn outdated_refusal(&self) -> Option<&Failure> {
        if self.reached_count() > 0 {
            return None;
        }
        let mut failures = self.probes.iter().filter_map(|(_, reached)| reached.as_ref().err());
        failures.find(|failure| sentences::is_outdated_cluster(failure))
    }

    /// Describes the lack of a majority.
    fn summary(&self) -> String {
        match (self.reached_count(), self.probes.len()) {
            (0, _) if self.outdated_refusal().is_some() => "an orchestrator answers, but is out of date".into(),
            (0, _) if self.is_offline => "this machine has no network connection".into(),
            (0, 1) => "the orchestrator cannot be reached".into(),
            (0, all) => format!("none of {all} orchestrators can be reached"),
            (reached, all) => {
                format!("only {reached} of {all} orchestrators can be reached, so the cluster has no quorum")
            }
        }
    }

    /// Describes what a call is waiting for, given its last failure.
    pub fn describe_wait(&self, last_failure: &Failure) -> String {
        if sentences::is_rate_limited(last_failure) {
            return last_failure.to_string();
        }
        if self.has_majority() { format!("the cluster is not ready yet: {last_failure}") } else { self.summary() }
    }

    /// Builds a call's final error, which names the unreachable orchestrators and says what to do if they have moved.
    pub fn final_error(&self, last_failure: Failure, remedy: &str) -> Failure {
        if self.has_majority() || self.probes.is_empty() {
            return last_failure;
        }
        if self.probes.len() == 1
            && let Some(outdated) = self.outdated_refusal()
        {
            return outdated.clone();
        }
        if let [(_, Err(refusal))] = &self.probes[..]
            && refusal.message.ends_with(sentences::RESTORED_NODE)
        {
            return Failure::retry(format!(
                "{refusal}. After a rollback, run {} on the server. If it was only moved, stop it and run {} there",
                Cure::RebuildInPlace,
                Cure::Vouch
            ));
        }
        let each = self.probes.iter().map(|(address, reached)| match reached {
            Ok(()) => format!("{address} is reachable"),
            // Most of them name the address already.
            Err(failure) => sentences::address_and_reason(failure, addresses::split_list(address))
                .unwrap_or_else(|| format!("{address}: {failure}")),
        });
        let summary = self.summary();
        let each = each.collect::<Vec<String>>().join("; ");
        let message = match self.reached_count() {
            0 if self.is_offline => {
                let all: Vec<&str> = self.probes.iter().map(|(address, _)| address.as_str()).collect();
                format!("{summary} to {}", all.join(" or "))
            }
            0 if self.outdated_refusal().is_some() => format!("{summary} ({each})"),
            0 => format!("{summary} ({each}). {MOVE_GUESS}, {remedy}"),
            _ => format!("{summary} ({each}). {NO_QUORUM_ADVICE}"),
        };
        Failure::new(last_failure.code, message)
    }
}

/// Whether `host:port` resolves to an address to which this machine has a route.
async fn has_route(net: &dyn Net, address: &str) -> bool {
    match tokio::time::timeout(DIAL_TIMEOUT, net.resolve(address)).await {
        Ok(Ok(resolved)) => resolved.into_iter().any(|address| net.has_route(address)),
        _ => false,
    }
}

/// Advice for a cluster without a quorum.
const NO_QUORUM_ADVICE: &str = "Backups and changes wait for the others. Machines can still restore, and `nuthatch restore --from-storage` needs no \
                       orchestrator at all";

#[cfg(test)]
mod tests {
    use super::*;

    const REMEDY: &str = "ask around";

    fn reach(reached: usize) -> Reachability {
        let one = |number: usize| {
            let address = format!("o{number}:7300");
            let refused = Failure::retry(format!("cannot reach {address}: no answer"));
            (address, if number < reached { Ok(()) } else { Err(refused) })
        };
        Reachability { probes: (0..3).map(one).collect(), is_offline: false }
    }

    #[test]
    fn an_offline_machine_gets_no_advice_about_the_servers() {
        let mut single = reach(0);
        let last = Failure::retry("no answer");
        single.probes.truncate(1);
        assert_eq!(single.describe_wait(&last), "the orchestrator cannot be reached");
        single.is_offline = true;
        assert_eq!(single.final_error(last, REMEDY).message, "this machine has no network connection to o0:7300");
    }

    #[test]
    fn rate_limit_is_not_blamed_on_the_cluster() {
        let last = Failure::retry("this client has sent too many requests: try again in 9 s");
        assert_eq!(reach(3).describe_wait(&last), last.to_string());
    }

    #[test]
    fn messages_count_and_name_reachable_orchestrators() {
        let last = Failure::retry("the log is restarting");
        assert!(reach(0).describe_wait(&last).contains("none of 3"));
        assert!(reach(1).describe_wait(&last).contains("only 1 of 3"));
        assert!(reach(2).describe_wait(&last).contains("the log is restarting"));
        let said = reach(1).final_error(last.clone(), REMEDY).message;
        for word in ["only 1 of 3", "o0:7300 is reachable", "; o1:7300: no answer", "o2:7300"] {
            assert!(said.contains(word), "{word:?}: {said}");
        }
        assert!(!said.contains(REMEDY), "one that answers knows the others: {said}");
        assert!(reach(0).final_error(last.clone(), REMEDY).message.ends_with(REMEDY));
        assert_eq!(reach(3).final_error(last.clone(), REMEDY), last);
    }
}
