//! The parts of a client's report that concern a cluster which has gone back in time.

use serde::{Deserialize, Serialize};

use super::ClientReport;

/// The empty extension of a client that refuses the records of its only orchestrator as outdated.
const AHEAD_TAG: u32 = 74;
/// The extension that has a `PolicyLoss`.
const POLICY_LOSS_TAG: u32 = 76;

/// The settings that a client has lost, because the cluster went back to older policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyLoss {
    /// Their number.
    pub settings: u64,
    /// The revision of the policies in which the client first missed them.
    pub revision: u64,
}

impl ClientReport {
    /// Whether the client has seen newer records than its only orchestrator has. Clients up to 0.7.0 never say so.
    pub fn is_ahead_of_server(&self) -> bool {
        self.more.get(AHEAD_TAG).is_some()
    }

    /// The same report, from a client that is ahead of its orchestrator if `is_ahead`.
    pub fn with_ahead_of_server(mut self, is_ahead: bool) -> Self {
        if is_ahead {
            self.more.set(AHEAD_TAG, &());
        }
        self
    }

    /// The settings that the client has lost. Clients up to 0.7.0 report none.
    pub fn policy_loss(&self) -> Option<PolicyLoss> {
        self.more.read("report", POLICY_LOSS_TAG).ok().flatten()
    }

    /// The same report, with a loss if one is given.
    pub fn with_policy_loss(mut self, loss: Option<PolicyLoss>) -> Self {
        if let Some(loss) = loss {
            self.more.set(POLICY_LOSS_TAG, &loss);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_findings_have_fixed_bytes_and_their_absence_takes_none() {
        let loss = PolicyLoss { settings: 2, revision: 300 };
        let report = ClientReport::default().with_ahead_of_server(true).with_policy_loss(Some(loss));
        assert_eq!((report.more.get(74), report.is_ahead_of_server()), (Some(&[][..]), true));
        assert_eq!((report.more.get(76), report.policy_loss()), (Some(&[2, 0xac, 2][..]), Some(loss)));
        assert_eq!(ClientReport::default().with_ahead_of_server(false).with_policy_loss(None), ClientReport::default());
    }
}
