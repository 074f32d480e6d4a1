//! Reads the lists of paths for `--files-from` and `--files-from-raw`.

use std::{
    io,
    path::{Component, Path, PathBuf},
};

use control::policy::unexpanded_variable;
use node_host::{
    text::{escape_controls, safe_path},
    text_file,
};
use node_session::{error::CliError, options::windows_shells};
use protocol::path::{OsStr, OsStrExt as _, StoredPath, to_host};

/// The longest list. A snapshot cannot name more sources than fit in it.
const LIST_BYTES_MAX: u64 = 16 << 20;

/// A path of a list.
pub struct ListedPath {
    pub path: PathBuf,
    /// Whether it is a line of text, which a person may have written.
    pub is_line: bool,
}

/// The options that read paths from files.
#[derive(Debug, clap::Args)]
pub struct FilesFromArgs {
    /// Read further PATHs from a file, one per line, or from standard input with -. Blank lines and lines that start
    /// with # are skipped; wildcards are not expanded. Can be repeated.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["stdin", "stdin_from_command"])]
    files_from: Vec<PathBuf>,
    /// Like --files-from, but each path ends with a NUL byte, as `find -print0` writes it.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["stdin", "stdin_from_command"])]
    files_from_raw: Vec<PathBuf>,
}

impl FilesFromArgs {
    /// The paths of all lists. An empty list is an error: without any path, the policy's sources would be backed up.
    pub fn paths(&self) -> Result<Vec<ListedPath>, CliError> {
        let lists = self.files_from.iter().map(|file| (file, false));
        let mut all = Vec::new();
        for (file, is_raw) in lists.chain(self.files_from_raw.iter().map(|file| (file, true))) {
            let bytes = if file == Path::new("-") {
                text_file::read_bounded(io::stdin().lock(), LIST_BYTES_MAX)
            } else {
                text_file::read_bytes(file, LIST_BYTES_MAX)
            };
            let paths = bytes.and_then(|bytes| parse_list(&bytes, is_raw));
            let paths = paths.map_err(|error| CliError::file("read", file, &error))?;
            if paths.is_empty() {
                return Err(CliError::invalid(format!("the list {} names no paths", safe_path(file)))
                    .hint("Check the command that writes it."));
            }
            all.extend(paths.into_iter().map(|path| ListedPath { path, is_line: !is_raw }));
        }
        Ok(all)
    }
}

fn parse_list(bytes: &[u8], is_raw: bool) -> io::Result<Vec<PathBuf>> {
    if is_raw {
        let paths = bytes.split(|byte| *byte == 0).filter(|path| !path.is_empty());
        return Ok(paths.map(|path| to_host(StoredPath::new(OsStr::from_bytes(path)))).collect());
    }
    let advice = |error| io::Error::other(format!("{error} (--files-from-raw reads any names, separated by NUL)"));
    let text = text_file::decode(bytes).map_err(advice)?;
    if cfg!(windows)
        && let Some(name) = text.lines().find_map(|line| unexpanded_variable(windows_shells::unquoted(line)))
    {
        tracing::warn!("a list of paths does not expand variables, so %{name}% is taken as a name: write it in full");
    }
    Ok(text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#')).map(Into::into).collect())
}

/// The likely cause why the path in a line of a list does not exist, and the remedy. `None` if it exists, or if nothing
/// in the line looks like a mistake.
pub fn explain_missing(line: &Path) -> Option<String> {
    let text = line.to_str()?;
    let is_wildcard =
        |part: Component<'_>| matches!(part, Component::Normal(name) if name.to_string_lossy().contains(['*', '?']));
    let has_wildcard = line.components().any(is_wildcard);
    let is_padded = text.trim() != text;
    let is_missing = |path: &Path| path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    if !(has_wildcard || is_padded) || !is_missing(line) {
        return None;
    }

    let cause = if is_padded && !is_missing(Path::new(text.trim())) {
        let edge = if text.trim_end() == text { "begins" } else { "ends" };
        format!("its line {edge} with a space. Remove the space from the list")
    } else if has_wildcard {
        "--files-from does not expand wildcards. List each path, or put the wildcard into the policy's sources".into()
    } else {
        return None;
    };
    Some(format!("The listed path \"{}\" does not exist, probably because {cause}.", escape_controls(text)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_literal_paths_and_raw_lists_take_any_byte() {
        let lines = parse_list(b"# comment\r\n/a b \r\n\r\n*.txt\r\n", false).unwrap();
        assert_eq!(lines, ["/a b ", "*.txt"].map(PathBuf::from));
        let raw = parse_list(b"#a\nb\0\xff\0", true).unwrap();
        assert_eq!(raw, [OsStr::new("#a\nb"), OsStr::from_bytes(b"\xff")].map(PathBuf::from));
        assert!(parse_list(b"/a\0/b\0", false).unwrap_err().to_string().contains("--files-from-raw"));
    }

    #[test]
    fn only_a_missing_path_with_a_wildcard_or_a_stray_space_is_explained() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["docs", "spaced ", "star*"] {
            std::fs::create_dir(directory.path().join(name)).unwrap();
        }
        let explained = |name: &str| explain_missing(&directory.path().join(name));
        for (name, cause) in [("docs ", "ends with a space"), ("do*", "wildcards"), ("*/notes", "wildcards")] {
            assert!(explained(name).unwrap().contains(cause), "{name}");
        }
        for name in ["docs", "spaced ", "star*", "gone", "gone "] {
            assert_eq!(explained(name), None, "{name}");
        }
        let indented = format!("  {}", directory.path().display());
        assert!(explain_missing(Path::new(&indented)).unwrap().contains("begins with a space"));
    }
}
