//! The values of `--compression`, for the commands that create a domain.

use protocol::record::Codec;
use serde::{Deserialize, Serialize};

/// How strongly a new domain compresses. `setup.json` stores these names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Compression {
    /// zstd level 1, for slow processors.
    Fast,
    /// zstd level 3.
    #[default]
    Default,
    /// zstd level 9, which stores the least and is several times slower.
    Strong,
}

impl Compression {
    /// The codec for the domain's record.
    pub fn codec(self) -> Codec {
        match self {
            Self::Fast => Codec::Zstd(1),
            Self::Default => Codec::default(),
            Self::Strong => Codec::Zstd(9),
        }
    }
}
