//! The simulated network, which loses, delays, duplicates and reorders datagrams. Links can be cut in one direction.
//!
//! Invariant: each packet's fate is drawn from one stream when it is sent. A cut also drops packets in flight.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
    task::Waker,
    time::Duration,
};

use super::{
    fault::{Node, Weather},
    lock,
    rng::Stream,
};

/// Largest datagram that passes, in bytes: an Ethernet frame without IPv6 and UDP
/// headers. Larger ones vanish, as path MTU discovery expects.
const DATAGRAM_BYTES_MAX: usize = 1452;
/// A socket drops datagrams beyond this backlog, which approximates Linux's default buffer of 212,992 bytes.
const SOCKET_PACKETS_MAX: usize = 256;
/// The high bits of the first byte of a QUIC `Retry` packet (RFC 9000, section 17.2.5).
const RETRY: u8 = 0xf0;
/// The ports assigned to sockets that bind port 0.
const EPHEMERAL_PORTS: std::ops::RangeInclusive<u16> = 32_768..=60_999;

/// The receiving end of a bound socket.
#[derive(Debug)]
pub struct Inbox {
    /// The node that bound it.
    pub node: Node,
    /// The life of the node in which it was bound.
    pub life: u64,
    waiting: Mutex<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    packets: VecDeque<(SocketAddr, Vec<u8>)>,
    reader: Option<Waker>,
}

impl Inbox {
    /// Creates an empty inbox.
    pub fn new(node: Node, life: u64) -> Self {
        Self { node, life, waiting: Mutex::default() }
    }

    /// The next datagram and its sender; otherwise `waker` is woken when one comes.
    pub fn take(&self, waker: &Waker) -> Option<(SocketAddr, Vec<u8>)> {
        let mut waiting = lock(&self.waiting);
        let packet = waiting.packets.pop_front();
        if packet.is_none() {
            waiting.reader = Some(waker.clone());
        }
        packet
    }

    /// Queues a datagram unless the inbox is full, and returns the waiting reader's waker.
    pub fn give(&self, from: SocketAddr, packet: Vec<u8>) -> Option<Waker> {
        let mut waiting = lock(&self.waiting);
        if waiting.packets.len() < SOCKET_PACKETS_MAX {
            waiting.packets.push_back((from, packet));
        }
        waiting.reader.take()
    }
}

/// The delay of each copy of a packet. It is empty if the packet is lost.
pub type Fate = Vec<Duration>;

/// All links and all addresses.
#[derive(Debug)]
pub struct Network {
    weather: Weather,
    cuts: BTreeSet<(Node, Node)>,
    deaf: BTreeSet<Node>,
    hosts: BTreeMap<IpAddr, Node>,
    names: BTreeMap<String, IpAddr>,
    inboxes: BTreeMap<SocketAddr, Arc<Inbox>>,
    stream: Stream,
}

impl Network {
    /// A network without nodes.
    pub fn new(weather: Weather, stream: Stream) -> Self {
        Self {
            weather,
            cuts: BTreeSet::new(),
            deaf: BTreeSet::new(),
            hosts: BTreeMap::new(),
            names: BTreeMap::new(),
            inboxes: BTreeMap::new(),
            stream,
        }
    }

    /// Gives a node its address and name.
    pub fn add_host(&mut self, node: Node, name: &str, address: IpAddr) {
        self.hosts.insert(address, node);
        self.names.insert(name.to_owned(), address);
    }

    /// The address of this name.
    pub fn resolve(&self, name: &str) -> Option<IpAddr> {
        self.names.get(name).copied()
    }

    /// The node at this address.
    pub fn host(&self, address: IpAddr) -> Option<Node> {
        self.hosts.get(&address).copied()
    }

    /// Binds `inbox` to one of its node's addresses. An unspecified IP means `home`, and port 0 means any free port.
    pub fn bind(&mut self, home: IpAddr, address: SocketAddr, inbox: Arc<Inbox>) -> io::Result<SocketAddr> {
        let ip = if address.ip().is_unspecified() { home } else { address.ip() };
        if self.hosts.get(&ip) != Some(&inbox.node) {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        let free = |port: &u16| !self.inboxes.contains_key(&SocketAddr::new(ip, *port));
        let port = match address.port() {
            0 => EPHEMERAL_PORTS.into_iter().find(free),
            port => Some(port).filter(free),
        };
        let bound = SocketAddr::new(ip, port.ok_or(io::ErrorKind::AddrInUse)?);
        self.inboxes.insert(bound, inbox);
        Ok(bound)
    }

    /// Frees an address that this life of the node had bound.
    pub fn unbind(&mut self, address: SocketAddr, node: Node, life: u64) {
        if self.inboxes.get(&address).is_some_and(|inbox| inbox.node == node && inbox.life == life) {
            self.inboxes.remove(&address);
        }
    }

    /// Frees all addresses of a node.
    pub fn unbind_all(&mut self, node: Node) {
        self.inboxes.retain(|_, inbox| inbox.node != node);
    }

    /// Draws the fate of a packet of `bytes` bytes.
    pub fn send(&mut self, from: Node, to: SocketAddr, bytes: usize) -> Fate {
        let Some(target) = self.host(to.ip()) else { return Fate::new() };
        // Drawn for every packet, so that a cut does not shift the draws of others.
        let lost = self.stream.chance(self.weather.loss_ppm);
        let copies = if self.stream.chance(self.weather.duplicate_ppm) { 2 } else { 1 };
        let delays = (0..copies).map(|_| self.delay()).collect();
        if lost || bytes > DATAGRAM_BYTES_MAX || self.is_cut(from, target) { Fate::new() } else { delays }
    }

    fn delay(&mut self) -> Duration {
        let mut us = self.weather.delay_us + self.stream.below(self.weather.jitter_us + 1);
        if self.stream.chance(self.weather.straggle_ppm) {
            us += self.stream.below(self.weather.straggle_us + 1);
        }
        Duration::from_micros(us)
    }

    /// The inbox at `to`, if this packet from `from` can arrive there now.
    pub fn arrive(&self, from: SocketAddr, to: SocketAddr, packet: &[u8]) -> Option<Arc<Inbox>> {
        let sender = self.host(from.ip())?;
        let target = self.host(to.ip())?;
        let is_heard = !self.deaf.contains(&target) || packet.first().is_some_and(|first| first & RETRY == RETRY);
        let arrives = is_heard && !self.is_cut(sender, target);
        if arrives { self.inboxes.get(&to).cloned() } else { None }
    }

    /// Drops all later packets to a node, except QUIC `Retry` packets, which validate its address.
    pub fn deafen(&mut self, node: Node) {
        self.deaf.insert(node);
    }

    /// The node's listening address: its lowest bound port, unless that is ephemeral.
    pub fn listen_address(&self, node: Node) -> Option<SocketAddr> {
        let own = self.inboxes.iter().filter(|(_, inbox)| inbox.node == node).map(|(address, _)| *address);
        own.min_by_key(SocketAddr::port).filter(|address| !EPHEMERAL_PORTS.contains(&address.port()))
    }

    fn is_cut(&self, from: Node, to: Node) -> bool {
        self.cuts.contains(&(from, to))
    }

    /// Cuts one direction.
    pub fn cut(&mut self, from: Node, to: Node) {
        self.cuts.insert((from, to));
    }

    /// Heals one direction.
    pub fn heal(&mut self, from: Node, to: Node) {
        self.cuts.remove(&(from, to));
    }

    /// Heals everything.
    pub fn heal_all(&mut self) {
        self.cuts.clear();
    }

    /// Sets the network conditions of all links.
    pub fn set_weather(&mut self, weather: Weather) {
        self.weather = weather;
    }
}
