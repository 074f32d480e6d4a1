//! The probes' lists and the product's source name the same paths, points and limits.

use std::{collections::BTreeSet, fs, io, path::Path};

use probe::{Limit, PATHS, Point};

/// The product's source directories, relative to this crate.
const PRODUCT: &[&str] = &[
    "../actors/client/src",
    "../actors/control/src",
    "../actors/net/src",
    "../actors/operator/src",
    "../actors/orchestrator/src",
    "../actors/repo/src",
    "../actors/src",
    "../node",
];

/// All of the product's sources.
fn product() -> String {
    let mut text = String::new();
    for directory in PRODUCT {
        add(&Path::new(env!("CARGO_MANIFEST_DIR")).join(directory), &mut text).expect("the sources are beside these");
    }
    text
}

fn add(directory: &Path, text: &mut String) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            add(&path, text)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            text.push_str(&fs::read_to_string(&path)?);
        }
    }
    Ok(())
}

/// The text between each occurrence of `call` and the next `end`.
fn arguments<'t>(product: &'t str, call: &str, end: char) -> Vec<&'t str> {
    product.split(call).skip(1).filter_map(|rest| rest.trim_start().split_once(end)).map(|(name, _)| name).collect()
}

#[test]
fn every_path_is_recorded_at_one_place() {
    let product = product();
    let mut recorded: Vec<&str> = arguments(&product, "probe::sometimes(", ')');
    recorded.iter_mut().for_each(|name| *name = name.trim().trim_matches('"'));
    recorded.sort_unstable();
    let mut listed = [PATHS, &["probe::FORGERY"]].concat();
    listed.sort_unstable();
    assert_eq!(recorded, listed);
}

#[test]
fn every_rare_point_is_used_in_the_product() {
    let product = product();
    let points: BTreeSet<&str> = arguments(&product, "probe::buggify(Point::", ')').into_iter().collect();
    assert_eq!(points, Point::ALL.iter().map(|point| point.name()).collect());
}

#[test]
fn the_product_contains_no_planted_fault() {
    assert!(!product().contains("probe::planted"), "planted faults belong in sim/faults");
}

#[test]
fn every_limit_is_used_in_the_product() {
    let product = product();
    let limits: BTreeSet<&str> = arguments(&product, "probe::limit(Limit::", ',').into_iter().collect();
    assert_eq!(limits, Limit::ALL.iter().map(|limit| limit.name()).collect());
}
