//! Tests of clone detection and separation.

use proptest::prelude::*;
use protocol::{
    codec,
    crypto::sign::{self, Signed},
    failure::Code,
    ids::MarkerId,
    limits,
    names::ObjectPrefix,
    replicated::{Applied, Clones, Command, Former, Outcome, Presence, Separation},
    time::UnixMillis,
    wire::MintGets,
};

use crate::{Ledger, access::tickets, ledger::enrollment::clones::CloneTracker, testing::*};

const DAY: u64 = 86_400_000;

/// The marks that a machine has on its disk.
#[derive(Debug, Clone, Default)]
struct Disk {
    last: Option<MarkerId>,
    next: Option<MarkerId>,
}

/// A counter that generates unique marks.
#[derive(Debug, Default)]
struct Markers(u8, u8);

impl Markers {
    fn draw(&mut self) -> MarkerId {
        let carry = self.1 == u8::MAX;
        let low = self.1.wrapping_add(1);
        self.0 += u8::from(carry);
        self.1 = low;
        let mut marker = [0; 16];
        marker[0] = self.0;
        marker[1] = self.1;
        MarkerId(marker)
    }
}

impl Disk {
    fn presence(&mut self, markers: &mut Markers) -> Presence {
        let next = *self.next.get_or_insert_with(|| markers.draw());
        Presence { last: self.last, next, host: "host".into() }
    }

    fn answered(&mut self) {
        self.last = self.next;
        self.next = None;
    }

    fn work(&mut self, markers: &mut Markers, machines: &mut CloneTracker, now: u64) -> Clones {
        let clones = machines.record_presence(&self.presence(markers), UnixMillis(now));
        self.answered();
        clones
    }
}

#[test]
fn clones_are_both_warned_and_a_rolled_back_disk_once() {
    let mut markers = Markers::default();
    let mut machines = CloneTracker::default();
    let mut now = 0;
    let mut work = |disk: &mut Disk| {
        now += DAY;
        let clones = disk.work(&mut markers, &mut machines, now);
        (clones.others.len(), clones.are_concurrent)
    };
    let mut original = Disk::default();
    assert_eq!([work(&mut original), work(&mut original)], [(0, false); 2]);
    let mut copy = original.clone();
    assert_eq!(work(&mut original), (0, false));
    assert_eq!(work(&mut copy), (1, false), "the original may be gone");
    assert_eq!(work(&mut copy), (0, false), "which is said once");
    assert_eq!(work(&mut original), (1, true), "it is not");
    assert_eq!([work(&mut copy), work(&mut copy), work(&mut original)], [(1, true); 3]);
    // A clone that stays silent is no longer reported.
    for _ in 1..limits::MACHINE_MISSED_MAX {
        assert_eq!(work(&mut original), (1, true));
    }
    assert_eq!(work(&mut original), (0, false));
    // A later disk rollback is not mistaken for a clone.
    let mut earlier = original.clone();
    assert_eq!([work(&mut original), work(&mut earlier), work(&mut earlier)], [(0, false), (1, false), (0, false)]);
}

/// An event on a machine that has no clones.
#[derive(Debug, Clone)]
enum Event {
    Work,
    /// The power fails, before the request arrives or before the reply does.
    Crash {
        heard: bool,
    },
    /// The data directory is rolled back by this many events.
    PutBack(usize),
    /// A recent request is delivered again.
    Again(usize),
}

proptest! {
    #[test]
    fn one_machine_is_never_taken_for_two(events in prop::collection::vec(
        prop_oneof![
            4 => Just(Event::Work),
            1 => any::<bool>().prop_map(|heard| Event::Crash { heard }),
            1 => (1..6usize).prop_map(Event::PutBack),
            1 => (0..limits::MARKERS_KEPT - 1).prop_map(Event::Again),
        ],
        1..60,
    )) {
        let mut markers = Markers::default();
        let mut machines = CloneTracker::default();
        let mut disk = Disk::default();
        let mut past = vec![disk.clone()];
        let mut said = Vec::new();
        for (now, event) in (0..).zip(events) {
            let clones = match event {
                Event::Work => {
                    said.push(disk.presence(&mut markers));
                    disk.work(&mut markers, &mut machines, now * DAY)
                }
                Event::Crash { heard } => {
                    let presence = disk.presence(&mut markers);
                    if heard {
said.push(presence.clone());
}
                    if heard { machines.record_presence(&presence, UnixMillis(now * DAY)) } else { Clones::default() }
                }
                Event::PutBack(ago) => {
                    // Discard the later states: restoring one of them as well would look like a clone.
                    past.truncate(past.len().saturating_sub(ago).max(1));
                    disk = past[past.len() - 1].clone();
                    Clones::default()
                }
                Event::Again(ago) => match said.len().checked_sub(ago + 1) {
                    Some(index) => machines.record_presence(&said[index], UnixMillis(now * DAY)),
                    None => Clones::default(),
                },
            };
            prop_assert!(!clones.are_concurrent, "{clones:?}");
            past.push(disk.clone());
        }
    }
}

fn separation(number: u8, new: u8, marker: Option<MarkerId>) -> Command {
    let keys = keys(new);
    let key_certificate = key_certificate(&keys);
    let name = format!("new {new}");
    let warrant = signer(150 + number).sign(sign::WARRANT, &keys.tls.0);
    let separation = Separation {
        cluster: cluster(),
        client: client(number),
        marker,
        keys,
        key_certificate,
        name,
        warrant,
        more: Default::default(),
    };
    let separation = Signed::new(&signer(200 + new), sign::SEPARATION, codec::encode(&separation));
    Command::SeparateClone { client: client(number), separation }
}

fn snapshot(ledger: &mut Ledger, number: u8) -> protocol::names::ObjectName {
    let lease = grant(ledger, number, 1);
    let commit = commit_of(&lease, true);
    let object = commit.object;
    apply(ledger, 1, Command::Commit { client: client(number), commit }).unwrap();
    object
}

fn appear(ledger: &mut Ledger, disk: &mut Disk, markers: &mut Markers, number: u8) -> Clones {
    let presence = disk.presence(markers);
    disk.answered();
    match apply(ledger, 1, Command::RecordPresence { client: client(number), presence }) {
        Ok(Applied::PresenceRecorded(clones)) => clones,
        other => panic!("{other:?}"),
    }
}

fn code(outcome: Outcome) -> Code {
    outcome.unwrap_err().code
}

#[test]
fn separated_clone_keeps_read_access_to_earlier_snapshots() {
    let mut ledger = enrolled(2);
    let mut markers = Markers::default();
    let mut disks = [Disk::default(), Disk::default()];
    appear(&mut ledger, &mut disks[0], &mut markers, 0);
    disks[1] = disks[0].clone();
    for turn in [0, 1, 0, 1] {
        appear(&mut ledger, &mut disks[turn], &mut markers, 0);
    }
    assert_eq!((ledger.active_clones(&client(0)).len(), ledger.cloned_clients().count()), (2, 1));
    let before = snapshot(&mut ledger, 0);

    let request = separation(0, 5, disks[1].last);
    let made = apply(&mut ledger, 1, request.clone()).unwrap();
    let Applied::Separated(enrollment) = made else { panic!("{made:?}") };
    assert!(matches!(enrollment.former, Some(Former { client: old, .. }) if old == client(0)));
    assert_eq!((enrollment.domain, enrollment.name.as_str()), (DOMAIN, "new 5"));
    assert!(ledger.is_welcomed(&client(5)) && ledger.client_by_key(&keys(5).tls).is_some());
    // The machine crashed before it got the reply, and continued as the old client.
    let missed = snapshot(&mut ledger, 0);
    let again = apply(&mut ledger, 1, request.clone()).unwrap();
    assert!(matches!(&again, Applied::Separated(again) if again.keys == enrollment.keys), "{again:?}");
    assert_eq!((ledger.active_clones(&client(0)).len(), ledger.cloned_clients().count()), (0, 0));
    assert!(!appear(&mut ledger, &mut disks[0], &mut markers, 0).are_concurrent);

    let after = snapshot(&mut ledger, 0);
    let own = snapshot(&mut ledger, 5);
    apply(&mut ledger, 1, request).unwrap();
    let read: Vec<_> = ledger.readable_snapshots(&client(5)).iter().map(|snapshot| snapshot.commit.object).collect();
    assert_eq!(read, [before, missed, own]);
    assert_eq!(ledger.visible_snapshots(&client(0)).len(), 3, "the other has them all");
    let may = |ledger: &Ledger, number: u8, whose: u8, object| {
        let objects = vec![ObjectPrefix::Snapshot(client(whose)).object(object)];
        tickets::authorize_downloads(ledger, &client(number), &MintGets { repository: repository(1), objects }).is_ok()
    };
    assert!(may(&ledger, 5, 0, before) && may(&ledger, 5, 5, own));
    assert!(!may(&ledger, 5, 0, after) && !may(&ledger, 0, 5, own) && !may(&ledger, 1, 0, before));
}

#[test]
fn unauthorized_separation_is_refused() {
    let mut ledger = enrolled(3);
    // A request that is not signed by the new key, or that is for another client.
    let Command::SeparateClone { separation: signed, .. } = separation(0, 5, None) else { unreachable!() };
    let forged = Signed::new(&signer(7), sign::SEPARATION, signed.body.clone());
    for separation in [forged, signed] {
        assert_eq!(code(apply(&mut ledger, 1, Command::SeparateClone { client: client(1), separation })), Code::Denied);
    }
    // A request without the old client's warrant, with which an orchestrator could make itself a member.
    let Command::SeparateClone { separation: signed, .. } = separation(0, 5, None) else { unreachable!() };
    let mut unwanted: Separation = codec::decode("separation", &signed.body).unwrap();
    unwanted.warrant = signer(151).sign(sign::WARRANT, &unwanted.keys.tls.0);
    let separation_of_0 = Signed::new(&signer(205), sign::SEPARATION, codec::encode(&unwanted));
    let unwanted = Command::SeparateClone { client: client(0), separation: separation_of_0 };
    assert_eq!(code(apply(&mut ledger, 1, unwanted)), Code::Denied);
    assert_eq!(code(apply(&mut ledger, 1, separation(0, 2, None))), Code::Denied);
    assert_eq!(code(apply(&mut ledger, 1, separation(9, 5, None))), Code::Denied);
    // The limit also counts indirect separations, so a thief cannot create clients without bound.
    let last = 9 + limits::SEPARATED_MAX as u8;
    for new in 10..=last {
        apply(&mut ledger, 1, separation(if new % 2 == 0 { 0 } else { new - 1 }, new, None)).unwrap();
    }
    for from in [0, last] {
        assert_eq!(code(apply(&mut ledger, 1, separation(from, 50, None))), Code::Denied);
    }
}
