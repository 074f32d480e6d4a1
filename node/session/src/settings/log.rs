//! Log levels, from the configuration file or `NUTHATCH_LOG`, as directives of `tracing`.

use tracing::level_filters::LevelFilter;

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
    fn an_unknown_level_does_not_silence_the_log() {
        let level = LogLevel::read("loud", "info");
        assert_eq!(level.directives, "info,loud");
        assert!(level.warning.unwrap().contains("\"loud\" is not a log level"));
    }
}
