//! Conversion of the output of `kopia policy export` to policy layers.

mod convert;
mod export;
mod jobs;
mod merge;
mod patterns;
mod review_notes;
mod runs;

pub use self::{
    convert::{ConvertedPolicy, SourceGrouping, convert},
    export::KopiaPolicyExport,
    review_notes::ReviewNote,
};
