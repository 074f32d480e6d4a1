//! Conversion of the output of `kopia policy export` to policy layers.

pub mod convert;
pub mod export;
pub mod findings;
mod patterns;
