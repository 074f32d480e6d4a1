//! Checks that costs grow in proportion to the number of files, directories and chunks.

use std::path::Path;

use benches::{error::BenchError, target::Target};

use super::{
    lab::{Lab, Link},
    row::{Figure, Row},
    sources,
};
use crate::contender::Tool;

type MakeSource = fn(&Path, u64) -> Result<(), BenchError>;

const SMALL: u64 = 5000;
const FACTOR: u64 = 10;
const SHAPES: [(&str, MakeSource); 3] =
    [("files", sources::inline_files), ("directories", sources::directories), ("chunks", sources::chunked_files)];
const STEPS: [&str; 3] = ["backup", "restore", "verify"];
const FIGURES: [(&str, Figure); 3] =
    [("requests", Row::requests), ("bytes", Row::bytes), ("CPU time", Row::cpu_seconds)];

pub fn run(lab: &Lab<'_>) -> Result<Vec<Target>, BenchError> {
    let counts = [1, FACTOR].map(|factor| factor * lab.scaled(SMALL));
    for (shape, make) in SHAPES {
        for count in counts {
            make(&lab.path(&source_name(count, shape)), count)?;
        }
    }
    sources::settle();

    let mut targets = Vec::new();
    for tool in lab.arguments.tools() {
        for (shape, _) in SHAPES {
            let small = measure_steps(lab, tool, &source_name(counts[0], shape))?;
            let large = measure_steps(lab, tool, &source_name(counts[1], shape))?;
            for (step, (small, large)) in STEPS.into_iter().zip(small.iter().zip(&large)) {
                for (name, figure) in FIGURES {
                    let name = format!("{FACTOR} times the {shape}, {step}: {name}");
                    targets.push(large.target(&name, figure(large) / figure(small), 11.0));
                }
            }
        }
    }
    Ok(targets)
}

fn source_name(count: u64, shape: &str) -> String {
    format!("{count} {shape}")
}

/// Measures the [`STEPS`] on one source, in a new repository.
fn measure_steps(lab: &Lab<'_>, tool: Tool, name: &str) -> Result<[Row; 3], BenchError> {
    let source = lab.path(name);
    let subject = lab.subject(tool)?;
    let [backup, restore, verify] = STEPS.map(|step| format!("{name}: {step}"));
    Ok([
        subject.back_up(&backup, &source, Link::DIRECT)?,
        subject.restore(&restore, &source, Link::DIRECT)?,
        subject.verify(&verify)?,
    ])
}
