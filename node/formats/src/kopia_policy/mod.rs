//! Conversion of the output of `kopia policy export` to policy layers.

mod convert;
mod export;
mod findings;
mod patterns;

pub use self::{
    convert::{Converted, convert},
    export::Export,
    findings::Finding,
};
