//! Delays, limits and drops the packets between nodes.
//!
//! The switch of the virtual network passes each packet between two nodes to a netfilter queue, and
//! a thread here decides when it continues. TCP therefore reacts as on a real link. This needs no
//! `netem`, which some kernels lack. Packets to and from the clients are not affected.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::process::Command;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use nfq::{Queue, Verdict};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::clock::Clock;
use crate::error::Error;
use crate::load::random::Random;

const SWITCH: &str = "/run/netns/switch";
/// Selects the packets that neither come from the clients' port nor go to it.
const RULE: &str = "netns exec switch iptables -A FORWARD ! -i port-0 ! -o port-0 -j NFQUEUE";
const QUEUE: u16 = 0;
const QUEUE_PACKETS_MAX: u32 = 65_536;
const IP_HEADER_BYTES: u16 = 20;
const TICK: Duration = Duration::from_millis(1);
/// A narrow link drops a packet that would wait longer than this.
const BACKLOG_MAX: Duration = Duration::from_millis(400);

/// A directed link: the sender's and the receiver's address.
pub(super) type Link = (Ipv4Addr, Ipv4Addr);

/// The state of the links. The default is a healthy network.
#[derive(Debug, Clone, Default)]
pub(super) struct Impairment {
    /// The one-way delay.
    pub(super) delay: Duration,
    pub(super) loss_percent: u64,
    /// The bandwidth of each direction of each link.
    pub(super) bits_per_second: Option<u32>,
    /// The links that drop every packet.
    pub(super) cut: BTreeSet<Link>,
}

/// Controls the thread that forwards packets.
pub(super) struct Links(Sender<Impairment>);

impl Links {
    /// Starts to intercept packets. Requires: the virtual network exists.
    pub(super) fn intercept() -> Result<Links, Error> {
        // A netlink socket belongs to the network namespace of the thread that opens it.
        let queue = thread::spawn(open_queue).join().expect("the thread does not panic");
        let queue = queue.map_err(Error::program("the netfilter queue"))?;
        let (sender, changes) = mpsc::channel();
        thread::spawn(move || {
            if let Err(error) = forward(queue, &changes) {
                eprintln!("cannot forward packets: {error}");
            }
        });
        kit::tool::run(Command::new("ip").args(RULE.split(' ')))
            .map_err(Error::program("iptables"))?;
        Ok(Links(sender))
    }

    /// Applies `impairment` to all later packets. Fails if the forwarding thread has failed.
    pub(super) fn set(&self, impairment: Impairment) -> Result<(), Error> {
        self.0.send(impairment).map_err(Error::program("the netfilter queue"))
    }
}

fn open_queue() -> io::Result<Queue> {
    move_into_link_name_space(File::open(SWITCH)?.as_fd(), Some(LinkNameSpaceType::Network))?;
    let mut queue = Queue::open()?;
    queue.bind(QUEUE)?;
    queue.set_copy_range(QUEUE, IP_HEADER_BYTES)?;
    queue.set_queue_max_len(QUEUE, QUEUE_PACKETS_MAX)?;
    queue.set_nonblocking(true);
    Ok(queue)
}

/// Forwards packets until the sender of `changes` is dropped.
fn forward(mut queue: Queue, changes: &Receiver<Impairment>) -> io::Result<()> {
    let (clock, mut model) = (Clock::start(), Model::new(Impairment::default()));
    // The packets in transit, by arrival time and then in the order in which they were sent.
    let (mut in_transit, mut sequence) = (BTreeMap::new(), 0_u64);
    loop {
        match changes.recv_timeout(TICK) {
            Ok(impairment) => model.impairment = impairment,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
        loop {
            let mut packet = match queue.recv() {
                Ok(packet) => packet,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            };
            let now = clock.elapsed();
            let send = |link| model.send(now, link, packet.get_original_len());
            let arrival = link_of(packet.get_payload()).map_or(Some(now), send);
            packet.set_verdict(if arrival.is_some() { Verdict::Accept } else { Verdict::Drop });
            sequence += 1;
            in_transit.insert((arrival.unwrap_or(now), sequence), packet);
        }
        while let Some(first) = in_transit.first_entry().filter(|it| it.key().0 <= clock.elapsed())
        {
            queue.verdict(first.remove())?;
        }
    }
}

/// Reads the addresses from an IPv4 header.
fn link_of(header: &[u8]) -> Option<Link> {
    let address = |offset: usize| Some(Ipv4Addr::from(*header.get(offset..)?.first_chunk::<4>()?));
    address(12).zip(address(16))
}

/// Decides the fate of each packet. Performs no I/O.
struct Model {
    impairment: Impairment,
    random: Random,
    /// The time at which each link has sent its backlog.
    busy_until: BTreeMap<Link, Duration>,
}

impl Model {
    fn new(impairment: Impairment) -> Model {
        Model { impairment, random: Random::new(0, 0), busy_until: BTreeMap::new() }
    }

    /// Returns the time at which a packet arrives, or `None` if it is lost.
    fn send(&mut self, now: Duration, link: Link, bytes: usize) -> Option<Duration> {
        let Impairment { delay, loss_percent, bits_per_second, cut } = &self.impairment;
        let busy_until = self.busy_until.entry(link).or_default();
        let is_lost = cut.contains(&link) || self.random.below(100) < *loss_percent;
        if is_lost || *busy_until > now + BACKLOG_MAX {
            return None;
        }
        let sending = bits_per_second.map(|rate| Duration::from_secs(8 * bytes as u64) / rate);
        *busy_until = now.max(*busy_until) + sending.unwrap_or_default();
        Some(*busy_until + *delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUT: Link = (Ipv4Addr::new(10, 77, 1, 2), Ipv4Addr::new(10, 77, 2, 2));
    const BACK: Link = (OUT.1, OUT.0);

    #[test]
    fn narrow_link_queues_packets_and_drops_them_beyond_its_backlog() {
        let (delay, bits_per_second) = (Duration::from_millis(7), Some(8000));
        let mut model = Model::new(Impairment { delay, bits_per_second, ..Impairment::default() });
        let mut send = |link| model.send(Duration::ZERO, link, 300).map(|at| at.as_millis());
        assert_eq!([OUT, OUT, OUT, BACK].map(&mut send), [Some(307), Some(607), None, Some(307)]);
    }

    #[test]
    fn cut_affects_one_direction_and_loss_the_given_share() {
        let cut = BTreeSet::from([OUT]);
        let mut model = Model::new(Impairment { loss_percent: 10, cut, ..Impairment::default() });
        let mut lost = |link| (0..1000).filter(|_| model.send(TICK, link, 60).is_none()).count();
        assert_eq!(lost(OUT), 1000);
        assert!((70..130).contains(&lost(BACK)));
    }
}
