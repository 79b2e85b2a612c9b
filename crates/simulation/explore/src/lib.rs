//! Visits every state that some processes can reach within bounds: explicit-state model checking of real
//! code.
//!
//! A [`Model`] has members, each a [`Process`](synod_protocols::Process) on a disk in memory, and a
//! [`Monitor`] that checks the invariants. [`explore`] continues a [`Run`] of it in every possible way. To
//! check a protocol of your own, begin with `Simulation::proof` in `synod-sim`, which builds the model for
//! you.
//!
//! # The model
//!
//! - **Network.** A message that was sent may arrive at any later moment, or never. That is every loss,
//!   reordering and partition at once, so they need no bounds. An *echo* is a delivery that changes neither
//!   its receiver nor the monitor, and at most sends messages, such as a refusal. It may be repeated without
//!   limit. Any other delivery uses the message up, unless it is one of the bounded *duplicates*. Equal
//!   messages in flight count as one.
//! - **Time.** Each member has its own clock, which moves only in two cases. A *timeout* moves it to the
//!   member's deadline. A *pause* moves it by [`Model::pause`] before a message or a timeout, and is tried
//!   only where the member then sends other messages, shows the monitor something else, or differs in whether
//!   it writes. So a pause whose effect shows only in a later step is not visited.
//! - **Disks.** A write is synced at once, unless the disk *stalls*. Then each sync is a step of its own,
//!   until none is left, and at most two writes wait. A crash loses the unsynced writes, and all effects that
//!   wait for them.
//! - **Random numbers.** Each incarnation of a member draws one fixed number.
//! - **Hosts** report no connections and no disk errors, and do not answer a process's requests.
//!
//! A [timely](Model::is_timely) model has one clock instead, and delivers all messages before the next
//! timeout. It loses only those of a member that is down or cut off.
//!
//! # The search
//!
//! Members have few states, and the whole has many. So the real code runs once for each state and input of a
//! member, and the result is stored under small numbers (`tables.rs`). The breadth-first search (`search.rs`)
//! then combines these numbers, and compares them exactly.
//!
//! Only the states of single members and of the monitor are identified by 64-bit fingerprints, and a disk by
//! the fingerprint of the process that it would recover. A fingerprint that omits something would hide
//! states, so each complete search ends with an audit: random schedules run on the real code, and each step
//! must have the stored result. The audit is a sample, so it can miss an omission.
//!
//! # Reductions
//!
//! Both follow from one fact. The network never has to deliver, and no fault has to happen. So if two states
//! have the same members and monitor, and one has all messages and all remaining budgets of the other, it can
//! take every step of the other, with the same effect, and the relation then holds again.
//!
//! 1. *Subsumption.* The smaller state is skipped. The larger one was found no later, so no violation is
//!    lost, and none is found later.
//! 2. *Saturation.* An echo leads to a larger state, so all echoes are taken at once. They do not count in
//!    the length of a schedule.
//!
//! A timely network has to deliver, so it is searched without them.

mod exercised;
mod model;
mod run;
mod search;
mod state;
mod tables;

pub use model::member::{Letter, Note};
pub use model::{Bounds, Broken, Happening, MEMBERS_MAX, Member, Model, Monitor, REQUESTS_MAX, Role};
pub use run::{Action, Run, Step, Stop};
pub use search::{Coverage, Exploration, Gap, Search, explore};
