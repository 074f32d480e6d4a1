//! Conversion of the output of `kopia policy export` to policy layers.

mod convert;
mod export;
mod patterns;
mod review_notes;

pub use self::{
    convert::{Converted, convert},
    export::Export,
    review_notes::ReviewNote,
};
