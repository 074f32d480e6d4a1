//! Chooses the successor of a leader that cannot reach a storage.
//!
//! Invariant: the successor reaches every storage that the leader reaches, and at least one more. The leadership
//! therefore never moves in a circle, and stays where it is if no orchestrator is better off.

use std::collections::BTreeSet;

/// The candidate with the fewest unreachable storages, if it is better off than the leader.
pub fn successor<N>(
    unreachable: &BTreeSet<String>,
    candidates: impl IntoIterator<Item = (N, BTreeSet<String>)>,
) -> Option<N> {
    let is_better = |theirs: &BTreeSet<String>| theirs.is_subset(unreachable) && theirs != unreachable;
    let better = candidates.into_iter().filter(|(_, theirs)| is_better(theirs));
    better.min_by_key(|(_, theirs)| theirs.len()).map(|(node, _)| node)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(leader: &str, candidates: &[&str]) -> Option<usize> {
        let names = |text: &str| text.split_whitespace().map(str::to_owned).collect::<BTreeSet<_>>();
        successor(&names(leader), candidates.iter().map(|text| names(text)).enumerate())
    }

    #[test]
    fn leadership_moves_only_to_a_node_that_reaches_more() {
        assert_eq!(choose("main", &["main", ""]), Some(1));
        assert_eq!(choose("main branch", &["main", ""]), Some(1));
        assert_eq!(choose("main", &["main", "main"]), None);
        assert_eq!(choose("main", &["branch"]), None, "the next leader would hand it back");
        assert_eq!(choose("", &[""]), None);
    }
}
