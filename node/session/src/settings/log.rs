//! Log levels, from the configuration file or `NUTHATCH_LOG`, as directives of `tracing`.

use tracing::level_filters::LevelFilter;

/// Modules that have been renamed or split since the program of format 1, with the modules that now write their
/// messages. Log directives name modules, so old configuration files still use the old names.
const RENAMED_MODULES: &[(&str, &[&str])] = &[
    ("actors::client", &["actors_client"]),
    ("actors::consensus", &["actors_orchestrator::consensus"]),
    ("actors::damage", &["actors_orchestrator::damage"]),
    ("actors::db", &["actors_net::db"]),
    ("actors::identity", &["actors_net::identity"]),
    ("actors::net", &["actors_net"]),
    ("actors::operator", &["actors_operator"]),
    ("actors::orchestrator", &["actors_orchestrator"]),
    ("actors::small_file", &["actors_net::small_file"]),
    ("actors::snapshots", &["actors_client::snapshots"]),
    ("actors::tasks", &["actors_net::tasks"]),
    ("actors::log", &["actors_orchestrator::consensus"]),
    ("actors::client::journal", &["actors_client::backup::journal"]),
    ("actors::client::link", &["actors_net::link"]),
    ("actors::client::objects", &["actors_client::ticketed_objects"]),
    ("actors::orchestrator::archivist", &["actors_orchestrator::tasks::ledger_backup"]),
    ("actors::orchestrator::clerk", &["actors_orchestrator::tasks::upkeep"]),
    (
        "actors::orchestrator::desk",
        &["actors_orchestrator::requests", "actors_orchestrator::audit", "actors_orchestrator::tasks::roster"],
    ),
    ("actors::orchestrator::desk::acts", &["actors_orchestrator::audit"]),
    ("actors::orchestrator::desk::damage", &["actors_orchestrator::requests::damage_reports"]),
    ("actors::orchestrator::desk::roster", &["actors_orchestrator::tasks::roster"]),
    ("actors::orchestrator::index::promote", &["actors_orchestrator::index::share_packs"]),
    ("actors::orchestrator::jobs", &["actors_orchestrator::tasks"]),
    ("actors::orchestrator::jobs::audit", &["actors_orchestrator::tasks::integrity_check"]),
    ("actors::orchestrator::verifier", &["actors_orchestrator::index", "actors_orchestrator::tasks::index_publisher"]),
    ("actors::orchestrator::verifier::own", &["actors_orchestrator::index::own_segments"]),
    ("actors_orchestrator::index", &["actors_orchestrator::tasks::index_publisher"]),
    ("actors_orchestrator::jobs", &["actors_orchestrator::tasks"]),
    ("actors_orchestrator::prune", &["actors_orchestrator::mark", "actors_orchestrator::index::pack_source"]),
    ("actors_orchestrator::prune::mark", &["actors_orchestrator::mark"]),
    ("node::cli", &["node_admin", "node_session", "node_web"]),
    ("node::cli::clones", &["node_session::keys::clones"]),
    ("node::cli::commands", &["node_admin", "node_web"]),
    ("node::cli::commands::web", &["node_web"]),
    ("node::cli::input", &["node_session::terminal::input"]),
    ("node::env", &["node_host"]),
    ("node::mount", &["node_mount"]),
    ("node::notify", &["node_host::notify"]),
    ("node::proxy", &["node_host::proxy"]),
    ("node::s3", &["node_s3::client"]),
    ("node::settings", &["node_session::settings"]),
    ("node::storage", &["node::s3_server"]),
    ("node::storage::draft", &["node::s3_server::temp_file"]),
    ("node::storage::face", &["node::s3_server::handlers"]),
    ("node::storage::gate", &["node::s3_server::admission"]),
    ("node::terminal", &["node_session::terminal"]),
    ("node_s3::client::failover", &["node_s3::client::transport::failover"]),
    ("node_s3::client::roaming", &["node_s3::client::tickets::roaming"]),
    ("node_web::fleet::new_copy", &["node_web::fleet::storage::new_copy"]),
    ("node_web::restore::jobs", &["node_web::restore::runs"]),
    ("repo::backup::adopt_packs", &["repo::backup::resume::adopt_packs"]),
    ("repo::backup::baseline", &["repo::backup::parents::baseline"]),
    ("repo::backup::checkpoint", &["repo::backup::resume::checkpoint"]),
    ("repo::backup::reader", &["repo::backup::pipeline::reader"]),
    ("repo::backup::recover", &["repo::backup::resume::adopt_packs"]),
    ("repo::fetch", &["repo::view::fetch"]),
];

/// The result of reading a log level.
#[derive(Debug, PartialEq, Eq)]
pub struct LogLevel {
    /// Directives for an `EnvFilter`.
    pub directives: String,
    /// A warning to log once logging has started.
    pub warning: Option<String>,
}

impl LogLevel {
    /// Reads a level, or a list of `tracing` directives such as `warning,actors_net=debug`.
    ///
    /// `tracing` takes any unknown word for the name of a module and then logs nothing else. Such a word therefore gets
    /// the `default` level beside it, and a warning. It is not refused, because a node must keep starting after an
    /// upgrade.
    pub fn read(text: &str, default: &str) -> Self {
        let mut directives = Vec::<String>::new();
        let mut has_level = false;
        let mut unknown_word = None;
        for directive in text.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
            let (target, name) = directive.rsplit_once('=').unwrap_or(("", directive));
            directives.push(match (target.trim(), tracing_level(name.trim())) {
                ("", Some(level)) => {
                    has_level = true;
                    level
                }
                (target, Some(level)) => format!("{target}={level}"),
                (target, None) => {
                    if target.is_empty() && !directive.contains([':', '[']) {
                        unknown_word = Some(directive);
                    }
                    directive.to_owned()
                }
            });
        }
        // The directives derived from old module names come first, so that a directive for the current name wins.
        let mut directives: Vec<String> = directives
            .iter()
            .flat_map(|directive| renamed_directives(directive))
            .chain(directives.iter().cloned())
            .collect();
        // Beside a level, an unknown word silences nothing, and may well be the name of a module.
        if has_level {
            unknown_word = None;
        }
        if unknown_word.is_some() || directives.is_empty() {
            directives.insert(0, default.into());
        }
        let warning = unknown_word.map(|word| {
            format!(
                "{word:?} is not a log level, so {default} is used. The levels are error, warn, info, debug and trace."
            )
        });
        Self { directives: directives.join(","), warning }
    }
}

/// Returns the same directive for each current name of its module, if the module has been renamed.
fn renamed_directives(directive: &str) -> Vec<String> {
    // Submodules follow their parents in the table, so the last match is the most specific.
    let directives = RENAMED_MODULES.iter().rev().find_map(|(old, current)| {
        let rest = directive.strip_prefix(old).filter(|rest| rest.is_empty() || rest.starts_with([':', '=', '[']))?;
        Some(current.iter().map(|name| format!("{name}{rest}")).collect())
    });
    directives.unwrap_or_default()
}

/// Returns the name in `tracing` of a level, which may be written as in syslog and other programs.
fn tracing_level(name: &str) -> Option<String> {
    let name = name.to_lowercase();
    let name = match name.as_str() {
        "none" => "off",
        "err" | "errors" | "crit" | "critical" | "fatal" | "alert" | "emerg" | "quiet" => "error",
        "warning" | "warnings" => "warn",
        "notice" | "information" | "informational" => "info",
        "verbose" => "debug",
        "all" => "trace",
        other => other,
    };
    (!name.is_empty() && name.parse::<LevelFilter>().is_ok()).then(|| name.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_of_other_programs_are_understood() {
        for (text, directives) in [
            ("warning", "warn"),
            ("Notice", "info"),
            ("VERBOSE", "debug"),
            ("", "info"),
            ("warning, actors_net=Verbose", "warn,actors_net=debug"),
            ("actors=debug", "actors=debug"),
            ("error,actors", "error,actors"),
        ] {
            assert_eq!(LogLevel::read(text, "info"), LogLevel { directives: directives.into(), warning: None });
        }
    }

    #[test]
    fn old_module_names_also_select_the_current_modules() {
        for (text, directives) in [
            ("info,actors::log=debug", "actors_orchestrator::consensus=debug,info,actors::log=debug"),
            ("actors::log::store=off", "actors_orchestrator::consensus::store=off,actors::log::store=off"),
            ("node::storage::gate=trace", "node::s3_server::admission=trace,node::storage::gate=trace"),
            ("actors::client::agent=debug", "actors_client::agent=debug,actors::client::agent=debug"),
            ("actors::logic=debug", "actors::logic=debug"),
        ] {
            assert_eq!(LogLevel::read(text, "info").directives, directives);
        }
    }

    #[test]
    fn renamed_modules_point_to_modules_that_exist() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        for name in RENAMED_MODULES.iter().flat_map(|(_, current)| *current) {
            let name = name.replace("node::s3_server", "node_s3::server");
            let (package, module) = name.split_once("::").unwrap_or((&name, "lib"));
            let package = if package == "repo" { "actors/repo".into() } else { package.replace('_', "/") };
            let path = root.join(package).join("src").join(module.replace("::", "/"));
            assert!(path.is_dir() || path.with_extension("rs").is_file(), "{name}");
        }
    }

    #[test]
    fn an_unknown_level_does_not_silence_the_log() {
        let level = LogLevel::read("loud", "info");
        assert_eq!(level.directives, "info,loud");
        assert!(level.warning.unwrap().contains("\"loud\" is not a log level"));
    }
}
