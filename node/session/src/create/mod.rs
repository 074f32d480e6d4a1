//! Creation of clusters and tokens.

pub mod new_cluster;
pub mod tokens;
