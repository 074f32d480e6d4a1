//! Messages that tell a waiting user which orchestrators are reachable.

use protocol::failure::Failure;

/// The result of probing each address.
pub struct Reachability(pub Vec<(String, Result<(), Failure>)>);

impl Reachability {
    fn reached(&self) -> usize {
        self.0.iter().filter(|(_, reached)| reached.is_ok()).count()
    }

    fn has_majority(&self) -> bool {
        self.reached() > self.0.len() / 2
    }

    /// Describes what a call is waiting for, given its last failure.
    pub fn waits_for(&self, last: &Failure) -> String {
        let (reached, all) = (self.reached(), self.0.len());
        match reached {
            0 => format!("none of {all} orchestrators can be reached yet"),
            _ if !self.has_majority() => {
                format!("waiting for a quorum of orchestrators: {reached} of {all} can be reached")
            }
            _ => format!("the orchestrators are not ready yet: {last}"),
        }
    }

    /// Builds a call's final error, which names the unreachable orchestrators and says what to do if they have moved.
    pub fn explain(&self, last: Failure, remedy: &str) -> Failure {
        let all = self.0.len();
        if self.has_majority() || all == 0 {
            return last;
        }
        let each = self.0.iter().map(|(address, reached)| match reached {
            Ok(()) => format!("{address} is reachable"),
            // Most of them name the address already.
            Err(failure) if failure.message.contains(address) => failure.message.clone(),
            Err(failure) => format!("{address}: {failure}"),
        });
        let each: Vec<String> = each.collect();
        let found = match self.reached() {
            0 if all == 1 => "the orchestrator cannot be reached".to_owned(),
            0 => format!("none of {all} orchestrators can be reached"),
            reached => format!("only {reached} of {all} orchestrators can be reached, so the cluster has no quorum"),
        };
        let moved = match self.reached() {
            0 => format!(". {UDP} If they have moved: {remedy}"),
            _ => format!(". {READING}"),
        };
        Failure::new(last.code, format!("{found}: {}{moved}", each.join("; ")))
    }
}

/// The usual reason why a running orchestrator does not answer.
const UDP: &str =
    "Nuthatch uses UDP, not TCP: check that every firewall and router on the way passes UDP to that port.";

/// Advice for a cluster without a quorum.
const READING: &str = "Use --from-storage to read backups without the orchestrators";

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
        Reachability((0..3).map(one).collect())
    }

    #[test]
    fn messages_count_and_name_reachable_orchestrators() {
        let last = Failure::retry("the log is restarting");
        assert!(reach(0).waits_for(&last).contains("none of 3"));
        assert!(reach(1).waits_for(&last).contains("1 of 3 can be reached"));
        assert!(reach(2).waits_for(&last).contains("the log is restarting"));
        let said = reach(1).explain(last.clone(), REMEDY).message;
        for word in ["only 1 of 3", "o0:7300 is reachable", "cannot reach o1:7300: no answer", "o2:7300"] {
            assert!(said.contains(word), "{word:?}: {said}");
        }
        assert!(!said.contains(REMEDY), "one that answers knows the others: {said}");
        assert!(reach(0).explain(last.clone(), REMEDY).message.ends_with(REMEDY));
        assert_eq!(reach(3).explain(last.clone(), REMEDY), last);
    }
}
