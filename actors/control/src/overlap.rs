//! The releases that work together, and the refusals that all others get.
//!
//! Orchestrators are upgraded first. They therefore serve the programs of the previous release, and a program needs an
//! orchestrator of its own release. A program that names no version is not refused.

use protocol::failure::Failure;
use semver::Version;

/// The oldest release whose programs an orchestrator serves.
pub const PREVIOUS_RELEASE: Version = Version::new(0, 8, 0);
/// This release without its patch number, which is the oldest orchestrator that this program uses.
const THIS_RELEASE: Version = Version::new(0, 9, 0);

/// Parses the version from an agent string such as `nuthatch/1.2.0`.
pub fn version_of(agent: &str) -> Option<Version> {
    agent.strip_prefix("nuthatch/")?.parse().ok()
}

/// The version in an agent string, if it is of a release before `release`. A prerelease counts as its release.
fn version_before(agent: &str, release: &Version) -> Option<Version> {
    version_of(agent).filter(|version| (version.major, version.minor) < (release.major, release.minor))
}

/// The version of a program that orchestrators refuse.
pub fn refused_version(agent: &str) -> Option<Version> {
    version_before(agent, &PREVIOUS_RELEASE)
}

/// Refuses a caller that is older than the previous release.
///
/// The caller can only print this message. The code must not be `Denied`, which a client takes for the verdict on its
/// keys or its share, and not `Retry`, which it reports as an outage.
pub fn check_caller(agent: &str) -> Result<(), Failure> {
    let Some(version) = refused_version(agent) else { return Ok(()) };
    Err(Failure::invalid(format!(
        "this machine runs nuthatch {version}, but the cluster needs {PREVIOUS_RELEASE} or later: install nuthatch \
         {THIS_RELEASE} on this machine, and restart its agent if it has one. Its keys and backups are kept"
    )))
}

/// Refuses an orchestrator of an earlier release.
pub fn check_orchestrator(agent: &str, address: &str) -> Result<(), Failure> {
    let Some(version) = version_before(agent, &THIS_RELEASE) else { return Ok(()) };
    Err(Failure::invalid(format!(
        "the orchestrator at {address} runs nuthatch {version}, but this program needs {THIS_RELEASE} or later there: \
         upgrade the orchestrators first, or use nuthatch {version} on this machine until then"
    )))
}

#[cfg(test)]
mod tests {
    use protocol::failure::Code;

    use super::*;

    #[test]
    fn the_overlap_moves_with_each_release() {
        let own: Version = env!("CARGO_PKG_VERSION").parse().unwrap();
        assert_eq!((own.major, own.minor), (THIS_RELEASE.major, THIS_RELEASE.minor), "see CONTRIBUTING.md");
        assert_eq!(PREVIOUS_RELEASE.minor + 1, THIS_RELEASE.minor);
    }

    #[test]
    fn only_callers_before_the_previous_release_are_refused() {
        for agent in ["nuthatch/0.8.0", "nuthatch/0.8.0-rc.1", "nuthatch/0.10.0", "nuthatch/1.0.0", "other"] {
            assert_eq!(check_caller(agent), Ok(()), "{agent}");
        }
        let refusal = check_caller("nuthatch/0.7.9").unwrap_err();
        assert_eq!(refusal.code, Code::Invalid);
        assert!(refusal.message.contains("runs nuthatch 0.7.9") && refusal.message.contains("install nuthatch 0.9.0"));
    }

    #[test]
    fn only_orchestrators_of_an_earlier_release_are_refused() {
        for agent in ["nuthatch/0.9.0-rc.1", "nuthatch/0.9.3", "nuthatch/0.10.0"] {
            assert_eq!(check_orchestrator(agent, "nas:7300"), Ok(()), "{agent}");
        }
        let refusal = check_orchestrator("nuthatch/0.8.4", "nas:7300").unwrap_err().message;
        assert!(refusal.contains("nas:7300 runs nuthatch 0.8.4") && refusal.contains("orchestrators first"));
    }
}
