//! Value parsers for the arguments that several commands share.

use actors_operator::AdoptionCandidate;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use protocol::{
    crypto::adoption::InvalidAdoptionCode,
    job::JobName,
    limits::LABEL_BYTES_MAX,
    record::{TunnelUrl, is_address},
};

/// Parses a name that a person chooses.
pub fn label(text: &str) -> Result<String, String> {
    if text.trim().is_empty() {
        return Err("a name cannot be empty or consist of spaces".into());
    }
    if text.len() > LABEL_BYTES_MAX || text.chars().any(char::is_control) {
        return Err(format!("a name must have 1 to {LABEL_BYTES_MAX} bytes and no control characters"));
    }
    Ok(text.into())
}

/// Accepts one of these lower-case keywords in any letter case. The argument must also set `ignore_case`.
pub fn keyword<const N: usize>(words: [&'static str; N]) -> impl TypedValueParser<Value = String> {
    PossibleValuesParser::new(words).map(|word| word.to_lowercase())
}

/// Parses the name of a job in any letter case. Policies and snapshots have it in lower case.
pub fn job_name(text: &str) -> Result<JobName, String> {
    text.to_ascii_lowercase().parse()
}

/// Parses the optional reason for a change.
pub fn reason(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Ok(String::new()) } else { label(text) }
}

/// `[NAME=]HOST:PORT[,PUBLIC ADDRESS]#CODE`.
pub fn candidate(text: &str) -> Result<AdoptionCandidate, String> {
    let (rest, code) = text.split_once('#').ok_or_else(|| format!("{text:?} lacks #CODE: {InvalidAdoptionCode}"))?;
    let code = code.parse().map_err(|error| format!("{code:?} after # is not a valid code: {error}"))?;
    let (rest, public_address) = match rest.rsplit_once(',') {
        // A name may have a comma too.
        Some((before, url)) if !url.contains('=') => (before, Some(tunnel_url(url)?)),
        _ => (rest, None),
    };
    let (name, host) = rest.split_once('=').unwrap_or((rest, rest));
    Ok(AdoptionCandidate { name: label(name)?, address: address(host)?, public_address, code })
}

/// A public address: `HOST:PORT` or a URL.
pub fn tunnel_url(text: &str) -> Result<TunnelUrl, String> {
    TunnelUrl::parse(text).ok_or_else(|| format!("{text:?} is not HOST:PORT, or a URL such as https://HOST/PATH"))
}

/// An orchestrator's `HOST:PORT`, or the URL of its public address.
pub fn address_or_url(text: &str) -> Result<String, String> {
    address(text).or_else(|_| tunnel_url(text).map(|url| url.to_string()))
}

/// `HOST:PORT`.
pub fn address(text: &str) -> Result<String, String> {
    if is_address(text) { Ok(text.into()) } else { Err(format!("{text:?} is not HOST:PORT")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_candidate_may_have_a_public_address() {
        let parse = |text: &str| candidate(&format!("{text}#k7qm-2xpa-nd4e-w6zt"));
        let unnamed = parse("a:7300,https://example.org/a").unwrap();
        assert_eq!((&*unnamed.name, &*unnamed.address_list()), ("a:7300", "wss://example.org:443/a,a:7300"));
        let named = parse("rack 1, top=a:7300").unwrap();
        assert_eq!((&*named.name, named.public_address), ("rack 1, top", None));
        assert!(parse("a=a:7300,example.org").unwrap_err().contains("URL"));
    }

    #[test]
    fn a_job_may_be_typed_with_capitals() {
        assert_eq!(job_name("Photos").unwrap().as_str(), "photos");
        assert!(job_name("Main").unwrap().is_main());
        job_name("My photos").unwrap_err();
    }

    #[test]
    fn orchestrators_are_named_in_two_ways() {
        let code = "k7qm-2xpa-nd4e-w6zt";
        let named = |text: &str| {
            let AdoptionCandidate { name, address, code, .. } = candidate(&format!("{text}#{code}")).unwrap();
            (name, address, code.to_string())
        };
        assert_eq!(named("a=host:7300"), ("a".into(), "host:7300".into(), code.into()));
        assert_eq!(named("[::1]:7300"), ("[::1]:7300".into(), "[::1]:7300".into(), code.into()));
        assert!(candidate("host:7300").unwrap_err().contains("prints at startup"));
        for wrong in ["host", "host:", "host:0", ":1", "a=:1", "=host:1", "host:1#ab", "host:70000"] {
            candidate(&format!("{wrong}#{code}")).unwrap_err();
        }
    }
}
