//! The command line: what can be asked, what is done then, and how it went.

pub(crate) mod admins;
pub(crate) mod alert;
pub(crate) mod args;
pub(crate) mod audit;
mod choose;
pub mod clients;
pub mod cluster;
mod commands;
mod dispatch;
pub(crate) mod domain;
pub(crate) mod enroll;
pub(crate) mod escrow;
pub(crate) mod generate;
mod health;
mod job_result;
mod json_lines;
pub(crate) mod key;
pub(crate) mod orchestrators;
pub(crate) mod order;
mod patterns;
pub(crate) mod people;
pub(crate) mod policy;
mod protection;
mod reader;
pub(crate) mod rebuild;
pub(crate) mod reconnect;
pub(crate) mod recover;
pub(crate) mod release;
mod restore_summary;
mod restore_target;
pub(crate) mod root;
pub(crate) mod schedule;
mod selection;
mod selectors;
pub(crate) mod separate;
pub(crate) mod session;
mod since;
pub(crate) mod storage;
pub(crate) mod time;
pub(crate) mod token;
pub(crate) mod tokens;
pub(crate) mod trash;

use std::{ffi::OsString, process::ExitCode};

use clap::Parser as _;

pub use self::{
    args::{Cli, Demo, DemoStorage, NodeRun, NodeVouch},
    cluster::NewCluster,
    dispatch::run,
    session::{ClientSession, OperatorSession, client_cache, client_env},
    storage::NewStorage,
    token::NewToken,
};
use crate::{
    error::{CliError, Exit},
    terminal::output::{self, Output, say},
};

/// Reads the command line. None if that was all: it was wrong, or asked for help.
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Cli, ExitCode> {
    let args: Vec<OsString> = args.into_iter().collect();
    Cli::try_parse_from(&args).map_err(|error| {
        let wrong = error.use_stderr();
        let output = Output::new(args.iter().any(|arg| arg == "--json"));
        if wrong && output.is_json() {
            let text = error.to_string();
            // Its first paragraph: what follows is about usage in general.
            let lines: Vec<&str> = text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
            let message = lines.join(" ");
            let message = message.trim_start_matches("error: ");
            output.error(&CliError::usage(message));
        } else if wrong {
            say(&error.to_string());
        } else {
            output::record_write(error.print());
        }
        output.finish(if wrong { Exit::Usage } else { Exit::Success }).into()
    })
}
