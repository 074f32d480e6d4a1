//! Races the first dial of an administrative command against dials to the other orchestrators.
//!
//! A client does not race, so that a fleet stays spread evenly. Neither does a failover, which would otherwise return
//! to a nearby orchestrator that has just failed a call.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use protocol::{failure::Failure, record::Orchestrator};

use super::{ClusterLink, lock};
use crate::{PeerConnection, endpoint::first_success};

/// The head start of the chosen orchestrator. A person does not notice it, and a needless dial costs a few packets.
const HEAD_START: Duration = Duration::from_millis(50);

impl ClusterLink {
    /// Makes a client's first dial race too, for a list in which most addresses may be out of date.
    pub fn race_first_dial(&self) {
        self.0.races_first_dial.store(true, Relaxed);
    }

    /// Connects to `chosen` or to another orchestrator, and returns the address. A failure is that of `chosen`.
    pub(super) async fn dial_chosen_or_other(
        &self,
        chosen: &str,
    ) -> Result<(String, PeerConnection, Orchestrator), Failure> {
        let introduce = |address: String| async move {
            let (peer, orchestrator) = self.dial_and_verify(&address).await?;
            Ok::<_, Failure>((address, peer, orchestrator))
        };
        if !self.0.races_first_dial.load(Relaxed) || lock(&self.0.history).has_ever_connected {
            return introduce(chosen.to_owned()).await;
        }
        let mut others = self.trust().addresses;
        others.retain(|other| other != chosen);
        let others: Vec<_> = others.into_iter().map(introduce).collect();
        let another = async {
            self.0.env.clock.sleep(HEAD_START).await;
            first_success(others).await
        };
        tokio::select! {
            biased;
            outcome = introduce(chosen.to_owned()) => outcome,
            Ok(reached) = another => Ok(reached),
        }
    }
}
