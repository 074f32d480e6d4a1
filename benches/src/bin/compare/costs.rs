//! The costs of each command itself, without its servers: processor time, peak memory and page faults.
//!
//! Invariant: a peak is the worst of all seeds, because a machine must have that much memory. The other figures are
//! medians, and their ratios are taken within each round.

use std::collections::BTreeMap;

use benches::process::mib;
use serde::Serialize;

use crate::{
    contender::Tool,
    measure::Usage,
    report::median,
    round::{Phase, Taken},
};

/// A figure of a command.
struct Cost {
    name: &'static str,
    decimals: usize,
    /// Whether the worst seed counts instead of the median.
    is_worst: bool,
    of: fn(&Usage) -> f64,
}

const COSTS: [Cost; 3] = [
    Cost { name: "CPU s", decimals: 2, is_worst: false, of: |usage| usage.cpu_seconds },
    Cost { name: "worst MiB", decimals: 0, is_worst: true, of: |usage| mib(usage.peak_bytes) },
    Cost { name: "page faults", decimals: 0, is_worst: false, of: |usage| usage.page_faults as f64 },
];

/// One cost of one phase.
#[derive(Debug, Serialize)]
pub struct CostRow {
    measure: &'static str,
    phase: Phase,
    #[serde(skip)]
    decimals: usize,
    /// The figure of each contender that ran.
    values: BTreeMap<&'static str, f64>,
    /// Nuthatch's ratio to the earlier release.
    to_earlier: Option<f64>,
    /// The lowest and the highest ratio of a round, if there were several.
    spread: Option<(f64, f64)>,
}

/// The rows of one part of the corpus. A phase that did not run has none.
pub fn rows(all: &[Taken], part: &str, tools: &[Tool]) -> Vec<CostRow> {
    let mut rows = Vec::new();
    for cost in &COSTS {
        for phase in Phase::ALL.into_iter().chain([Phase::Second]) {
            let of_phase: Vec<&Taken> = all.iter().filter(|taken| taken.part == part && taken.phase == phase).collect();
            if !of_phase.is_empty() {
                rows.push(row(cost, phase, &of_phase, tools));
            }
        }
    }
    rows
}

fn row(cost: &Cost, phase: Phase, of_phase: &[&Taken], tools: &[Tool]) -> CostRow {
    let by_seed = |tool: Tool| -> BTreeMap<u64, f64> {
        let of_tool = of_phase.iter().filter(|taken| taken.who == tool.name());
        of_tool.map(|taken| (taken.seed, (cost.of)(&taken.usage))).collect()
    };
    let summary = |tool: Tool| {
        let values = by_seed(tool).into_values();
        if cost.is_worst { values.reduce(f64::max) } else { median(values.collect()) }
    };
    let values = tools.iter().filter_map(|tool| Some((tool.name(), summary(*tool)?))).collect();

    let earlier = by_seed(Tool::Earlier);
    let mut ratios: Vec<f64> =
        by_seed(Tool::Nuthatch).iter().filter_map(|(seed, own)| Some(own / earlier.get(seed)?)).collect();
    ratios.sort_by(f64::total_cmp);
    let spread = match ratios[..] {
        [least, .., most] => Some((least, most)),
        _ => None,
    };
    let to_earlier = if cost.is_worst {
        summary(Tool::Nuthatch).zip(summary(Tool::Earlier)).map(|(own, earlier)| own / earlier)
    } else {
        median(ratios)
    };
    CostRow { measure: cost.name, phase, decimals: cost.decimals, values, to_earlier, spread }
}

/// The table of one part, for people.
pub fn text(all: &[Taken], part: &str, tools: &[Tool]) -> String {
    let mut text = format!("\n{:22}", format!("{part}, the command"));
    for tool in tools {
        text += &format!("{:>10}", tool.name());
    }
    if tools.contains(&Tool::Earlier) {
        text += "   to the earlier release";
    }
    for CostRow { measure, phase, decimals, values, to_earlier, spread } in rows(all, part, tools) {
        text += &format!("\n{:22}", format!("{} {measure}", phase.name()));
        for tool in tools {
            let value = values.get(tool.name()).map_or_else(|| "-".to_owned(), |value| format!("{value:.decimals$}"));
            text += &format!("{value:>10}");
        }
        if let Some(ratio) = to_earlier {
            text += &format!("   {ratio:.2}");
        }
        if let Some((least, most)) = spread {
            text += &format!(" ({least:.2} to {most:.2})");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::Standing;

    fn taken(seed: u64, who: &'static str, cpu_seconds: f64, peak_mib: u64) -> Taken {
        let usage = Usage { seconds: 99.0, cpu_seconds, peak_bytes: peak_mib << 20, page_faults: 1000 * seed };
        let servers = Standing { cpu_seconds: 50.0, peak_bytes: 1 << 30 };
        Taken { seed, part: "big".into(), who, phase: Phase::Edited, usage, servers, stored_bytes: 0 }
    }

    #[test]
    fn processor_time_is_compared_within_rounds_and_the_peak_is_the_worst() {
        let all = [
            taken(1, "nuthatch", 1.0, 100),
            taken(1, "earlier", 2.0, 200),
            taken(2, "nuthatch", 9.0, 150),
            taken(2, "earlier", 10.0, 150),
            taken(3, "nuthatch", 3.0, 110),
            taken(3, "earlier", 12.0, 110),
        ];
        let shown = text(&all, "big", &[Tool::Nuthatch, Tool::Restic, Tool::Earlier]);
        let lines = shown.lines().skip(2).map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
        let expected = [
            "edited CPU s 3.00 - 10.00 0.50 (0.25 to 0.90)",
            "edited worst MiB 150 - 200 0.75 (0.50 to 1.00)",
            "edited page faults 2000 - 2000 1.00 (1.00 to 1.00)",
        ];
        assert_eq!(lines.collect::<Vec<_>>(), expected);
    }
}
