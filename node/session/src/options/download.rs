//! The option that limits the downloads of a restore or a verification.

use actors_client::{DownloadLimit, ResourceLimits};
use control::policy::BandwidthLimit;

/// The limit on a command's downloads.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct DownloadArgs {
    /// Download at most this much per second, such as 2MB or 10Mbit.
    #[arg(long, value_name = "RATE", value_parser = BandwidthLimit::parse_rate)]
    limit_download: Option<BandwidthLimit>,
}

impl DownloadArgs {
    /// The limits for the run.
    pub fn limits(self) -> ResourceLimits {
        ResourceLimits { download: self.limit_download.map(DownloadLimit::Given), ..ResourceLimits::default() }
    }
}
