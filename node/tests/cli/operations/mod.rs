//! Tests of the manual's chapter "Run the fleet": monitoring, the cluster and upgrades. The web page is in `web`.

pub mod address_changes;
pub mod admins;
pub mod alerts;
pub mod ambiguous_names;
pub mod clocks;
pub mod cloned_clients;
pub mod cloned_orchestrator;
pub mod cluster;
pub mod event_log;
pub mod failover;
pub mod health;
pub mod helpdesk;
pub mod kubernetes;
pub mod metrics;
pub mod orders;
pub mod released_formats;
pub mod released_ledgers;
pub mod report;
pub mod roles;
pub mod rolled_back_orchestrator;
pub mod run_history;
pub mod tokens_and_clients;
pub mod upgrades;
pub mod verdict;
