//! The programs that take part in a run, and the ratios of Nuthatch's figures to theirs.

use std::path::PathBuf;

use benches::{error::BenchError, node::beside};

use crate::{contender::Tool, measure, nuthatch::Release};

/// The options that name Nuthatch's programs.
#[derive(Debug, clap::Args)]
pub struct Releases {
    /// The program of this project. Default: the one that was built with this one.
    #[arg(long, value_name = "FILE")]
    nuthatch: Option<PathBuf>,
    /// Also measure this program of an earlier release.
    #[arg(long, value_name = "FILE")]
    pub against: Option<PathBuf>,
    /// Pass this to `domain create --compression` of the current program. The earlier release keeps its default.
    #[arg(long, value_name = "NAME")]
    pub compression: Option<String>,
}

impl Releases {
    /// The earlier release for that tool, and the current one for any other.
    pub fn of(&self, tool: Tool) -> Result<Release, BenchError> {
        let named = if tool == Tool::Earlier { &self.against } else { &self.nuthatch };
        let program = named.clone().map_or_else(beside, Ok)?;
        let program = std::path::absolute(&program).map_err(|error| BenchError::about("find", &program, &error))?;
        let compression = self.compression.clone().filter(|_| tool != Tool::Earlier);
        Ok(Release { program, compression })
    }
}

/// The tools that were asked for, or else all that are installed, and then the earlier release. Each has its version.
pub fn installed(asked: &[Tool], releases: &Releases) -> Result<Vec<(Tool, String)>, BenchError> {
    let mut tools = if asked.is_empty() { Tool::ALL.to_vec() } else { asked.to_vec() };
    if releases.against.is_some() {
        tools.push(Tool::Earlier);
    }
    let mut found = Vec::new();
    for tool in tools {
        let program = releases.of(tool)?.program;
        match tool.version(&program) {
            Some(version) => found.push((tool, version)),
            None if tool == Tool::Nuthatch => {
                return Err(BenchError(format!(
                    "{} does not run: build it with `cargo build --profile dist -p node`, or name another with --nuthatch",
                    program.display()
                )));
            }
            None if tool == Tool::Earlier => return Err(BenchError(format!("{} does not run", program.display()))),
            None if asked.is_empty() => eprintln!("{} is not installed, and is left out", tool.name()),
            None => return Err(BenchError(format!("{} is not installed", tool.name()))),
        }
    }
    Ok(found)
}

/// Like [`installed`], and prints the versions and the conditions as the head of a report.
pub fn announce(asked: &[Tool], releases: &Releases) -> Result<Vec<Tool>, BenchError> {
    let mut tools = Vec::new();
    for (tool, version) in installed(asked, releases)? {
        println!("{}: {version}", tool.name());
        tools.push(tool);
    }
    let compression = releases.compression.as_deref().unwrap_or("default");
    println!("Nuthatch's compression is `{compression}`. The load average is {:.1}.", measure::load());
    Ok(tools)
}

/// One figure of each tool that took part. Lower is better.
pub struct Figures(pub Vec<(Tool, f64)>);

impl Figures {
    /// Nuthatch's figure divided by that of another tool, if both took part.
    pub fn ratio_to(&self, other: Tool) -> Option<f64> {
        let figure = |wanted| self.0.iter().find(|(tool, _)| *tool == wanted).map(|(_, figure)| figure);
        Some(figure(Tool::Nuthatch)? / figure(other)?)
    }

    /// The peer with the lowest figure.
    pub fn best_peer(&self) -> Option<Tool> {
        let peers = self.0.iter().filter(|(tool, _)| tool.is_peer());
        peers.min_by(|one, other| one.1.total_cmp(&other.1)).map(|(tool, _)| *tool)
    }

    pub fn print_heading(title: &str, tools: &[Tool]) {
        let names: String = tools.iter().map(|tool| format!("{:>10}", tool.name())).collect();
        println!("\n{title:32}{names}");
    }

    /// Prints a line of a table whose columns are `tools`, with Nuthatch's ratios at its end.
    pub fn print(&self, name: &str, decimals: usize, tools: &[Tool]) {
        print!("{name:32}");
        for column in tools {
            match self.0.iter().find(|(tool, _)| tool == column) {
                Some((_, figure)) => print!("{figure:10.decimals$}"),
                None => print!("{:>10}", "-"),
            }
        }
        for other in self.best_peer().into_iter().chain([Tool::Earlier]) {
            if let Some(ratio) = self.ratio_to(other) {
                print!("   {ratio:.2} of {}", other.name());
            }
        }
        println!();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earlier_release_is_not_the_best_peer() {
        let figures =
            Figures(vec![(Tool::Nuthatch, 2.0), (Tool::Earlier, 1.0), (Tool::Borg, 8.0), (Tool::Restic, 4.0)]);
        assert_eq!(figures.best_peer(), Some(Tool::Restic));
        assert_eq!(figures.ratio_to(Tool::Restic), Some(0.5));
        assert_eq!(figures.ratio_to(Tool::Vykar), None);
    }

    #[test]
    fn only_the_current_program_is_given_a_compression() {
        let releases =
            Releases { nuthatch: Some("/new".into()), against: Some("/old".into()), compression: Some("fast".into()) };
        assert_eq!(releases.of(Tool::Nuthatch).unwrap().compression.as_deref(), Some("fast"));
        assert_eq!(releases.of(Tool::Earlier).unwrap().compression, None);
    }
}
