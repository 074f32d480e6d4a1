//! Replicas that reconcile over a network that loses, repeats and reorders packets.
//!
//! I2: after a full exchange they hold identical bytes, the same as one set that was given all accepted records.

use std::collections::BTreeMap;

use protocol::record::reconcile::{Part, Probe};

use super::*;
use crate::records::reconcile::{ReconcileSession, ScanDirection};

const REPLICAS: usize = 3;

/// A message in flight between two replicas.
#[derive(Clone)]
enum Packet {
    Ask { from: usize, to: usize, probes: Vec<Probe> },
    Sent { from: usize, to: usize, parts: Vec<Part> },
    Want { from: usize, to: usize, hashes: Vec<Hash> },
    Records { to: usize, records: Vec<Record> },
}

#[derive(Debug, Clone)]
enum Event {
    /// Someone submits a record of the pool to a replica.
    Submit(usize, usize),
    /// A replica starts a session with another, replacing any running one.
    Begin(usize, usize),
    /// A packet arrives.
    Arrive(usize),
    /// A packet arrives, and a duplicate stays in flight.
    Repeat(usize),
    /// A packet is lost.
    Lose(usize),
}

struct Network {
    replicas: Vec<RecordSet>,
    /// Keyed by caller and callee.
    sessions: BTreeMap<(usize, usize), ReconcileSession>,
    packets: Vec<Packet>,
    submitted: Vec<Record>,
}

impl Network {
    fn new(keyset: Option<&Record>) -> Self {
        let replicas = vec![set_of(keyset); REPLICAS];
        Self { replicas, sessions: BTreeMap::new(), packets: Vec::new(), submitted: Vec::new() }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Submit(replica, record) => {
                let record = POOL[record].clone();
                if self.replicas[replica].insert(record.clone()) != InsertOutcome::Refused {
                    self.submitted.push(record);
                }
            }
            Event::Begin(from, to) if from != to => self.begin(from, to),
            Event::Begin(..) => {}
            Event::Arrive(number) | Event::Repeat(number) | Event::Lose(number) if !self.packets.is_empty() => {
                let index = number % self.packets.len();
                let packet = match event {
                    Event::Repeat(_) => self.packets[index].clone(),
                    _ => self.packets.remove(index),
                };
                if !matches!(event, Event::Lose(_)) {
                    self.arrive(packet);
                }
            }
            Event::Arrive(_) | Event::Repeat(_) | Event::Lose(_) => {}
        }
    }

    fn begin(&mut self, from: usize, to: usize) {
        let direction = if from < to { ScanDirection::Up } else { ScanDirection::Down };
        self.sessions.insert((from, to), ReconcileSession::new(Prefix::ALL.children(), direction));
        self.ask(from, to);
    }

    fn ask(&mut self, from: usize, to: usize) {
        let Some(session) = self.sessions.get_mut(&(from, to)) else { return };
        match session.next_probes(self.replicas[from].by_hash()) {
            Some(probes) => self.packets.push(Packet::Ask { from, to, probes }),
            None => _ = self.sessions.remove(&(from, to)),
        }
    }

    fn arrive(&mut self, packet: Packet) {
        match packet {
            Packet::Ask { from, to, probes } => {
                let parts = self.replicas[to].by_hash().answer(&probes).unwrap();
                self.packets.push(Packet::Sent { from, to, parts });
            }
            Packet::Sent { from, to, parts } => {
                let Some(session) = self.sessions.get_mut(&(from, to)) else { return };
                // It may be the answer to an earlier question.
                let Ok(found) = session.process_answer(self.replicas[from].by_hash(), parts) else {
                    self.sessions.remove(&(from, to));
                    return;
                };
                let records = self.replicas[from].fetch(&found.surplus).cloned().collect();
                self.packets.push(Packet::Records { to, records });
                self.packets.push(Packet::Want { from, to, hashes: found.missing });
                self.ask(from, to);
            }
            Packet::Want { from, to, hashes } => {
                let records = self.replicas[to].fetch(&hashes).cloned().collect();
                self.packets.push(Packet::Records { to: from, records });
            }
            Packet::Records { to, records } => self.replicas[to].insert_all(records),
        }
    }

    /// Runs one session without network faults.
    fn reconcile(&mut self, from: usize, to: usize) {
        self.packets.clear();
        self.begin(from, to);
        while !self.packets.is_empty() {
            let packet = self.packets.remove(0);
            self.arrive(packet);
        }
    }
}

fn some_events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        3 => (0..REPLICAS, 0..POOL.len()).prop_map(|(replica, record)| Event::Submit(replica, record)),
        2 => (0..REPLICAS, 0..REPLICAS).prop_map(|(from, to)| Event::Begin(from, to)),
        8 => any::<usize>().prop_map(Event::Arrive),
        2 => any::<usize>().prop_map(Event::Repeat),
        2 => any::<usize>().prop_map(Event::Lose),
    ];
    proptest::collection::vec(event, 0..200)
}

/// Reconciles neighbours in both directions. It takes several rounds, since a keyset may arrive after its records.
fn settle(network: &mut Network) {
    for _ in 0..3 {
        for to in (1..REPLICAS).chain((1..REPLICAS).rev()) {
            network.reconcile(to - 1, to);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn replicas_converge_whatever_the_network_does(keyset in some_keyset(), events in some_events()) {
        let mut network = Network::new(Some(&keyset));
        for event in events {
network.happen(event);
}
        settle(&mut network);
        let all = set_of(network.submitted.iter().chain([&keyset]));
        for replica in &network.replicas {
            same(replica, &all);
            for record in &network.submitted {
                let subject = record.subject();
                prop_assert_eq!(replica.winner(&subject), winner_by_rule(&keyset, &network.submitted, &subject));
            }
        }
    }

    /// A later keyset may admit a record that an earlier one evicted. If no replica still has it, all lose it.
    #[test]
    fn replicas_converge_while_keysets_change(
        events in some_events(), keysets in proptest::collection::vec((0..REPLICAS, 0..KEYSETS.len()), 1..6),
    ) {
        let mut network = Network::new(None);
        // Of two keysets with one number, the one that loses may have dropped what the other admits.
        let disputed = [1, 2].iter().all(|number| keysets.iter().any(|(_, keyset)| keyset == number));
        for (part, (replica, keyset)) in events.chunks(events.len() / keysets.len() + 1).zip(keysets) {
            network.replicas[replica].insert(KEYSETS[keyset].clone());
            for event in part.iter() {
network.happen(event.clone());
}
        }
        let held: Vec<Record> = network.replicas.iter().flat_map(|set| set.iter().cloned()).collect();
        settle(&mut network);
        let all = if disputed { network.replicas[0].clone() } else { set_of(&held) };
        for replica in &network.replicas {
same(replica, &all);
}
    }
}
