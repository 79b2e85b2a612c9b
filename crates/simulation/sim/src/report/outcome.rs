//! The outcome of a run.

use crate::report::event::Mark;
use crate::report::situations::Situations;
use crate::script::Script;
use serde::Serialize;
use std::fmt;
use synod_check::history::History;

/// A violated safety or liveness property.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Violation {
    /// Virtual time, in nanoseconds.
    pub t: u64,
    /// Name of the property, such as `election safety`.
    pub promise: &'static str,
    /// Description with the members and log indexes.
    pub detail: String,
}

/// Result of the linearizability check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Linearizable {
    /// The history is linearizable.
    Yes,
    /// The history is not linearizable.
    No,
    /// The check exceeded its limits, so the run does not pass.
    Unknown,
}

/// Results of all checks of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// True if no safety property was violated, including linearizability.
    pub safe: bool,
    /// True if the run made the required progress; `None` if the script requires none.
    pub live: Option<bool>,
    /// Violations in order of time; at most [`crate::VIOLATIONS_MAX`].
    pub violations: Vec<Violation>,
    /// Result of the linearizability check of the clients' history.
    pub linearizable: Linearizable,
    /// Summary in one sentence, and an explanation if the history is not linearizable.
    pub detail: String,
}

/// Counters of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    /// Protocol steps of all members and incarnations.
    pub steps: u64,
    /// Processed events of the simulation.
    pub events: u64,
    /// Messages sent between members.
    pub messages: u64,
    /// Encoded size of the messages sent between members, in bytes.
    pub bytes: u64,
    /// Messages that never arrived.
    pub lost: u64,
    /// Completed disk syncs.
    pub syncs: u64,
    /// Bytes written to disks.
    pub disk_bytes: u64,
    /// Elected leaders.
    pub elections: u64,
    /// Committed log entries.
    pub commits: u64,
    /// Applied log entries, summed over all members.
    pub applied: u64,
    /// Crashes of members.
    pub crashes: u64,
    /// Restarts after a crash.
    pub restarts: u64,
    /// Starts that were refused because the disk was damaged or had lost data.
    pub refused: u64,
    /// Starts with a disk that had lost records which may have been acknowledged.
    pub damaged: u64,
    /// Faults of all kinds.
    pub faults: u64,
    /// Completed membership changes and leadership transfers.
    pub changes: u64,
    /// Membership changes and leadership transfers that the protocol does not support.
    pub unserved: u64,
    /// Reads served under a lease.
    pub leased_reads: u64,
    /// Leases of clients that have ended.
    pub leases: u64,
    /// Revisions that watching clients have received, counted for each client.
    pub watched: u64,
    /// Started client operations.
    pub operations: u64,
    /// Successful client operations.
    pub ok: u64,
    /// Client operations that certainly had no effect.
    pub failed: u64,
    /// Client operations with an unknown result.
    pub unknown: u64,
}

impl Counts {
    /// Adds the counters of another run.
    pub fn add(&mut self, other: &Counts) {
        self.steps += other.steps;
        self.events += other.events;
        self.messages += other.messages;
        self.bytes += other.bytes;
        self.lost += other.lost;
        self.syncs += other.syncs;
        self.disk_bytes += other.disk_bytes;
        self.elections += other.elections;
        self.commits += other.commits;
        self.applied += other.applied;
        self.crashes += other.crashes;
        self.restarts += other.restarts;
        self.refused += other.refused;
        self.damaged += other.damaged;
        self.faults += other.faults;
        self.changes += other.changes;
        self.unserved += other.unserved;
        self.leased_reads += other.leased_reads;
        self.leases += other.leases;
        self.watched += other.watched;
        self.operations += other.operations;
        self.ok += other.ok;
        self.failed += other.failed;
        self.unknown += other.unknown;
    }
}

/// Results of a run, without its events.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Script of the run.
    pub script: Script,
    /// Hash of everything that happened. Equal scripts give equal hashes on every machine.
    pub hash: u64,
    /// Names of the clients.
    pub clients: Vec<String>,
    /// Counters.
    pub counts: Counts,
    /// Situations that the run has reached.
    pub situations: Situations,
    /// Results of the checks.
    pub verdict: Verdict,
    /// Important events; at most [`crate::MARKS_MAX`].
    pub marks: Vec<Mark>,
    /// History of the clients' operations.
    pub history: History,
    /// History of the clients with leases and locks, and of those that watch.
    pub coordination: History,
}

impl Outcome {
    /// True if no safety property was violated, the history was proved linearizable, and the run made the
    /// required progress.
    pub fn passed(&self) -> bool {
        self.verdict.safe
            && self.verdict.linearizable == Linearizable::Yes
            && self.verdict.live != Some(false)
    }

    /// Returns the hash as 16 hexadecimal digits.
    pub fn hash_text(&self) -> String {
        format!("{:016x}", self.hash)
    }
}

/// Serializes everything except the script's text, the history and the marks.
impl Serialize for Outcome {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeStruct;
        let mut fields = serializer.serialize_struct("Outcome", 9)?;
        fields.serialize_field("protocol", &self.script.protocol)?;
        fields.serialize_field("nodes", &self.script.nodes)?;
        fields.serialize_field("seed", &self.script.seed)?;
        fields.serialize_field("until", &self.script.until.0)?;
        fields.serialize_field("hash", &self.hash_text())?;
        fields.serialize_field("passed", &self.passed())?;
        fields.serialize_field("counts", &self.counts)?;
        fields.serialize_field("situations", &self.situations)?;
        fields.serialize_field("verdict", &self.verdict)?;
        fields.end()
    }
}

/// Formats a summary for people.
impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Script { protocol, nodes, seed, until, .. } = &self.script;
        let Counts { messages, bytes, lost, syncs, disk_bytes, elections, commits, .. } = self.counts;
        let Counts { steps, crashes, restarts, refused, faults, operations, ok, failed, unknown, .. } =
            self.counts;
        writeln!(f, "{nodes} members of {protocol}, {until} of virtual time, seed {seed}")?;
        writeln!(f, "  leaders    {elections} elected")?;
        for mark in self.marks.iter().filter(|mark| mark.kind == "leader").take(8) {
            writeln!(f, "             {} {}", seconds(mark.t), mark.label)?;
        }
        if elections > 8 {
            writeln!(f, "             and {} more", elections - 8)?;
        }
        writeln!(f, "  log        {commits} entries committed in {steps} steps")?;
        writeln!(f, "  network    {messages} messages with {bytes} bytes in total, {lost} lost")?;
        writeln!(f, "  disks      {syncs} syncs, {disk_bytes} bytes written")?;
        writeln!(
            f,
            "  faults     {faults}, among them {crashes} crashes; {restarts} restarts, {refused} refused"
        )?;
        let Counts { damaged, changes, unserved, leased_reads, .. } = self.counts;
        if damaged > 0 {
            writeln!(f, "  damage     found in the log at {damaged} of the starts")?;
        }
        if changes + unserved > 0 {
            writeln!(f, "  members    {changes} changes done, {unserved} not supported by the protocol")?;
        }
        if self.script.lease.is_some() {
            writeln!(f, "  leases     {leased_reads} reads answered under a lease")?;
        }
        writeln!(f, "  clients    {operations} operations: {ok} done, {failed} failed, {unknown} unknown")?;
        write!(f, "{}", self.situations)?;
        writeln!(f, "  hash       {}", self.hash_text())?;
        write!(f, "  verdict    {}", self.verdict.detail.replace('\n', "\n             "))?;
        for violation in &self.verdict.violations {
            let Violation { t, promise, detail } = violation;
            write!(
                f,
                "\n  violation  {} {promise}: {}",
                seconds(*t),
                detail.replace('\n', "\n             ")
            )?;
        }
        Ok(())
    }
}

/// Formats a time in seconds, with three decimals.
pub(crate) fn seconds(t: u64) -> String {
    format!("{}.{:03}s", t / 1_000_000_000, t / 1_000_000 % 1000)
}
