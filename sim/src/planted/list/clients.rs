//! Planted faults in clients, in the rotation of keys and in the management of a fleet.

use probe::Plant::*;

use super::Fault;
use crate::scenario::{
    cluster, decay, excess, fleet, interruptions, joins, leases, minority, rebuilds, removals, restores, returns,
    roster, rotations,
};

pub const FAULTS: &[Fault] = &[
    Fault {
        plant: KeysSavedLate,
        wrong: "a client shows its keys before they are on its disk, and joins again with others after a crash",
        breaks: "I4",
        scenarios: &[&joins::SCENARIO],
    },
    Fault {
        plant: WelcomeSavedLate,
        wrong: "a client acknowledges its welcome before that is on its disk, and the release value is erased",
        breaks: "I5",
        scenarios: &[&joins::SCENARIO],
    },
    Fault {
        plant: PolicyRollsBack,
        wrong: "an older version of a policy is taken by a client that has seen a newer one",
        breaks: "I1",
        scenarios: &[&minority::SCENARIO],
    },
    Fault {
        plant: KeysetRollsBack,
        wrong: "an older keyset is believed by a client that has seen a newer one",
        breaks: "I1",
        scenarios: &[&minority::SCENARIO],
    },
    Fault {
        plant: UnclearIsStored,
        wrong: "an upload that timed out is reported as stored",
        breaks: "I9",
        scenarios: &[&interruptions::SCENARIO, &cluster::SCENARIO],
    },
    Fault {
        plant: ExistsIsStored,
        wrong: "an upload is reported as stored because the storage says that the name is taken",
        breaks: "I15",
        scenarios: &[&cluster::SCENARIO],
    },
    Fault {
        plant: TicketBelieved,
        wrong: "a client stores its packs wherever a lying orchestrator sends them",
        breaks: "I15",
        scenarios: &[&cluster::SCENARIO],
    },
    Fault {
        plant: FailoverIsStored,
        wrong: "a pack is reported as stored without a request to the storage, after a fail-over",
        breaks: "I9",
        scenarios: &[&cluster::SCENARIO, &interruptions::SCENARIO],
    },
    Fault {
        plant: CommitBeforeUploads,
        wrong: "a commit does not wait for the uploads that are under way",
        breaks: "I8",
        scenarios: &[&cluster::SCENARIO],
    },
    Fault {
        plant: PartialIsComplete,
        wrong: "a part of a backup calls itself complete",
        breaks: "I8",
        scenarios: &[&interruptions::SCENARIO],
    },
    Fault {
        plant: UnchangedByLength,
        wrong: "a file of the same length counts as unchanged, whatever its times say",
        breaks: "I8",
        scenarios: &[&restores::SCENARIO],
    },
    Fault {
        plant: LossHidden,
        wrong: "what could not be fetched is zeros in the restored file, and nobody is told",
        breaks: "I8",
        scenarios: &[&restores::SCENARIO],
    },
    Fault {
        plant: DraftNamedEarly,
        wrong: "a draft gets the file's name before its content is complete",
        breaks: "I8",
        scenarios: &[&restores::SCENARIO],
    },
    Fault {
        plant: PublishedUnawaited,
        wrong: "who reads takes a chunk for lost that is in no published segment at this moment",
        breaks: "I3",
        scenarios: &[&rebuilds::SCENARIO],
    },
    Fault {
        plant: KeysetMissed,
        wrong: "a client that was away while the roster changed twice finds nobody any more",
        breaks: "I14",
        scenarios: &[&roster::SCENARIO],
    },
    Fault {
        plant: DoubtedRelied,
        wrong: "a backup relies on packs that are in doubt",
        breaks: "I12",
        scenarios: &[&restores::SCENARIO, &cluster::SCENARIO],
    },
    Fault {
        plant: ParentTakenWhole,
        wrong: "unchanged files are taken over although what they need was lost since",
        breaks: "I15",
        scenarios: &[&restores::SCENARIO, &cluster::SCENARIO],
    },
    Fault {
        plant: FormerTrusted,
        wrong: "chunks that a changed file had count as stored, whatever became of them",
        breaks: "I15",
        scenarios: &[&interruptions::SCENARIO, &restores::SCENARIO],
    },
    Fault {
        plant: ThirdNameParted,
        wrong: "the third name of a file is restored as a file of its own",
        breaks: "I8",
        scenarios: &[&restores::SCENARIO],
    },
    Fault {
        plant: HoleKeepsBytes,
        wrong: "a hole that is restored over old bytes leaves them there",
        breaks: "I8",
        scenarios: &[&restores::SCENARIO],
    },
    Fault {
        plant: LookUnheard,
        wrong: "what an orchestrator found damaged is forgotten if its client waits no longer",
        breaks: "I15",
        scenarios: &[&decay::SCENARIO],
    },
    Fault {
        plant: RefusedUnjudged,
        wrong: "an object that the storage refuses, and only this one, never counts as lost",
        breaks: "I15",
        scenarios: &[&decay::SCENARIO],
    },
    Fault {
        plant: DoubtEndless,
        wrong: "what a storage did not show for a while is not relied upon any more, though it is there again",
        breaks: "I16",
        scenarios: &[&restores::SCENARIO, &cluster::SCENARIO],
    },
    Fault {
        plant: ExcessBelieved,
        wrong: "a client is believed however much it says is lost, and takes the room of all",
        breaks: "I16",
        scenarios: &[&excess::SCENARIO],
    },
    Fault {
        plant: OneKnowsAll,
        wrong: "an admin is removed, and with it the revocations that only one orchestrator had heard of",
        breaks: "I1",
        scenarios: &[&removals::SCENARIO],
    },
    Fault {
        plant: ReplacedServed,
        wrong: "a machine whose place was taken is served as before",
        breaks: "I4",
        scenarios: &[&rotations::SCENARIO],
    },
    Fault {
        plant: AnyKitSucceeds,
        wrong: "a client gets new keys by the word of any recovery kit",
        breaks: "I4",
        scenarios: &[&rotations::SCENARIO],
    },
    Fault {
        plant: RingReplaced,
        wrong: "whoever has a machine spoils the key ring that its kit needs",
        breaks: "I8",
        scenarios: &[&rotations::SCENARIO],
    },
    Fault {
        plant: RotatedTwice,
        wrong: "two admins who rotate at once give one generation two secrets",
        breaks: "I8",
        scenarios: &[&rotations::SCENARIO],
    },
    Fault {
        plant: SecretsForgotten,
        wrong: "new keys of a client do not open what the old ones made",
        breaks: "I8",
        scenarios: &[&rotations::SCENARIO],
    },
    Fault {
        plant: EscrowUnasked,
        wrong: "a person's machine seals to an escrow key without being asked",
        breaks: "I5",
        scenarios: &[&rotations::SCENARIO],
    },
    Fault {
        plant: RootStays,
        wrong: "a machine goes on believing a root key that was followed by another",
        breaks: "I1",
        scenarios: &[&rotations::SCENARIO],
    },
    Fault {
        plant: EditOverwrites,
        wrong: "of two changes of the policies at once, one vanishes",
        breaks: "I3",
        scenarios: &[&fleet::SCENARIO],
    },
    Fault {
        plant: PolicyWithheld,
        wrong: "a client follows what is left when a policy is kept back",
        breaks: "I1",
        scenarios: &[&fleet::SCENARIO],
    },
    Fault {
        plant: OrderRepeated,
        wrong: "an order that a restart has interrupted is carried out again",
        breaks: "I1",
        scenarios: &[&fleet::SCENARIO],
    },
    Fault {
        plant: ReportBelieved,
        wrong: "a client that says that it backs up is not late",
        breaks: "I15",
        scenarios: &[&fleet::SCENARIO],
    },
    Fault {
        plant: AlertNotedFirst,
        wrong: "an alert is lost with the leader that was about to send it",
        breaks: "I3",
        scenarios: &[&fleet::SCENARIO],
    },
    Fault {
        plant: LeaderBelieved,
        wrong: "a leader that was taken over keeps it secret that a backup was skipped",
        breaks: "I1",
        scenarios: &[&fleet::SCENARIO],
    },
    Fault {
        plant: ImageForged,
        wrong: "a leader hands a voter that lags a ledger without the clients",
        breaks: "I3",
        scenarios: &[&leases::SCENARIO, &returns::SCENARIO],
    },
];
