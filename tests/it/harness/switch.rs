//! An Ethernet switch in user space, which delays, limits and counts the traffic between machines.
//! It uses TAP devices, because many kernels for containers and virtual machines lack netem.
#![expect(clippy::disallowed_methods, reason = "frames are delayed in real time")]

use std::{
    collections::{BTreeMap, VecDeque},
    fs::File,
    io::{Read, Write},
    os::{
        fd::{AsFd, AsRawFd},
        unix::fs::OpenOptionsExt,
    },
    sync::{Arc, Weak},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, ppoll},
};
use parking_lot::Mutex;

use super::skip;

/// The `virtio_net_hdr` before each frame. With it, one frame carries up to 64 KiB of TCP data.
const OFFLOAD_HEADER: usize = 10;
const ETHERNET_HEADER: usize = 14;
const ARP: [u8; 2] = [0x08, 0x06];
const IPV4: [u8; 2] = [0x08, 0x00];
const TCP: u8 = 6;
/// The thread notices a new machine, or the end of the switch, within this time.
const POLL_MAX: Duration = Duration::from_millis(50);

/// The properties of a link.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Link {
    /// Each direction adds half of this.
    pub(crate) round_trip: Duration,
    /// Mbit/s in each direction; 0 means no limit.
    pub(crate) mbit: u32,
    /// A frame that would wait longer for its share of the bandwidth is dropped.
    pub(crate) queue: Duration,
}

impl Link {
    /// A link with 50 ms of queue.
    pub(crate) const fn new(round_trip_ms: u64, mbit: u32) -> Self {
        let round_trip = Duration::from_millis(round_trip_ms);
        Self { round_trip, mbit, queue: Duration::from_millis(50) }
    }
}

/// One direction of the traffic between two machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Flow {
    pub(crate) from: u8,
    pub(crate) to: u8,
    /// The lower port, normally the server's. It is 0 for anything but TCP over IPv4.
    pub(crate) port: u16,
}

/// What the switch has carried.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    flows: BTreeMap<Flow, u64>,
    /// The number of frames that found their queue full. Their bytes are not counted.
    pub(crate) dropped: u64,
}

impl Traffic {
    /// The bytes of the selected flows, including headers and acknowledgements.
    pub(crate) fn bytes(&self, select: impl Fn(Flow) -> bool) -> u64 {
        self.flows.iter().filter(|(flow, _)| select(**flow)).map(|(_, bytes)| bytes).sum()
    }
}

/// A handle to a switch, which runs until the last handle is dropped.
#[derive(Debug, Clone)]
pub(crate) struct Switch(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    taps: BTreeMap<u8, Arc<File>>,
    /// The machine of each MAC address that has sent a frame.
    owners: BTreeMap<Vec<u8>, u8>,
    /// The index in `queues` for a sender and a receiver.
    routes: BTreeMap<(u8, u8), usize>,
    queues: Vec<Queue>,
    traffic: Traffic,
}

/// One direction of a link.
#[derive(Debug)]
struct Queue {
    link: Link,
    busy_until: Instant,
    /// Each frame with its time of arrival and its receiver.
    frames: VecDeque<(Instant, u8, Vec<u8>)>,
}

impl Switch {
    pub(super) fn start() -> Self {
        let state = Arc::default();
        let weak = Arc::downgrade(&state);
        thread::spawn(move || run(&weak));
        Self(state)
    }

    /// Creates a machine's TAP device in the calling thread's network namespace.
    pub(super) fn attach(&self, machine: u8, device: &str) -> Result<()> {
        self.0.lock().taps.insert(machine, Arc::new(create_tap(device)?));
        Ok(())
    }

    /// Puts a link between two sites, in place of any earlier one. Their machines share its
    /// bandwidth.
    pub(crate) fn link(&self, one: &[u8], other: &[u8], link: Link) {
        self.one_way(one, other, link);
        self.one_way(other, one, link);
    }

    /// Like [`Switch::link`], for one direction.
    pub(crate) fn one_way(&self, from: &[u8], to: &[u8], link: Link) {
        let mut state = self.0.lock();
        let index = state.queues.len();
        state.queues.push(Queue { link, busy_until: Instant::now(), frames: VecDeque::new() });
        for sender in from {
            state.routes.extend(to.iter().map(|receiver| ((*sender, *receiver), index)));
        }
    }

    /// Puts a separate link between every two of these machines.
    pub(crate) fn mesh(&self, machines: &[u8], link: Link) {
        for (at, one) in machines.iter().enumerate() {
            for other in &machines[..at] {
                self.link(&[*one], &[*other], link);
            }
        }
    }

    /// The traffic since the last call.
    pub(crate) fn take_traffic(&self) -> Traffic {
        std::mem::take(&mut self.0.lock().traffic)
    }
}

impl State {
    fn receive(&mut self, from: u8, frame: &[u8]) {
        let (header, packet) = frame[OFFLOAD_HEADER..].split_at(ETHERNET_HEADER);
        let (destination, source, protocol) = (&header[..6], &header[6..12], &header[12..]);
        self.owners.insert(source.to_vec(), from);
        // ARP takes no time, because it does not cross the links between real sites.
        let Some(&to) = self.owners.get(destination).filter(|_| protocol != ARP) else {
            for (_, tap) in self.taps.iter().filter(|(machine, _)| **machine != from) {
                send(tap, frame);
            }
            return;
        };
        let bytes = packet.len() as u64;
        if let Some(&index) = self.routes.get(&(from, to)) {
            let Some(arrival) = self.queues[index].reserve(bytes) else {
                self.traffic.dropped += 1;
                return;
            };
            self.queues[index].frames.push_back((arrival, to, frame.to_vec()));
        } else {
            send(&self.taps[&to], frame);
        }
        let port = if protocol == IPV4 { lower_tcp_port(packet).unwrap_or(0) } else { 0 };
        *self.traffic.flows.entry(Flow { from, to, port }).or_default() += bytes;
    }

    /// Sends the frames that are due, and returns the time until the next one.
    fn deliver(&mut self) -> Duration {
        let now = Instant::now();
        let mut next = now + POLL_MAX;
        for queue in &mut self.queues {
            while let Some((arrival, to, frame)) = queue.frames.front() {
                if *arrival > now {
                    next = next.min(*arrival);
                    break;
                }
                send(&self.taps[to], frame);
                queue.frames.pop_front();
            }
        }
        next.saturating_duration_since(Instant::now())
    }
}

impl Queue {
    /// Reserves bandwidth for a packet. Returns its time of arrival, or `None` if the queue is full.
    fn reserve(&mut self, bytes: u64) -> Option<Instant> {
        let now = Instant::now();
        let start = self.busy_until.max(now);
        if start - now > self.link.queue {
            return None;
        }
        let sending = Duration::from_micros(bytes * 8).checked_div(self.link.mbit);
        self.busy_until = start + sending.unwrap_or_default();
        Some(self.busy_until + self.link.round_trip / 2)
    }
}

fn run(state: &Weak<Mutex<State>>) {
    raise_priority();
    let mut buffer = vec![0; 128 << 10];
    while let Some(state) = state.upgrade() {
        let taps = state.lock().taps.clone();
        let mut polled: Vec<_> =
            taps.values().map(|tap| PollFd::new(tap.as_fd(), PollFlags::POLLIN)).collect();
        let timeout = state.lock().deliver();
        ppoll(&mut polled, Some(timeout.into()), None).unwrap_or_default();
        for ((machine, tap), polled) in taps.iter().zip(polled) {
            if polled.any() == Some(true)
                && let Ok(length) = tap.as_ref().read(&mut buffer)
            {
                state.lock().receive(*machine, &buffer[..length]);
            }
        }
    }
}

/// A device that is down loses the frame.
fn send(mut tap: &File, frame: &[u8]) {
    drop(tap.write_all(frame));
}

fn lower_tcp_port(packet: &[u8]) -> Option<u16> {
    let header = usize::from(packet.first()? & 0x0f) * 4;
    let &[a, b, c, d] = packet.get(header..)?.first_chunk()?;
    (*packet.get(9)? == TCP).then(|| u16::from_be_bytes([a, b].min([c, d])))
}

/// Keeps busy servers from adding to the delay, if this process may raise a thread's priority.
#[expect(unsafe_code, reason = "nix does not wrap nice")]
fn raise_priority() {
    // SAFETY: the call takes no pointer.
    unsafe { libc::nice(-15) };
}

#[expect(unsafe_code, reason = "nix does not wrap the requests of TAP devices")]
fn create_tap(name: &str) -> Result<File> {
    let tap = File::options()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/net/tun")
        .map_err(|error| skip::unavailable(format!("cannot open /dev/net/tun: {error}")))?;
    // SAFETY: zeroes are valid for every field.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (slot, byte) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *slot = libc::c_char::from_le_bytes([byte]);
    }
    request.ifr_ifru.ifru_flags =
        (libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR).try_into()?;
    // SAFETY: the pointer refers to a local variable of the type that the request takes.
    Errno::result(unsafe { libc::ioctl(tap.as_raw_fd(), libc::TUNSETIFF, &raw mut request) })
        .with_context(|| format!("create the TAP device {name}"))?;
    let offloads = libc::c_ulong::from(libc::TUN_F_CSUM | libc::TUN_F_TSO4);
    // SAFETY: the request takes an integer.
    Errno::result(unsafe { libc::ioctl(tap.as_raw_fd(), libc::TUNSETOFFLOAD, offloads) })?;
    Ok(tap)
}
