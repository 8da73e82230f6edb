//! The simulated network: TCP-like connections between machines, and their faults.
//!
//! Fault model:
//!
//! - A connection delivers bytes in order, independently in each direction. Bytes are delayed, for
//!   a long time if a packet is retransmitted, but are never lost while the connection is intact.
//!   Different connections are not ordered with respect to each other.
//! - A connection may be reset at any time. Bytes in flight are lost, and each end finds out
//!   separately, later.
//! - Links between nodes may have limited bandwidth: bytes leave at a fixed rate and arrive in
//!   pieces. So may the link of a client, whose connections then do not delay each other.
//! - Either direction between two machines may be blocked. Bytes in flight then wait and arrive
//!   some time after the block ends. Connection attempts hang in the meantime.
//! - When a process dies, its connections close after the bytes that it had sent. A machine without
//!   power is silent: the other end finds out only through its own timeout, or through a reset
//!   after the machine is back.
//! - Either direction between two machines may stall, as after a lost segment. Bytes in flight
//!   arrive, and later ones wait until the stall ends.
//! - A paused process reads nothing.
//!
//! Duplicates arise when a sender retries on a new connection while bytes of the old one are still
//! arriving.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::random::Random;

/// A machine, identified by its zero-based index among the nodes or the clients.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Host {
    /// A machine that runs a cluster node.
    Node(usize),
    /// A machine that runs a client process.
    Client(usize),
}

/// Identifies a connection at both of its ends. Never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnId(pub u64);

/// The listening port that a connection targets.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Port {
    /// The client port.
    Clients,
    /// The peer port.
    Peers,
}

/// An end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Side {
    /// The end that initiated the connection.
    Dialler,
    /// The end that accepted the connection.
    Acceptor,
}

impl Side {
    fn other(self) -> Side {
        match self {
            Side::Dialler => Side::Acceptor,
            Side::Acceptor => Side::Dialler,
        }
    }
}

/// The state of a machine as seen from the network.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Power {
    /// The process is running.
    Up,
    /// The process exists but is not scheduled.
    Paused,
    /// The process is gone, and the machine refuses connections.
    NoProcess,
    /// The machine is off and does not respond.
    Off,
}

/// Packet size on a link with limited bandwidth.
const PIECE_BYTES: usize = 1_500;

/// How slow and how unreliable the network is.
#[derive(Clone, Debug)]
pub struct NetFaults {
    /// One-way packet latency, in microseconds.
    pub delay_us: RangeInclusive<u64>,
    /// Extra one-way latency between nodes at different sites, in microseconds. The nodes are spread
    /// over three sites in turn.
    pub site_delay_us: u64,
    /// Fraction of packets that must be retransmitted, in parts per million.
    pub loss_ppm: u32,
    /// Extra latency of a retransmitted packet, in microseconds.
    pub resend_us: RangeInclusive<u64>,
    /// Fraction of packets that trigger a connection reset, in parts per million.
    pub reset_ppm: u32,
    /// Bandwidth limit from one node to another, if any.
    pub bytes_per_second: Option<u64>,
}

/// A scheduled network event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NetEvent {
    /// A connection request reaches the listening machine.
    Dial(ConnId),
    /// The connecting machine learns that the connection is established.
    Made(ConnId),
    /// The connecting machine learns that the connection was refused.
    Refused(ConnId),
    /// Packets sent by the given end of the connection may be due for delivery.
    Arrival(ConnId, Side),
}

/// A notification that the network delivers to a machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NetOutput {
    /// `to` has accepted an inbound connection.
    Accepted {
        /// The accepted connection.
        conn: ConnId,
        /// The machine that accepted the connection.
        to: Host,
        /// The listening port on which the connection arrived.
        port: Port,
    },
    /// An outbound connection is established.
    Connected {
        /// The established connection.
        conn: ConnId,
        /// The machine that initiated the connection.
        to: Host,
    },
    /// The connection was refused or has closed.
    Closed {
        /// The connection that was refused or closed.
        conn: ConnId,
        /// The machine that is notified.
        to: Host,
    },
    /// The next bytes of the stream have arrived.
    Data {
        /// The connection on which the bytes arrived.
        conn: ConnId,
        /// The machine that receives the bytes.
        to: Host,
        /// The received bytes.
        bytes: Bytes,
    },
}

#[derive(Debug)]
enum Packet {
    Data(Bytes),
    /// The sender has closed its end, like TCP's FIN.
    End,
    /// The sender does not know this connection, like TCP's RST.
    Reset,
}

/// A packet that waits for the end of a stall, with its connection and its sending end.
type Stalled = (ConnId, Side, Packet);

/// One direction of a connection.
#[derive(Debug, Default)]
struct Channel {
    queue: VecDeque<(u64, Packet)>,
    last_due_us: u64,
    /// When all queued bytes will have been sent, if the client's link is throttled.
    busy_us: u64,
    /// Whether a delivery event is already scheduled for the next packet in `queue`.
    is_scheduled: bool,
}

#[derive(Debug)]
struct Conn {
    dialler: Host,
    acceptor: Host,
    port: Port,
    /// Whether each end is open, indexed by [`Side`].
    is_open: [bool; 2],
    /// The packets in flight from each end, indexed by [`Side`].
    channels: [Channel; 2],
    is_made: bool,
}

impl Conn {
    fn host(&self, side: Side) -> Host {
        match side {
            Side::Dialler => self.dialler,
            Side::Acceptor => self.acceptor,
        }
    }

    fn is_gone(&self) -> bool {
        self.is_open == [false, false]
    }
}

/// Statistics of network traffic and faults.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "counters named after what they count")]
pub struct NetCounters {
    pub conns: u64,
    pub packets: u64,
    pub bytes: u64,
    pub resends: u64,
    pub resets: u64,
}

/// The network between all simulated machines.
#[derive(Debug)]
pub struct Network {
    faults: NetFaults,
    random: Random,
    conns: BTreeMap<ConnId, Conn>,
    next_conn: u64,
    power: BTreeMap<Host, Power>,
    /// For each `(from, to)` direction, the number of active partitions that block it.
    blocked: BTreeMap<(Host, Host), u32>,
    /// For each congested direction, when the congestion ends and the extra delay, in microseconds.
    clogged: BTreeMap<(Host, Host), (u64, u64)>,
    /// For each bandwidth-limited `(from, to)` direction, the time at which all queued bytes will
    /// have been sent.
    busy_us: BTreeMap<(Host, Host), u64>,
    /// The bandwidth of each connection of the throttled clients, in bytes per second.
    throttled: BTreeMap<Host, u64>,
    /// The packets that wait in each stalled `(from, to)` direction.
    stalled: BTreeMap<(Host, Host), Vec<Stalled>>,
    counters: NetCounters,
    now_us: u64,
    scheduled: Vec<(u64, NetEvent)>,
}

impl Network {
    /// Creates a network in which every machine is up and reachable.
    pub fn new(faults: NetFaults, random: Random) -> Network {
        Network {
            faults,
            random,
            conns: BTreeMap::new(),
            next_conn: 1,
            power: BTreeMap::new(),
            blocked: BTreeMap::new(),
            clogged: BTreeMap::new(),
            busy_us: BTreeMap::new(),
            throttled: BTreeMap::new(),
            stalled: BTreeMap::new(),
            counters: NetCounters::default(),
            now_us: 0,
            scheduled: Vec::new(),
        }
    }

    /// The traffic and fault statistics so far.
    pub fn counters(&self) -> NetCounters {
        self.counters
    }

    /// Advances the network's clock, which must not go backwards.
    pub fn advance(&mut self, now_us: u64) {
        assert!(now_us >= self.now_us);
        self.now_us = now_us;
    }

    /// The network's current time.
    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Drains the newly scheduled events and their due times. The caller passes each event to
    /// [`Network::handle`] when it is due.
    pub fn scheduled(&mut self) -> impl Iterator<Item = (u64, NetEvent)> + '_ {
        self.scheduled.drain(..)
    }

    /// Replaces the latency and loss parameters.
    pub fn set_faults(&mut self, faults: NetFaults) {
        self.faults = faults;
    }

    /// Starts a connection attempt.
    pub fn dial(&mut self, dialler: Host, acceptor: Host, port: Port) -> ConnId {
        let id = ConnId(self.next_conn);
        self.next_conn += 1;
        self.counters.conns += 1;
        let conn = Conn {
            dialler,
            acceptor,
            port,
            is_open: [true, false],
            channels: [Channel::default(), Channel::default()],
            is_made: false,
        };
        self.conns.insert(id, conn);
        let due_us = self.now_us + self.delay_us(dialler, acceptor);
        self.scheduled.push((due_us, NetEvent::Dial(id)));
        id
    }

    /// Appends bytes to the stream. Ignored if the sender's end is closed.
    #[expect(clippy::needless_pass_by_value, reason = "sending consumes the bytes")]
    pub fn send(&mut self, id: ConnId, from: Host, bytes: Bytes) {
        let Some(side) = self.side_of(id, from) else { return };
        if bytes.is_empty() || !self.is_open(id, side) {
            return;
        }
        self.counters.packets += 1;
        self.counters.bytes += bytes.len() as u64;
        if self.random.chance(self.faults.reset_ppm) {
            return self.reset(id);
        }
        let piece_bytes = if self.line_rate(id).is_some() { PIECE_BYTES } else { bytes.len() };
        for at in (0..bytes.len()).step_by(piece_bytes) {
            let piece = bytes.slice(at..bytes.len().min(at + piece_bytes));
            self.push(id, side, Packet::Data(piece));
        }
    }

    /// The connection's bandwidth limit in bytes per second, if any.
    fn line_rate(&self, id: ConnId) -> Option<u64> {
        let conn = self.conns.get(&id)?;
        let is_line = matches!((conn.dialler, conn.acceptor), (Host::Node(_), Host::Node(_)));
        let throttled = self.throttled.get(&conn.dialler).copied();
        throttled.or(self.faults.bytes_per_second.filter(|_| is_line))
    }

    /// Reserves bandwidth for a packet sent now, and returns when its transmission ends.
    fn leaves_us(
        &mut self,
        id: ConnId,
        side: Side,
        (from, to): (Host, Host),
        packet: &Packet,
    ) -> u64 {
        let (Some(rate), Packet::Data(bytes)) = (self.line_rate(id), packet) else {
            return self.now_us;
        };
        let busy_us = match self.conns.get_mut(&id) {
            Some(conn) if self.throttled.contains_key(&conn.dialler) => {
                &mut conn.channels[side as usize].busy_us
            }
            _ => self.busy_us.entry((from, to)).or_default(),
        };
        *busy_us = (*busy_us).max(self.now_us) + bytes.len() as u64 * 1_000_000 / rate;
        *busy_us
    }

    /// Closes one end. The other end receives the bytes already sent, and then the close.
    pub fn close(&mut self, id: ConnId, from: Host) {
        let Some(side) = self.side_of(id, from) else { return };
        if self.is_open(id, side) {
            self.push(id, side, Packet::End);
            self.shut(id, side);
        }
    }

    /// Resets a connection, dropping all bytes in flight.
    pub fn reset(&mut self, id: ConnId) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        self.counters.resets += 1;
        for channel in &mut conn.channels {
            channel.queue.clear();
        }
        for packets in self.stalled.values_mut() {
            packets.retain(|(conn, ..)| *conn != id);
        }
        self.push(id, Side::Dialler, Packet::Reset);
        self.push(id, Side::Acceptor, Packet::Reset);
    }

    /// Sets a machine's state. Losing the process or the power closes the machine's connections.
    pub fn set_power(&mut self, host: Host, power: Power) {
        self.power.insert(host, power);
        match power {
            Power::Up => self.release(),
            Power::Paused => {}
            Power::NoProcess => self.end_all(host, true),
            Power::Off => self.end_all(host, false),
        }
    }

    /// Blocks traffic in each `(from, to)` direction of `cut`. Blocks are counted, so partitions
    /// can overlap.
    pub fn block(&mut self, cut: &[(Host, Host)]) {
        for direction in cut {
            *self.blocked.entry(*direction).or_default() += 1;
        }
    }

    /// Undoes one [`Network::block`]. Directions that are no longer blocked are ignored.
    pub fn unblock(&mut self, cut: &[(Host, Host)]) {
        for direction in cut {
            if let Some(blocks) = self.blocked.get_mut(direction) {
                *blocks -= 1;
            }
            if self.blocked.get(direction) == Some(&0) {
                self.blocked.remove(direction);
            }
        }
        self.release();
    }

    /// Adds `extra_us` of latency to one direction for the next `for_us`.
    pub fn clog(&mut self, from: Host, to: Host, extra_us: u64, for_us: u64) {
        self.clogged.insert((from, to), (self.now_us + for_us, extra_us));
    }

    /// Limits the bandwidth of each connection of `client`, in each direction.
    pub fn throttle(&mut self, client: Host, bytes_per_second: u64) {
        self.throttled.insert(client, bytes_per_second);
    }

    /// Holds back the packets that `from` sends to `to` from now on, until [`Network::resume`].
    pub fn stall(&mut self, from: Host, to: Host) {
        self.stalled.entry((from, to)).or_default();
    }

    /// Ends a stall, and sends the packets that it has held back.
    pub fn resume(&mut self, from: Host, to: Host) {
        for (id, side, packet) in self.stalled.remove(&(from, to)).unwrap_or_default() {
            self.push(id, side, packet);
        }
    }

    /// Removes all partitions, stalls and congestion.
    pub fn heal(&mut self) {
        while let Some(&(from, to)) = self.stalled.keys().next() {
            self.resume(from, to);
        }
        self.blocked.clear();
        self.clogged.clear();
        self.release();
    }

    /// The established connections to `port`, for faults that target a connection.
    pub fn conns_on(&self, port: Port) -> Vec<ConnId> {
        let on_port = self.conns.iter().filter(|(_, conn)| conn.port == port && conn.is_made);
        on_port.map(|(id, _)| *id).collect()
    }

    /// Handles an event that is due, and appends the resulting notifications to `out`.
    pub fn handle(&mut self, event: NetEvent, out: &mut Vec<NetOutput>) {
        match event {
            NetEvent::Dial(id) => self.handle_dial(id, out),
            NetEvent::Made(id) => self.handle_made(id, out),
            NetEvent::Refused(id) => self.handle_refused(id, out),
            NetEvent::Arrival(id, side) => self.handle_arrival(id, side, out),
        }
    }

    fn handle_dial(&mut self, id: ConnId, out: &mut Vec<NetOutput>) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let (dialler, to, port) = (conn.dialler, conn.acceptor, conn.port);
        let power = self.power.get(&to).copied().unwrap_or(Power::Up);
        let is_cut =
            self.blocked.contains_key(&(dialler, to)) || self.blocked.contains_key(&(to, dialler));
        match power {
            Power::Up if !is_cut => {
                conn.is_open = [true, true];
                let due_us = self.now_us + self.delay_us(to, dialler);
                self.scheduled.push((due_us, NetEvent::Made(id)));
                out.push(NetOutput::Accepted { conn: id, to, port });
            }
            Power::NoProcess if !is_cut => {
                let due_us = self.now_us + self.delay_us(to, dialler);
                self.scheduled.push((due_us, NetEvent::Refused(id)));
            }
            Power::Up | Power::Paused | Power::NoProcess | Power::Off => {
                let due_us = self.now_us + self.random.within(&(200_000..=1_000_000));
                self.scheduled.push((due_us, NetEvent::Dial(id)));
            }
        }
    }

    fn handle_made(&mut self, id: ConnId, out: &mut Vec<NetOutput>) {
        let Some(conn) = self.conns.get(&id).filter(|conn| conn.is_open[0]) else { return };
        let (to, from) = (conn.dialler, conn.acceptor);
        if self.is_held(from, to) {
            let due_us = self.now_us + self.random.within(&(200_000..=1_000_000));
            return self.scheduled.push((due_us, NetEvent::Made(id)));
        }
        self.conns.get_mut(&id).expect("the connection was just looked up").is_made = true;
        out.push(NetOutput::Connected { conn: id, to });
        // The accepting end may already have sent bytes. They were held back until the connection
        // was established, so deliver them now.
        self.schedule_delivery(id, Side::Acceptor);
    }

    fn handle_refused(&mut self, id: ConnId, out: &mut Vec<NetOutput>) {
        let Some(conn) = self.conns.remove(&id) else { return };
        out.push(NetOutput::Closed { conn: id, to: conn.dialler });
    }

    fn handle_arrival(&mut self, id: ConnId, side: Side, out: &mut Vec<NetOutput>) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.channels[side as usize].is_scheduled = false;
        let (from, to) = (conn.host(side), conn.host(side.other()));
        while let Some(packet) = self.take_due(id, side) {
            self.arrive(id, side.other(), (from, to), packet, out);
        }
        self.schedule_delivery(id, side);
    }

    /// Takes the next packet from `side`, if it can be delivered now.
    fn take_due(&mut self, id: ConnId, side: Side) -> Option<Packet> {
        let conn = self.conns.get(&id)?;
        let waits_for_made = side == Side::Acceptor && !conn.is_made;
        if waits_for_made || self.is_held(conn.host(side), conn.host(side.other())) {
            return None;
        }
        let now_us = self.now_us;
        let queue = &mut self.conns.get_mut(&id)?.channels[side as usize].queue;
        queue.pop_front_if(|(due_us, _)| *due_us <= now_us).map(|(_, packet)| packet)
    }

    fn arrive(
        &mut self,
        id: ConnId,
        side: Side,
        (_, to): (Host, Host),
        packet: Packet,
        out: &mut Vec<NetOutput>,
    ) {
        match (packet, self.is_open(id, side)) {
            (Packet::Data(bytes), true) => out.push(NetOutput::Data { conn: id, to, bytes }),
            (Packet::End | Packet::Reset, true) => {
                out.push(NetOutput::Closed { conn: id, to });
                self.shut(id, side);
            }
            (Packet::Data(_), false) if self.power.get(&to) != Some(&Power::Off) => {
                self.push(id, side, Packet::Reset);
            }
            (Packet::Data(_) | Packet::End | Packet::Reset, false) => {}
        }
    }

    fn end_all(&mut self, host: Host, notify: bool) {
        let ids: Vec<ConnId> = self.conns.keys().copied().collect();
        for id in ids {
            let Some(side) = self.side_of(id, host) else { continue };
            if self.is_open(id, side) {
                if notify {
                    self.push(id, side, Packet::End);
                }
                self.shut(id, side);
            }
        }
    }

    fn shut(&mut self, id: ConnId, side: Side) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.is_open[side as usize] = false;
        if conn.is_gone() {
            self.conns.remove(&id);
        }
    }

    fn push(&mut self, id: ConnId, side: Side, packet: Packet) {
        let Some(conn) = self.conns.get(&id) else { return };
        let (from, to) = (conn.host(side), conn.host(side.other()));
        if let Some(packets) = self.stalled.get_mut(&(from, to)) {
            return packets.push((id, side, packet));
        }
        let due_us = self.leaves_us(id, side, (from, to), &packet) + self.delay_us(from, to);
        let conn = self.conns.get_mut(&id).expect("the connection was just looked up");
        let channel = &mut conn.channels[side as usize];
        channel.last_due_us = channel.last_due_us.max(due_us);
        channel.queue.push_back((channel.last_due_us, packet));
        self.schedule_delivery(id, side);
    }

    /// Schedules delivery of the next queued packet from `side`. Does nothing while a partition
    /// blocks the direction or the receiver is paused.
    fn schedule_delivery(&mut self, id: ConnId, side: Side) {
        let Some(conn) = self.conns.get(&id) else { return };
        let held = self.is_held(conn.host(side), conn.host(side.other()));
        let waits_for_made = side == Side::Acceptor && !conn.is_made;
        let channel = &self.conns.get_mut(&id).expect("the connection was just looked up").channels
            [side as usize];
        let Some((due_us, _)) = channel.queue.front() else { return };
        if held || waits_for_made || channel.is_scheduled {
            return;
        }
        let due_us = (*due_us).max(self.now_us);
        self.schedule_arrival(id, side, due_us);
    }

    fn schedule_arrival(&mut self, id: ConnId, side: Side, due_us: u64) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.channels[side as usize].is_scheduled = true;
        self.scheduled.push((due_us, NetEvent::Arrival(id, side)));
    }

    /// Resumes delivery after a partition or a process pause has ended. Packets that were held back
    /// arrive after a retransmission delay.
    fn release(&mut self) {
        let ids: Vec<ConnId> = self.conns.keys().copied().collect();
        for id in ids {
            for side in [Side::Dialler, Side::Acceptor] {
                let Some(conn) = self.conns.get(&id) else { break };
                let held = self.is_held(conn.host(side), conn.host(side.other()));
                let channel = &conn.channels[side as usize];
                if !held && !channel.is_scheduled && !channel.queue.is_empty() {
                    let again_us = self.now_us + self.random.within(&(100..=200_000));
                    self.schedule_arrival(id, side, again_us);
                }
            }
        }
    }

    fn is_held(&self, from: Host, to: Host) -> bool {
        self.blocked.contains_key(&(from, to)) || self.power.get(&to) == Some(&Power::Paused)
    }

    fn is_open(&self, id: ConnId, side: Side) -> bool {
        self.conns.get(&id).is_some_and(|conn| conn.is_open[side as usize])
    }

    fn side_of(&self, id: ConnId, host: Host) -> Option<Side> {
        let conn = self.conns.get(&id)?;
        if conn.dialler == host {
            Some(Side::Dialler)
        } else if conn.acceptor == host {
            Some(Side::Acceptor)
        } else {
            None
        }
    }

    fn delay_us(&mut self, from: Host, to: Host) -> u64 {
        let mut delay_us = self.random.within(&self.faults.delay_us);
        if matches!((from, to), (Host::Node(from), Host::Node(to)) if from % 3 != to % 3) {
            delay_us += self.faults.site_delay_us;
        }
        if self.random.chance(self.faults.loss_ppm) {
            self.counters.resends += 1;
            delay_us += self.random.within(&self.faults.resend_us);
        }
        match self.clogged.get(&(from, to)) {
            Some((until_us, extra_us)) if self.now_us < *until_us => delay_us + extra_us,
            Some(_) | None => delay_us,
        }
    }
}

#[cfg(test)]
mod tests;
