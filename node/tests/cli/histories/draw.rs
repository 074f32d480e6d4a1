//! Draws a history from a seed. A seed enables only a few kinds of steps, so that the same pair meets often.
//!
//! The stream of BLAKE3 gives a seed the same history under every version of our dependencies.

/// A step is a pattern in which each word lists its alternatives.
type Kind = &'static [&'static str];

const KINDS_PER_SEED: usize = 5;

/// Every history has these steps.
const EVERYDAY: Kind = &[
    "edit WHO home/documents/1|home/photos/2|home/photos/new|srv/0",
    "days 1|2|3",
    "days 2|8",
    "visit even|odd",
    "follow-advice",
];

const KINDS: [Kind; 17] = [
    &["delete WHO home/documents/3|home/photos/4|home/photos|srv", "blank WHO home|home/documents|srv"],
    &[
        "encrypt WHO home|home/photos|home/documents",
        "exclude-and encrypt|delete WHO home|home/documents few|photos|large-files",
        "rotate-and encrypt|delete WHO home|home/documents",
    ],
    &["lock WHO home/documents/5|home/photos/6|home/photos"],
    &[
        "sources WHO home|both|documents|srv",
        "cluster-source WHO",
        "back-up WHO both|documents|srv",
        "job WHO home|both|documents|srv",
        "job WHO documents|srv --rename",
        "skip-job|fail-job|remove-job WHO",
        "exclude-from WHO main few|photos",
        "exclude-from WHO job few|photos",
    ],
    &[
        "exclusion cluster|cluster|laptop|desk add few|photos|large-files|most",
        "exclusion cluster|laptop|desk remove few|photos|large-files|most",
        "exclusion laptop|desk replace few|photos",
        "exclusion cluster add|remove photos|large-files --insist",
        "grow laptop|desk home/notes 200",
    ],
    &["away 20|45|200|400", "keep 1|2"],
    &[
        "forget WHO 0|1|2|5",
        "prune",
        "prune",
        "release WHO",
        "rewrite WHO home/documents/3|home/photos/4|srv/1 forget|erase|erase-now",
    ],
    &["rot primary|primary|even|odd 0|1|2|3|4|5|6|7|8|9|10|11"],
    &["fill primary|even|odd"],
    &["lose-primary|promote"],
    &["lose-server|roll-back"],
    &["fire|fire-and-paper"],
    &["recover WHO", "recover WHO", "recover WHO --full-disk"],
    &["replace-kit WHO", "rotate-keys WHO"],
    &["rotate-domain", "rotate-root"],
    &["clone WHO"],
    &["kill 20|40|60|90|130|200|300|500"],
];

struct Dice(blake3::OutputReader);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        let mut bytes = [0; 4];
        self.0.fill(&mut bytes);
        u32::from_le_bytes(bytes) as usize % bound
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    fn step(&mut self, kind: Kind) -> String {
        let pattern = self.pick(kind).replace("WHO", "laptop|laptop|desk|twin");
        let words = pattern.split(' ').map(|word| self.pick(&word.split('|').collect::<Vec<_>>()));
        words.collect::<Vec<_>>().join(" ")
    }
}

pub fn history(seed: u64, len: u64) -> Vec<String> {
    let mut dice = Dice(blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof());
    let mut kinds = KINDS.to_vec();
    while kinds.len() > KINDS_PER_SEED {
        kinds.remove(dice.below(kinds.len()));
    }
    kinds.extend([EVERYDAY; 3]);

    // Under the rules of `setup`, a short history lets few snapshots expire.
    let mut steps = Vec::new();
    if dice.below(2) == 0 {
        steps.push(dice.step(&["keep 1|2"]));
    }
    for _ in 0..len {
        let kind = dice.pick(&kinds);
        steps.push(dice.step(kind));
    }
    if dice.below(3) > 0 {
        steps.insert(0, dice.step(&["database laptop|laptop|desk"]));
    }
    steps
}

#[test]
fn seeds_draw_every_step_and_only_valid_ones() {
    use std::{collections::BTreeSet, mem::discriminant};

    use clap::CommandFactory as _;

    use super::steps::Step;

    let lines: BTreeSet<String> = (0..100).flat_map(|seed| history(seed, 24)).collect();
    let mut drawn: Vec<_> = lines.iter().map(|line| discriminant(&Step::from_line(line))).collect();
    drawn.dedup();
    assert_eq!(drawn.len(), Step::command().get_subcommands().count());
}
