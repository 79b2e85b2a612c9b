//! Identity of data directories: admission of blank ones, and verification of members that restart.
//!
//! The decisions are made by the server's code: [`synod_replica::bootstrap`] and
//! [`Replica::judge`](synod_replica::Replica::judge). Here, queries about a blank directory and their
//! answers take no time. The tests of `bootstrap` deliver them in every order.

use super::{Cluster, situations};
use crate::engine::queue::Due;
use crate::engine::{Machines, NEVER, member};
use crate::report::event::Event;
use crate::script::dice::{Purpose, dice};
use synod_keyspaces::weak::host::WeakInput;
use synod_protocols::Incarnation;
use synod_protocols::log::{MembershipChange, Ticket};
use synod_replica::bootstrap::{AdmissionDecision, Answer, Decision, answer_blank, decide, decide_admission};
use synod_replica::identity::{Charter, Identity, LogState};
use synod_replica::{Change, ClusterId, Input, Introduction, Request, Start};

/// Ticket of requests whose reply is ignored. It is above those of clients and the operator.
pub(super) const UNAWAITED: Ticket = Ticket(1 << 63);

impl Cluster<'_> {
    /// Determines the identity of a machine with a blank data directory, by asking the other members.
    pub(super) fn seek(&mut self, index: u8) {
        let at = usize::from(index);
        self.nodes[at].seek_at = self.run.now;
        let group = self.nodes[at].group;
        if !self.run.script.identity {
            let founders = self.run.script.founders(group).map(|peer| {
                let record = self.nodes[usize::from(peer)].applicant(self.run.script, peer).record;
                (self.node(peer).id, record)
            });
            let name = "simulated".to_owned();
            let protocol = self.run.script.protocol.clone();
            let charter = Charter {
                cluster: ClusterId(1 + (u64::from(group) << 40)),
                name,
                protocol,
                founders: founders.collect(),
                origin: None,
            };
            let member = self.node(index).id;
            return self.adopt(index, Identity { charter, member, members: Vec::new(), log: LogState::New });
        }
        let me = self.nodes[at].applicant(self.run.script, index);
        let is_founder = !me.founders.is_empty();
        let known = if is_founder { self.run.script.initial_size() } else { self.run.script.size() };
        let mut answers = Vec::new();
        for peer in (0..known).filter(|peer| *peer != index) {
            let found = &self.nodes[usize::from(peer)];
            if !found.exists() || found.group != group {
                continue;
            }
            let reachable = !self.run.network.is_cut(index, peer) && !self.run.network.is_cut(peer, index);
            let answer = match &found.host.replica {
                _ if !reachable || found.state.paused => None,
                Some(node) => {
                    let charter = &found.identity.as_ref().expect("it runs").charter;
                    match decide_admission(charter, &node.process().members(), &me) {
                        AdmissionDecision::Answer(answer) => Some(answer),
                        AdmissionDecision::Record { id, before, record } => {
                            let change =
                                MembershipChange::Update { id, before, context: record.to_context() };
                            let request = Request::Change(Change::Members(change));
                            self.feed(peer, Input::Client { ticket: UNAWAITED, request });
                            Some(Answer::Later("its key is being recorded".to_owned()))
                        }
                    }
                }
                None if found.seeks() => Some(answer_blank(&found.applicant(self.run.script, peer), &me)),
                None => None,
            };
            answers.push((member(peer).to_string(), answer));
        }
        let cluster =
            ClusterId(dice(self.run.script.seed, Purpose::Incarnation, index.into(), 2, self.run.now).next());
        match decide(&me, &answers, cluster) {
            Decision::Found(charter) => {
                let id = self.node(index).id;
                self.adopt(index, Identity { charter, member: id, members: Vec::new(), log: LogState::New });
            }
            Decision::Join(identity) => self.adopt(index, identity),
            Decision::Refused(why) if is_founder => {
                self.nodes[at].seek_at = NEVER;
                self.refuse(index, &why);
            }
            // The operator restarts a new machine until the members know that it was added.
            Decision::Wait(_) | Decision::Refused(_) => {
                self.nodes[at].seek_at = self.run.now + self.run.script.election.0 / 2;
                self.run.queue.push(self.nodes[at].seek_at, Due::Seek { member: index });
            }
        }
    }

    fn adopt(&mut self, index: u8, identity: Identity) {
        self.nodes[usize::from(index)].identity = Some(identity);
        self.start(index);
    }

    /// Records that a member may not start or must stop.
    pub(super) fn refuse(&mut self, index: u8, why: &str) {
        self.run.counts.refused += 1;
        self.run.reach(situations::START_REFUSED);
        let text = format!("n{} cannot start: {why}", index + 1);
        self.run.mark("fault", || format!("n{} is refused", index + 1));
        self.clients.note(self.run.now, &text);
        self.run.show(&Event::Note { text });
        self.show_state(index);
    }

    /// Returns the introduction that a member sends to its peers. `None` until its start is synced.
    pub(super) fn introduction(&self, index: u8) -> Option<Introduction> {
        let introduction = self.nodes[usize::from(index)].replica()?.introduction()?;
        // Without identity checks, the introduction must contain nothing that could reveal lost data.
        Some(match self.run.script.identity {
            true => introduction,
            false => {
                let start = Start { incarnation: Incarnation(self.run.now + 1), nonce: 0 };
                Introduction { start, earlier: Vec::new(), recovered: u64::MAX >> 1, ..introduction }
            }
        })
    }

    /// Introduces a member to all peers that it can reach, once its start is synced, and connects it. Returns
    /// false if a peer can prove that the member has lost data.
    pub(super) fn introduce(&mut self, index: u8) -> bool {
        let at = usize::from(index);
        let Some(introduction) = self.introduction(index) else { return true };
        self.nodes[at].takes_part = true;
        if let Some(identity) = &mut self.nodes[at].identity {
            identity.log = LogState::Started;
        }
        let id = self.node(index).id;
        let judge = |peer: u8| {
            let found = &self.nodes[usize::from(peer)];
            let cut = self.run.network.is_cut(index, peer) || self.run.network.is_cut(peer, index);
            let node = found.replica().filter(|_| !cut && !found.state.paused)?;
            node.judge(id, &introduction).err()
        };
        let proof = self.all().filter(|peer| *peer != index && self.are_peers(index, *peer)).find_map(judge);
        if let Some(why) = proof {
            self.expel(index, &why.to_string());
            return false;
        }
        for peer in self.all().filter(|peer| *peer != index) {
            self.connect(index, peer);
            self.connect(peer, index);
        }
        true
    }

    /// Stops a member after a peer proved that its files lost data.
    pub(super) fn expel(&mut self, index: u8, why: &str) {
        if self.nodes[usize::from(index)].is_up() {
            self.run.reach(situations::LOST_DATA_PROVED);
            self.reach_in_groups(situations::GROUP_LOST_DATA_PROVED);
            self.crash(index);
            if let Some(identity) = &mut self.nodes[usize::from(index)].identity {
                identity.log = LogState::Refused;
            }
            self.refuse(index, why);
        }
    }

    /// Starts a second process on a copy of a member's files, and connects the peers to it.
    pub(super) fn begin_twin(&mut self, index: u8) -> bool {
        let at = usize::from(index);
        if self.twin.is_some() || !self.nodes[at].is_up() {
            return false;
        }
        self.nodes[at].has_lost_directory = true;
        let twin = self.nodes[at].twin(self.run.script, index);
        self.disconnect(index);
        self.run.network.lose_all_from(index);
        self.twin = Some((index, std::mem::replace(&mut self.nodes[at], twin)));
        self.logs[index].on_wipe(index);
        self.run.mark("fault", || format!("a second n{} starts", index + 1));
        self.start(index);
        true
    }

    /// Connects the peers to the other of two processes with the same identity.
    pub(super) fn hear_other_twin(&mut self, index: u8) -> bool {
        let at = usize::from(index);
        let Some((_, other)) = self.twin.take_if(|(twin, _)| *twin == index) else { return false };
        self.disconnect(index);
        self.run.network.lose_all_from(index);
        self.twin = Some((index, std::mem::replace(&mut self.nodes[at], other)));
        self.logs[index].on_wipe(index);
        self.run.mark("fault", || format!("the other n{} is heard", index + 1));
        // Its timer event was ignored while the other process was connected.
        self.nodes[at].state.timer_at = NEVER;
        self.nodes[at].services.iter_mut().for_each(|services| services.runs_at = NEVER);
        self.nodes[at].processor.due_at = NEVER;
        self.set_work_timer(index);
        self.nodes[at].resumed_at = self.run.now;
        let found = &self.nodes[at];
        let incarnation = found.state.incarnation;
        self.run.queue.push(self.run.now, Due::WeakDisk { member: index, incarnation });
        for slot in found.host.commands() {
            self.run.queue.push(self.run.now, Due::Disk { member: index, incarnation, slot });
        }
        if let Some(node) = &found.host.replica {
            let status = node.status();
            self.logs[index].on_start(self.run.now, index, node.process(), &status.log, status.applied);
            for peer in self.all().filter(|peer| *peer != index) {
                if self.are_peers(index, peer) {
                    self.tell_weak(index, WeakInput::LinkDown(self.node(peer).id));
                    self.feed(index, Input::LinkDown { peer: self.node(peer).id });
                }
            }
            if self.nodes[at].takes_part {
                self.introduce(index);
            }
        }
        self.set_timer(index);
        true
    }
}
