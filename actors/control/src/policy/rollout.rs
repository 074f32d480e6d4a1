//! The value of the policy field `upgrade`: a version, and the share of the machines that install it.

use protocol::ids::{ClientId, Hash};
use semver::Version;

use super::values::percent;

/// A target version for a percentage of the machines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpgradeRollout {
    /// The target version.
    pub version: Version,
    percent: u8,
}

impl UpgradeRollout {
    /// `1.2.0 10%`, `1.2.0` for all, or `none`.
    pub fn parse(text: &str) -> Result<Option<Self>, String> {
        let (version, share) = text.split_once(' ').unwrap_or((text, "100%"));
        match version.parse() {
            Ok(version) => Ok(Some(Self { version, percent: percent(share)? })),
            Err(_) if text == "none" => Ok(None),
            Err(_) => Err("write a version like 1.2.0, a version and a percentage like 1.2.0 10%, or none".into()),
        }
    }

    /// Whether the rollout selects a machine. Machines are selected in the same order for every version and percentage.
    pub fn includes(&self, client: &ClientId) -> bool {
        let [low, high, ..] = Hash::of(&client.0).0;
        u16::from_le_bytes([low, high]) % 100 < u16::from(self.percent)
    }
}
