//! The agent's setup after a recovery. It is never started here, because it would back up a machine without its files.

use std::path::Path;

use actors_client::is_scheduled;
use env::Env;
use node_session::{advice, command};

use crate::service::manager;

/// Writes the agent's configuration if there is none, and returns a note on how backups resume.
pub fn prepare(env: &Env, data: &Path) -> String {
    if is_scheduled(env) {
        return format!(
            "The agent is running and backs up according to the policy: {}",
            command!("nuthatch schedule status").line()
        );
    }
    if let Err(error) = manager::write_config(env, data) {
        return format!("Warning: scheduled backups are not set up: {error}. Fix that, and run this command again.");
    }
    let start = advice::start_agent_command(data);
    format!("Once the files are back in place, start scheduled backups: {start}")
}
