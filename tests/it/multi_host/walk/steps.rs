//! Generates the steps of a walk, within the documented guarantees.

use rand::{RngExt, rngs::StdRng, seq::IteratorRandom};

use crate::harness::oracle::Kind;

const STEPS: usize = 5;

#[derive(Debug)]
pub(super) struct Walk {
    pub(super) server: Kind,
    pub(super) hosts: u8,
    /// Whether `[recovery] mode` is `auto`.
    pub(super) is_automatic: bool,
    pub(super) steps: Vec<Step>,
}

#[derive(Debug)]
pub(super) struct Step {
    pub(super) operation: Operation,
    /// Each accident, with the delay before it in milliseconds.
    pub(super) accidents: Vec<(u64, Accident)>,
}

/// A `u8` is a host's number.
#[derive(Debug, PartialEq)]
pub(super) enum Operation {
    /// Applies a new value of a flag.
    Apply(u32),
    RestartAll,
    Stop(u8),
    Replace(u8),
    MoveLeader(u8),
    /// Drains the host, which the advice must undo.
    Drain(u8),
    /// Drains the host until its reboot, and reboots it if that succeeds.
    Patch(u8),
    Undrain(u8),
    /// Applies a spec that prefers this host's node as the leader.
    Prefer(u8),
    Usage,
    /// Runs `status --wait`.
    Wait,
    Backup,
    Defragment,
    /// Returns to the state before the step.
    Restore,
    /// Runs `recover` after these hosts have lost their data.
    Recover(Vec<u8>),
}

#[derive(Debug)]
pub(super) enum Accident {
    /// All hosts reboot.
    PowerLoss,
    Reboot(u8),
    /// These hosts reboot with empty data disks.
    LostDisks(Vec<u8>),
    Reinstall(u8),
    /// The host returns to a snapshot from before the step.
    Revert(u8),
    Partition(u8),
    KillAgent(u8),
    /// Ctrl-C on the workstation.
    Interrupt,
    /// Applies a flag with which no node can start.
    BadSetting,
    Second(Operation),
    Partial(Fault),
}

/// A partial failure. It lasts until the claims of `status` have been checked.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Fault {
    /// The first host cannot connect to the second, which can still connect to it.
    OneWay(u8, u8, Ports),
    /// Two hosts cannot reach each other.
    Apart(u8, u8, Ports),
    /// Only the workstation reaches the host.
    Isolated(u8, Ports),
    /// The host loses this percentage of the other hosts' packets.
    Loss(u8, u8),
    Flapping(u8),
    HungNode(u8),
    HungAgent(u8),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Ports {
    All,
    Peer,
}

/// The accidents that a walk draws from.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Mix {
    All,
    Partial,
}

impl Fault {
    /// Whether two members cannot rely on exchanging messages.
    pub(super) fn separates(self, one: u8, other: u8) -> bool {
        match self {
            Self::Apart(a, b, _) | Self::OneWay(a, b, _) => {
                [(a, b), (b, a)].contains(&(one, other))
            }
            Self::Isolated(host, _) => (one == host) != (other == host),
            _ => false,
        }
    }
}

impl Walk {
    /// Any twenty consecutive seeds cover each size with each server.
    pub(super) fn generate(seed: u64, random: &mut StdRng, mix: Mix) -> Self {
        let server = [Kind::Ours, Kind::Real37, Kind::Ours, Kind::Real35][(seed % 4) as usize];
        let hosts = [3, 1, 3, 5, 3][(seed % 5) as usize];
        let is_automatic = random.random();
        let mut dice = Dice { random, hosts, mix };
        let steps = std::iter::repeat_with(|| dice.step()).filter(|it| it.is_covered(hosts));
        Self { server, hosts, is_automatic, steps: steps.take(STEPS).collect() }
    }
}

impl Step {
    /// Whether the guarantees cover the step. The only host takes all backups and records with it. A
    /// reverted host has forgotten what it acknowledged, so the others must remember it.
    fn is_covered(&self, hosts: u8) -> bool {
        use Accident::{KillAgent, LostDisks, Partial, Partition, PowerLoss, Reinstall, Revert};
        let count =
            |is: fn(&Accident) -> bool| self.accidents.iter().filter(|it| is(&it.1)).count();
        if hosts == 1 {
            return count(|it| matches!(it, Reinstall(_) | Revert(_))) == 0;
        }
        let forgetful = count(|it| {
            matches!(
                it,
                Revert(_)
                    | Reinstall(_)
                    | LostDisks(_)
                    | Partition(_)
                    | KillAgent(_)
                    | PowerLoss
                    | Partial(_)
            )
        });
        count(|it| matches!(it, Revert(_))) == 0
            || forgetful == 1 && !matches!(self.operation, Operation::Recover(_))
    }
}

struct Dice<'a> {
    random: &'a mut StdRng,
    hosts: u8,
    mix: Mix,
}

impl Dice<'_> {
    fn step(&mut self) -> Step {
        let operation = if self.random.random_ratio(1, 6) {
            Operation::Recover(self.some_hosts(self.hosts / 2 + 1))
        } else {
            self.operation()
        };
        // Most commands take one or two seconds.
        let is_long = matches!(operation, Operation::Restore | Operation::Recover(_));
        let delays = [if is_long { 6000 } else { 2000 }, 2000];
        let count = if self.random.random_ratio(2, 3) { 2 } else { 1 };
        let accident = |limit| (self.random.random_range(0..limit), self.accident());
        Step { operation, accidents: delays.into_iter().take(count).map(accident).collect() }
    }

    fn operation(&mut self) -> Operation {
        match self.random.random_range(0..18) {
            0 | 1 => Operation::Apply(self.random.random_range(129..10_000)),
            2 => Operation::RestartAll,
            3 => Operation::Stop(self.host()),
            4 | 5 if self.hosts > 1 => Operation::Replace(self.host()),
            6 if self.hosts > 1 => Operation::MoveLeader(self.host()),
            7 => Operation::Backup,
            8 => Operation::Defragment,
            9 => Operation::Drain(self.host()),
            10 | 11 => Operation::Patch(self.host()),
            12 => Operation::Undrain(self.host()),
            13 => Operation::Prefer(self.host()),
            14 => Operation::Usage,
            15 => Operation::Wait,
            _ => Operation::Restore,
        }
    }

    fn accident(&mut self) -> Accident {
        if self.mix == Mix::Partial || self.random.random_ratio(1, 3) {
            return Accident::Partial(self.fault());
        }
        match self.random.random_range(0..11) {
            0 => Accident::PowerLoss,
            1 => Accident::Reboot(self.host()),
            2 | 3 => {
                let count = self.random.random_range(1..=self.hosts);
                Accident::LostDisks(self.some_hosts(count))
            }
            4 => Accident::Reinstall(self.host()),
            5 => Accident::Revert(self.host()),
            6 => Accident::Partition(self.host()),
            7 => Accident::KillAgent(self.host()),
            8 => Accident::Interrupt,
            9 => Accident::BadSetting,
            _ => Accident::Second(self.operation()),
        }
    }

    fn fault(&mut self) -> Fault {
        let host = self.host();
        if self.hosts == 1 {
            return Fault::HungNode(host);
        }
        let offset: u8 = self.random.random_range(1..self.hosts);
        let other = 15 + (host - 15 + offset) % self.hosts;
        let ports = if self.random.random_ratio(1, 2) { Ports::All } else { Ports::Peer };
        match self.random.random_range(0..8) {
            0 => Fault::OneWay(host, other, ports),
            1 | 2 => Fault::Apart(host, other, ports),
            3 => Fault::Isolated(host, ports),
            4 => Fault::Loss(host, self.random.random_range(5..=40)),
            5 => Fault::Flapping(host),
            6 => Fault::HungNode(host),
            _ => Fault::HungAgent(host),
        }
    }

    fn host(&mut self) -> u8 {
        15 + self.random.random_range(0..self.hosts)
    }

    fn some_hosts(&mut self, count: u8) -> Vec<u8> {
        (15..15 + self.hosts).sample(self.random, count.into())
    }
}
