//! A measured figure beside the performance target that it is held to.

use std::fmt;

use serde::Serialize;

/// A figure and its upper limit.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Target {
    /// The quantity, with its unit or the divisor of its ratio.
    pub name: String,
    /// The measured value.
    pub value: f64,
    /// The highest value that meets the target.
    pub limit: f64,
    /// A lower value that is hoped for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub aim: Option<f64>,
}

impl Target {
    /// Holds `value` to at most `limit`.
    pub fn new(name: impl Into<String>, value: f64, limit: f64) -> Self {
        Self { name: name.into(), value, limit, aim: None }
    }

    /// Adds an aim below the limit.
    pub fn with_aim(self, aim: f64) -> Self {
        Self { aim: Some(aim), ..self }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, value, limit, aim } = self;
        let verdict = if value <= limit { "met" } else { "MISSED" };
        let Some(aim) = aim else { return write!(f, "{name:56}{value:9.3}   target {limit:<5} {verdict}") };
        let aim_verdict = if value <= aim { "met" } else { "missed" };
        write!(f, "{name:56}{value:9.3}   target {limit:<5} {verdict:6}   aim {aim:<5} {aim_verdict}")
    }
}

/// Formats one line for each target.
pub fn table(targets: &[Target]) -> String {
    targets.iter().map(Target::to_string).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_met_up_to_its_limit_and_never_by_nan() {
        let line = |value| Target::new("ratio", value, 0.5).to_string();
        assert!(line(0.5).ends_with(" met"));
        assert!(line(0.501).ends_with("MISSED") && line(f64::NAN).ends_with("MISSED"));
    }

    #[test]
    fn an_aim_has_its_own_verdict() {
        let line = Target::new("ratio", 0.4, 0.5).with_aim(0.3).to_string();
        assert!(line.ends_with("target 0.5   met      aim 0.3   missed"), "{line}");
    }
}
