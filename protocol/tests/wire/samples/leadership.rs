//! Samples of the messages about the quorum and the hand-over of the leadership.

use protocol::wire::{self, Reply, Request};

pub fn calls() -> Vec<(Request, Reply)> {
    vec![
        (wire::GetAcknowledgements {}.into(), Reply::Acknowledgements(vec![7, 258])),
        (wire::ProbeStorages {}.into(), Reply::UnreachableStorages(vec!["main".into()])),
        (wire::TakeOver {}.into(), Reply::TookOver(())),
    ]
}
