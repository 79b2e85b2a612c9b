//! The job that runs the rounds of the diagnosis. A round never waits for another member.

use super::checks::check;
use super::diagnosis::{View, combine, is_same};
use super::facts::{Collector, Facts};
use super::handover::{Disks, Follower, Handover};
use super::other_groups::OtherGroups;
use super::peers::{Contact, Peers};
use super::trends::Streak;
use super::{Effect, HostFacts, Report};
use crate::member::progress::Stall;
use crate::member::{self, Context, EffectTicket, Job, Notice, Ticket, members, transactions};
use std::mem;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_api::diagnosis::Diagnosis;
use synod_keyspaces::GroupId;
use synod_keyspaces::transactions::{Request, Response, Stats};
use synod_protocols::Time;
use synod_protocols::log::Role;
use synod_replica::address::MemberInfo;
use synod_replica::{Change, Readiness};

/// Number of election timeouts from which the lack of a leader is more than an ordinary election.
const LEADERLESS_ELECTIONS: u32 = 3;
/// Share of a round that the leader's syncs must take to be worth a leadership transfer, as a divisor.
const SLOW_SYNC_DIVISOR: u32 = 20;

#[derive(Default)]
pub(super) struct Monitor {
    interval: Duration,
    due: Time,
    inspection: Option<EffectTicket<HostFacts>>,
    probe: Option<Ticket>,
    collector: Collector,
    unfinished: Stats,
    leaderless: Streak,
    peers: Peers,
    other_groups: OtherGroups,
    handover: Handover,
}

impl Job for Monitor {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            self.collect_responses(cx);
            ready!(cx.until(self.due));
            let inspect = |ticket| member::Effect::Health(Effect::Inspect(ticket));
            let host = ready!(cx.effect(&mut self.inspection, inspect));
            self.run_round(cx, host);
            self.due = cx.now + self.interval;
        }
    }

    fn runs_in_quarantine(&self) -> bool {
        true
    }
}

impl Monitor {
    pub(super) fn new(interval: Duration) -> Monitor {
        Monitor { interval, ..Monitor::default() }
    }

    fn run_round(&mut self, cx: &mut Context<'_>, host: HostFacts) {
        let mut members = members::list(cx);
        for member in members.iter_mut().filter(|it| it.name.is_empty()) {
            member.name = member.id.0.to_string();
        }
        let own = cx.config.id;
        let name =
            members.iter().find(|it| it.id == own).map_or_else(|| own.to_string(), |it| it.name.clone());
        let group = cx.state().keyspaces().membership().map_or(GroupId::FIRST, |it| it.own);

        let mut facts = self.collector.collect(cx, host, mem::take(&mut self.unfinished));
        facts.disk.has_declined_leadership = self.handover.is_resting();
        let report = self.report(cx, &facts, group, &name);
        let contact = |id| if id == own { Contact::Reported(&report) } else { self.peers.contact(cx, id) };
        let view = View {
            group,
            viewer: &name,
            interval: self.interval,
            election_timeout: cx.config.election_timeout,
            members: members.iter().map(|it| (it, contact(it.id))).collect(),
        };

        let disks = cx.conditions.is_leader.then(|| self.compare_disks(cx, &facts, &view));
        if let Some(to) = self.handover.on_round(disks) {
            // Ignore the result: a later round tries again.
            let ticket = cx.submit(synod_replica::Request::Change(Change::TransferLeadership(Some(to))));
            cx.forget(ticket);
        }

        cx.kernel.progress.has_ready_peer = view
            .members
            .iter()
            .any(|(it, contact)| it.id != own && contact.report().is_some_and(|it| it.is_ready));
        let group_health = view.check();
        cx.services.groups.health = super::encode(&group_health);
        cx.services.health.report = report;
        let diagnosis = combine(&name, &group_health, self.other_groups.findings());
        publish(cx, diagnosis);
        self.send_requests(cx, &members);
    }

    fn report(&mut self, cx: &Context<'_>, facts: &Facts, group: GroupId, name: &str) -> Report {
        let leaderless = self.leaderless.follow(cx.now, cx.conditions.leader.is_none());
        let disk = &facts.disk;
        Report {
            findings: check(facts)
                .iter()
                .map(|(kind, evidence)| kind.finding(group, name, evidence))
                .collect(),
            is_ready: facts.is_ready(),
            cannot_vote: matches!(facts.stall, Some(Stall::Disk(_)))
                || matches!(facts.unready, Some(Readiness::Abstaining | Readiness::DiskFull))
                || cx.replica.log_status().role == Role::Abstaining,
            lacks_leader: leaderless >= cx.config.election_timeout * LEADERLESS_ELECTIONS,
            may_lead: !(disk.has_declined_leadership || disk.is_low || facts.clock.is_wrong),
            sync: disk
                .typical_sync
                .max(disk.latest_sync)
                .filter(|_| cx.kernel.progress.delayed_since().is_none()),
            unreachable: self.peers.unreachable(),
            round_trip: self.peers.shortest_round_trip(),
            lag: facts.load.lag.unwrap_or_default(),
            write: facts.load.typical_write,
        }
    }

    fn compare_disks(&self, cx: &Context<'_>, facts: &Facts, view: &View<'_>) -> Disks {
        let followers = view.voters().filter(|(it, _)| it.id != cx.config.id).filter_map(|(it, contact)| {
            let report = contact.report().filter(|report| report.is_ready)?;
            Some(Follower { id: it.id, sync: report.sync?, may_lead: report.may_lead })
        });
        Disks {
            sync: facts.disk.latest_sync,
            slow_sync: self.interval / SLOW_SYNC_DIVISOR,
            followers: followers.collect(),
            majority: view.majority(),
        }
    }

    /// Asks for the inputs of the next round.
    fn send_requests(&mut self, cx: &mut Context<'_>, members: &[MemberInfo]) {
        self.peers.begin_round(cx, members);
        self.other_groups.begin_round(cx);
        if cx.conditions.is_leader {
            transactions::submit(cx, Request::Stats { must_be_complete: false });
        }
        if cx.kernel.progress.maybe_begin_probe() {
            self.poll_probe(cx);
        }
    }

    fn collect_responses(&mut self, cx: &mut Context<'_>) {
        self.peers.collect(cx);
        self.other_groups.collect(cx);
        if let Poll::Ready(Ok(Response::Stats(stats))) = transactions::poll_response(cx) {
            self.unfinished = stats;
        }
        if self.probe.is_some() {
            self.poll_probe(cx);
        }
    }

    fn poll_probe(&mut self, cx: &mut Context<'_>) {
        if cx.barrier(&mut self.probe) == Poll::Ready(Ok(())) {
            cx.kernel.progress.on_served();
        }
    }
}

/// Replaces the diagnosis, and reports the findings that have appeared or ended.
fn publish(cx: &mut Context<'_>, new: Diagnosis) {
    let old = &cx.services.health.diagnosis;
    for (has, lacks, is_raised) in [(old, &new, false), (&new, old, true)] {
        let changed = has.findings.iter().filter(|it| !lacks.findings.iter().any(|other| is_same(it, other)));
        cx.out.notices.extend(changed.map(|it| Notice::Finding { finding: it.clone(), is_raised }));
    }
    cx.services.health.diagnosis = new;
}
