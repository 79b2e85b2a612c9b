//! The canonical text of a script.

use super::units::Share;
use super::{
    Action, ClockFault, Delay, DiskAction, HandOperation, Limits, MANUAL_KEY, Member, Mix, NetworkChange,
    OneWay, OperatorChange, Progress, Script, StateFault, Target, Topology, Transport, Workload,
};
use std::fmt;

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Node(member) => member.fmt(f),
            Target::Leader => f.write_str("leader"),
            Target::Follower => f.write_str("follower"),
            Target::All => f.write_str("all"),
        }
    }
}

impl fmt::Display for Delay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Delay::Fixed(span) => span.fmt(f),
            Delay::Uniform(low, high) => write!(f, "{low}..{high}"),
            Delay::LogNormal { median, factor } => write!(f, "lognormal {median} {factor}"),
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "clients {} every {} keys {} mix ", self.clients, self.every, self.keys)?;
        let Mix { put, get, cas, delete } = self.mix;
        let parts = [("put", put), ("get", get), ("cas", cas), ("delete", delete)];
        let mut separator = "";
        for (name, frequency) in parts.into_iter().filter(|(_, frequency)| *frequency > 0) {
            write!(f, "{separator}{name}:{frequency}")?;
            separator = ",";
        }
        Ok(())
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let arrow = |one_way: &OneWay| if *one_way == OneWay::Yes { " -> " } else { " " };
        match self {
            Action::Crash(target) => write!(f, "crash {target}"),
            Action::Restart(target) => write!(f, "restart {target}"),
            Action::Pause(target) => write!(f, "pause {target}"),
            Action::Resume(target) => write!(f, "resume {target}"),
            Action::Cut(a, b, one_way) => write!(f, "cut {a}{}{b}", arrow(one_way)),
            Action::Heal(a, b, one_way) => write!(f, "heal {a}{}{b}", arrow(one_way)),
            Action::HealAll => f.write_str("heal"),
            Action::Partition(groups) => {
                f.write_str("partition")?;
                for (i, group) in groups.iter().enumerate() {
                    if i > 0 {
                        f.write_str(" |")?;
                    }
                    group.iter().try_for_each(|member| write!(f, " {member}"))?;
                }
                Ok(())
            }
            Action::Isolate(target) => write!(f, "isolate {target}"),
            Action::Topology(Topology::QuorumLoss(hub)) => write!(f, "topology quorum-loss {hub}"),
            Action::Topology(Topology::Constrained(hub)) => write!(f, "topology constrained {hub}"),
            Action::Topology(Topology::Bridge(hub)) => write!(f, "topology bridge {hub}"),
            Action::Topology(Topology::Chained) => f.write_str("topology chained"),
            Action::Clock(target, ClockFault::Rate(rate)) => write!(f, "clock {target} rate {rate}"),
            Action::Clock(target, ClockFault::Jump(span)) => write!(f, "clock {target} jump {span}"),
            Action::Disk(target, action) => write!(f, "disk {target} {action}"),
            Action::Network(change) => change.fmt(f),
            Action::Client(on, operation) => {
                match operation {
                    HandOperation::Put(key, value) if key == MANUAL_KEY => write!(f, "propose {value}")?,
                    HandOperation::Put(key, value) => write!(f, "put {key} {value}")?,
                    HandOperation::Get(key) => write!(f, "get {key}")?,
                    HandOperation::Delete(key) => write!(f, "delete {key}")?,
                }
                on.map_or(Ok(()), |member| write!(f, " on {member}"))
            }
            Action::Operator(change) => change.fmt(f),
            Action::Timeout(target) => write!(f, "timeout {target}"),
            Action::Twin(target) => write!(f, "twin {target}"),
            Action::Swap(target) => write!(f, "swap {target}"),
            Action::Lose(message) => write!(f, "lose m{message}"),
            Action::Hold { from, to, by, during } => write!(f, "hold {from} -> {to} {by} during {during}"),
            Action::Delay(message, span) => write!(f, "delay m{message} {span}"),
            Action::Duplicate(message) => write!(f, "duplicate m{message}"),
            Action::Recover => f.write_str("recover"),
        }
    }
}

impl fmt::Display for DiskAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DiskAction::Stall(span) => write!(f, "stall {span}"),
            other => f.write_str(match other {
                DiskAction::Full => "full",
                DiskAction::Low => "low",
                DiskAction::Clear => "clear",
                DiskAction::LoseUnsynced => "lose-unsynced",
                DiskAction::KeepUnsynced => "keep-unsynced",
                DiskAction::Tear => "tear",
                DiskAction::Rot => "rot",
                DiskAction::Fail => "fail",
                DiskAction::Lie => "lie",
                DiskAction::Copy => "copy",
                DiskAction::Restore => "restore",
                DiskAction::Cut => "cut",
                DiskAction::Truncate => "truncate",
                DiskAction::State(StateFault::Damage) => "damage-state",
                DiskAction::State(StateFault::Loss) => "lose-state",
                DiskAction::State(StateFault::Divergence) => "diverge-state",
                DiskAction::State(StateFault::Miswrite) => "miswrite-state",
                DiskAction::State(StateFault::FailedSync) => "fail-state",
                DiskAction::Wipe | DiskAction::Stall(_) => "wipe",
            }),
        }
    }
}

impl fmt::Display for OperatorChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OperatorChange::Add { member, learner, group } => {
                write!(f, "add {member}{}", if *learner { " learner" } else { "" })?;
                if *group > 0 { write!(f, " to {}", group + 1) } else { Ok(()) }
            }
            OperatorChange::Promote(member) => write!(f, "promote {member}"),
            OperatorChange::Remove(member) => write!(f, "remove {member}"),
            OperatorChange::TransferLeadership(None) => f.write_str("transfer"),
            OperatorChange::TransferLeadership(Some(member)) => write!(f, "transfer {member}"),
        }
    }
}

impl fmt::Display for NetworkChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NetworkChange::Latency(delay) => write!(f, "latency {delay}"),
            NetworkChange::Loss(share) => write!(f, "loss {share}"),
            NetworkChange::Duplicate(share) => write!(f, "duplicate {share}"),
            NetworkChange::Reorder(share) => write!(f, "reorder {share}"),
            NetworkChange::Late(share) => write!(f, "late {share}"),
        }
    }
}

/// Prints the canonical text.
impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let default = Script::default();
        writeln!(f, "synod-script 1")?;
        writeln!(f, "protocol {}", self.protocol)?;
        writeln!(f, "nodes {}", self.nodes)?;
        if self.groups > 1 {
            writeln!(f, "groups {}", self.groups)?;
        }
        if self.has_remote_cluster {
            writeln!(f, "remote-cluster")?;
        }
        if let Some(schedule) = &self.schedule {
            writeln!(f, "schedule {}", schedule.case)?;
            return schedule.steps.iter().try_for_each(|step| writeln!(f, "step {step}"));
        }
        writeln!(f, "seed {}", self.seed)?;
        writeln!(f, "for {}", self.until)?;
        if self.transport == Transport::Datagrams {
            writeln!(f, "transport datagrams")?;
        }
        if self.latency != default.latency {
            writeln!(f, "latency {}", self.latency)?;
        }
        if self.detect != default.detect {
            writeln!(f, "detect {}", self.detect)?;
        }
        let shares = [
            ("loss", self.loss),
            ("duplicate", self.duplicate),
            ("reorder", self.reorder),
            ("late", self.late),
        ];
        for (name, share) in shares {
            if share != Share(0) {
                writeln!(f, "{name} {share}")?;
            }
        }
        if self.election != default.election {
            writeln!(f, "election {}", self.election)?;
        }
        if self.heartbeat != default.heartbeat {
            writeln!(f, "heartbeat {}", self.heartbeat)?;
        }
        if self.disk != default.disk {
            writeln!(f, "disk {}", self.disk)?;
        }
        if !self.identity {
            writeln!(f, "identity off")?;
        }
        if let Some(drift) = self.lease {
            writeln!(f, "lease {drift}")?;
        }
        if self.segment != default.segment {
            writeln!(f, "segment {}", self.segment)?;
        }
        let Limits { message_bytes, window, tail_bytes, alpha, part_bytes, buffer_bytes } = self.limits;
        if message_bytes != default.limits.message_bytes {
            writeln!(f, "message-bytes {message_bytes}")?;
        }
        if window != default.limits.window {
            writeln!(f, "window {window}")?;
        }
        if tail_bytes != default.limits.tail_bytes {
            writeln!(f, "tail-bytes {tail_bytes}")?;
        }
        if alpha != default.limits.alpha {
            writeln!(f, "alpha {alpha}")?;
        }
        if part_bytes != default.limits.part_bytes {
            writeln!(f, "part-bytes {part_bytes}")?;
        }
        if buffer_bytes != default.limits.buffer_bytes {
            writeln!(f, "buffer-bytes {buffer_bytes}")?;
        }
        if let Some(clients) = self.clients {
            writeln!(f, "{clients}")?;
        }
        if self.leases != default.leases {
            writeln!(f, "leases {}", self.leases)?;
        }
        if self.watchers != default.watchers {
            writeln!(f, "watchers {}", self.watchers)?;
        }
        if self.readers != default.readers {
            writeln!(f, "readers {}", self.readers)?;
        }
        if self.users != default.users {
            writeln!(f, "users {}", self.users)?;
        }
        if !self.apis.is_empty() {
            let names: Vec<_> = self.apis.iter().map(|api| api.name()).collect();
            writeln!(f, "api {}", names.join(" "))?;
        }
        if let Some(clocks) = self.wall_clocks {
            writeln!(f, "wall-clocks {}", clocks.name())?;
        }
        if let Some(outage) = self.outage {
            writeln!(f, "outage {} {}", outage.group + 1, outage.kind.name())?;
        }
        if let Some(pause) = self.verify {
            writeln!(f, "verify {pause}")?;
        }
        if let Some(period) = self.auto_compaction {
            writeln!(f, "auto-compaction {period}")?;
        }
        if self.mvcc != default.mvcc {
            writeln!(f, "mvcc {}", self.mvcc)?;
        }
        if let Some(interval) = self.drills {
            writeln!(f, "drills {interval}")?;
        }
        if let Some(Progress { elections }) = self.progress {
            writeln!(f, "expect progress within {elections} elections")?;
        }
        if let Some(span) = self.settle {
            writeln!(f, "settle {span}")?;
        }
        self.actions.iter().try_for_each(|timed| writeln!(f, "at {} {}", timed.at, timed.action))
    }
}
