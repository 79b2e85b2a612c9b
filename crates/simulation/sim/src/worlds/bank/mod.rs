//! Bank transfers under faults: compares atomic commitment protocols with a saga and with no protocol at all.
//!
//! [`run`] is a pure function of a [`Scenario`]. There are banks with one account each, clients that transfer
//! money and read balances, and one or all of the [`FAULTS`]. The seed determines all random choices.
//!
//! After every event, it is checked that no bank commits what another one aborts, and that nothing is applied
//! twice. At the end, all locks must be released, all sagas finished, and no money lost. The checker also
//! evaluates the history of the clients' operations. [`Matrix`] runs every protocol under every fault.
//!
//! If a saga step needs manual intervention, a simulated operator retries it after half a second. If its
//! account still lacks money long after the load, the operator first transfers it from another account.
//!
//! Sagas, and transfers without a protocol, have no isolation. Their reads are therefore the sum over all
//! banks at one moment. Wrong sums are counted but are not violations.

mod actor;
mod faults;
mod figures;
mod gateway;
mod matrix;
mod member;
mod naive;
mod outcome;
mod parts;
pub(crate) mod proofs;
mod recording;
mod resource;

mod world;

pub use faults::{Expected, FAULTS, expected};
pub use figures::{Blocking, Cost, blocking, cost};
pub use matrix::{Cell, Matrix, banks};
pub use outcome::Outcome;
pub use recording::{
    ASKED_AT, FAULTS_MAX, LATENCY, RECORDING_TIME_MAX, Recording, RecordingEvent, RecordingScenario,
    RecordingState, SYNC, record,
};
pub use resource::{Bank, BankOp};
pub use service::{Amount, BankService, Movement, ServiceConfig, ServiceEvent, ServiceRecord};
pub use world::run;

use crate::Invalid;
use crate::script::swarm::Faults;
use crate::script::units::Span;
use crate::script::{Delay, Script, Transport};
use crate::workloads::bank_service as service;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use synod_protocols::catalogue::{REPLICATED_LOGS, replicated_log};
use synod_protocols::types::NodeId;

/// Initial balance of each account.
pub const BALANCE: u64 = 100;

/// Maximum number of banks in a scenario.
pub const PARTICIPANTS_MAX: u64 = 16;

/// Number of members in a replicated log.
const LOG_MEMBERS: u64 = 3;

/// Returns the name of a bank's account: `a` for the first bank, `b` for the second.
pub fn account(bank: NodeId) -> String {
    char::from(b'a' + (bank.0 as u8).saturating_sub(1)).to_string()
}

/// Protocol that performs transfers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// No protocol: debit one account, then credit the other.
    None,
    /// All accounts in one partition: a transfer is a single log entry.
    Avoid,
    /// Two-phase commit.
    TwoPhase,
    /// Three-phase commit.
    ThreePhase,
    /// Two-phase commit with a coordinator that is replicated on a log of three members.
    Replicated,
    /// A saga.
    Saga,
}

impl Protocol {
    /// All protocols, in display order.
    pub const ALL: [Protocol; 6] = [
        Protocol::None,
        Protocol::Avoid,
        Protocol::TwoPhase,
        Protocol::ThreePhase,
        Protocol::Replicated,
        Protocol::Saga,
    ];

    /// True if reads are transactions of the protocol, and therefore see the correct sum.
    pub fn isolates(self) -> bool {
        !matches!(self, Protocol::None | Protocol::Saga)
    }

    /// True if the coordinator is on a replicated log.
    pub fn is_on_log(self) -> bool {
        self == Protocol::Replicated
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Protocol::None => "none",
            Protocol::Avoid => "avoid",
            Protocol::TwoPhase => "2pc",
            Protocol::ThreePhase => "3pc",
            Protocol::Replicated => "2pc-replicated",
            Protocol::Saga => "saga",
        })
    }
}

impl FromStr for Protocol {
    type Err = Invalid;

    fn from_str(name: &str) -> Result<Protocol, Invalid> {
        let known = || Protocol::ALL.map(|protocol| protocol.to_string()).join(", ");
        let found = Protocol::ALL.into_iter().find(|protocol| protocol.to_string() == name);
        found.ok_or_else(|| Invalid(format!("there is no protocol `{name}`; use one of {}", known())))
    }
}

/// Name of a replicated log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Log(&'static str);

impl Log {
    /// Returns the protocol's name.
    pub fn name(self) -> &'static str {
        self.0
    }

    /// Returns all replicated logs.
    pub fn all() -> impl Iterator<Item = Log> {
        REPLICATED_LOGS.iter().map(|name| Log(name))
    }
}

/// Raft.
impl Default for Log {
    fn default() -> Log {
        Log(REPLICATED_LOGS[0])
    }
}

impl fmt::Display for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.0)
    }
}

impl FromStr for Log {
    type Err = Invalid;

    fn from_str(name: &str) -> Result<Log, Invalid> {
        let known = || {
            Invalid(format!("there is no replicated log `{name}`; use one of {}", REPLICATED_LOGS.join(", ")))
        };
        replicated_log(name).map(Log).ok_or_else(known)
    }
}

/// Settings of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scenario {
    /// Protocol that performs transfers.
    pub protocol: Protocol,
    /// Number of banks, from 2 to [`PARTICIPANTS_MAX`].
    pub participants: u64,
    /// Seed of all random choices.
    pub seed: u64,
    /// Number of transfers, at random times within [`Scenario::span`].
    pub transfers: u64,
    /// Number of reads of all accounts.
    pub reads: u64,
    /// Duration of load and faults.
    pub span: Duration,
    /// Minimum and maximum latency of a message.
    pub latency: (Duration, Duration),
    /// Duration of a disk sync.
    pub sync: Duration,
    /// Faults to inject.
    pub fault: Faults,
    /// Replicated log, for protocols that use one.
    pub log: Log,
}

impl Scenario {
    /// Creates a scenario with defaults for the other settings: 20 transfers and 20 reads in 3 s, message
    /// latencies of 1 to 20 ms, syncs of 2 ms, all faults, Raft.
    pub fn new(protocol: Protocol, participants: u64, seed: u64) -> Scenario {
        Scenario {
            protocol,
            participants,
            seed,
            transfers: 20,
            reads: 20,
            span: Duration::from_secs(3),
            latency: (Duration::from_millis(1), Duration::from_millis(20)),
            sync: Duration::from_millis(2),
            fault: Faults::All,
            log: Log::default(),
        }
    }

    /// Returns the number of bank machines. With all accounts in one partition there is only one.
    fn banks(&self) -> u64 {
        match self.protocol {
            Protocol::Avoid => 1,
            _ => self.participants,
        }
    }

    /// Returns the first coordinator. The ids of coordinators follow those of the banks.
    fn coordinator(&self) -> NodeId {
        NodeId(self.banks() + 1)
    }

    /// Converts the scenario to a script with its faults.
    fn script(&self) -> Script {
        let members = if self.protocol.is_on_log() { LOG_MEMBERS } else { 1 };
        let span = |span: Duration| Span(span.as_nanos() as u64);
        let mut script = Script {
            protocol: self.protocol.to_string(),
            nodes: (self.banks() + members) as u8,
            seed: self.seed,
            transport: Transport::Datagrams,
            latency: Delay::Uniform(span(self.latency.0), span(self.latency.1)),
            disk: Delay::Fixed(span(self.sync)),
            ..Script::default()
        };
        script.actions = faults::actions(self, &script);
        script
    }
}
