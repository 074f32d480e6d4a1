//! The results of the walk: the batch that it is filling, its problems and counts, and the listing of a dry run.

pub(super) mod batch_builder;
pub(super) mod dry_run;
pub(super) mod report;
