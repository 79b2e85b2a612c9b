//! The verbs that this world adds to the language of [`golden`] scripts.
//!
//! Members are n1, n2 and so on.
//!
//! | command | effect |
//! |---|---|
//! | `count epochs` | from here on, an epoch is shown as the number of led epochs up to it |
//! | `start 3` | starts a cluster of three members |
//! | `limit window_messages 2` | before `start`: sets a limit (also `message_bytes`, `window_bytes`, `uncommitted_bytes`, `tail_bytes`, `reads`, `members`, `alpha`) |
//! | `lease 1000`, `priority n2 5`, `drift n2 -500`, `alpha n2 5` | before `start`: leases with a drift bound in parts per million; a priority; a clock that runs faster by this rate; an α of its own |
//! | `join n4` | starts a new machine with the next free id; it is no member before it was added |
//! | `elect n1` | `timeout n1`, `run`, and n1 must lead |
//! | `restart n1 damaged [2 5]` | restarts n1 without the second and fifth record; without numbers, the end of the log is lost |
//! | `restart n1 stateless` | restarts n1 without its state machine's state |
//! | `restart n1 reverted` | the same, but the state was not durable yet, and the log is complete |
//! | `restart n1 joining` | restarts n1 as if it had never started |
//! | `segment n1` | begins a new segment of the log, with the hard state repeated |
//! | `compact n1 [3]` | makes n1's state durable, and compacts the log up to there or up to 3 |
//! | `propose n1 a b as p1` | proposes commands a and b in one request, called p1 (`x*100` is x a hundred times) |
//! | `read n1 as r1` | a linearizable read, called r1 |
//! | `transfer n1 [n2] as t1` | transfers n1's leadership, to n2 or to the best candidate |
//! | `add n1 n4 [promote] [context] as c1` | asks n1 to add a learner; `promote`: it becomes a voter once it has caught up |
//! | `promote n1 n4 as c1`, `remove n1 n2 as c1`, `replace n1 n2 n3 n4 as c1` | other membership changes |
//! | `apply n1` | makes n1's state durable |
//! | `redeliver n1 2` | returns n1's state to entry 2, and asks for the later entries again |
//! | `busy n1 n2`, `resume n1 500` | tells n2 that n1 is busy; tells n1 that it was busy for 500 ms |
//! | `hold answers n1`, `answer n1 [nothing or crash]` | the host answers only on request: `nothing` is readable, or it crashes when a fetched snapshot is durable |
//! | `expect …` | see [`Runner::expect`] |

use super::cluster::{Answer, Cluster, Settings, Start};
use super::subjects::show_epoch;
use crate::driver::Driver;
use crate::driver::golden::{self, Outcome, Verbs, check, list, number, numbered, same};
use bytes::Bytes;
use litemap::LiteMap;
use std::time::Duration;
use synod_protocols::log::{
    ChangeRefusal, CommittedEntry, Epoch, Index, Lease, LogAsk, LogRequest, Member, MemberPart,
    MembershipChange, Payload, Refusal, ReplicatedLog, Role, Ticket,
};
use synod_protocols::types::NodeId;

/// Runs a script. An error names the line, and says what was found.
pub fn run<P: ReplicatedLog>(text: &str) -> Outcome {
    let runner: Runner<P> = Runner {
        cluster: None,
        settings: Settings { seed: 1, ..Settings::default() },
        names: LiteMap::new(),
        count_epochs: false,
    };
    golden::run(runner, text)
}

struct Runner<P: ReplicatedLog> {
    cluster: Option<Cluster<P>>,
    settings: Settings,
    names: LiteMap<String, Ticket>,
    count_epochs: bool,
}

impl<P: ReplicatedLog> Verbs for Runner<P> {
    type World = Cluster<P>;

    fn world(&mut self) -> Option<&mut Cluster<P>> {
        self.cluster.as_mut()
    }

    fn node(word: &str) -> Result<NodeId, String> {
        node(word)
    }

    fn command(&mut self, words: &[&str]) -> Outcome {
        match words {
            ["count", "epochs"] => self.count_epochs = true,
            ["limit", name, value] => return self.limit(name, number(value)?),
            ["start", size] => {
                let mut cluster = Cluster::new(number(size)?, self.settings.clone());
                cluster.network.trace = Some(String::new());
                self.cluster = Some(cluster);
            }
            ["lease", ppm] => self.settings.lease = Some(Lease { drift_ppm: number(ppm)? as u32 }),
            ["priority", id, priority] => {
                self.settings.priorities.insert(node(id)?, number(priority)? as u8);
            }
            ["alpha", id, slots] => {
                self.settings.alphas.insert(node(id)?, number(slots)? as usize);
            }
            ["drift", id, ppm] => {
                let ppm = ppm.parse().map_err(|_| format!("`{ppm}` is not a number"))?;
                self.settings.drifts.insert(node(id)?, ppm);
            }
            ["join", id] => {
                let wanted = node(id)?;
                let new = self.cluster().join();
                check(wanted == new, || format!("the next free id is {new}"))?;
            }
            ["expect", rest @ ..] => return self.expect(rest),
            ["propose" | "read" | "transfer" | "add" | "promote" | "remove" | "replace", ..] => {
                return self.request(words);
            }
            _ => return self.member(words),
        }
        Ok(())
    }
}

impl<P: ReplicatedLog> Runner<P> {
    fn cluster(&mut self) -> &mut Cluster<P> {
        self.cluster.as_mut().expect("a script begins with `start`")
    }

    fn limit(&mut self, name: &str, value: u64) -> Outcome {
        let limits = &mut self.settings.limits;
        let limit = match name {
            "message_bytes" => &mut limits.message_bytes_max,
            "window_bytes" => &mut limits.window_bytes_max,
            "window_messages" => &mut limits.window_messages_max,
            "uncommitted_bytes" => &mut limits.uncommitted_bytes_max,
            "tail_bytes" => &mut limits.tail_bytes_max,
            "reads" => &mut limits.reads_max,
            "members" => &mut limits.members_max,
            "alpha" => &mut limits.alpha,
            _ => return Err(format!("there is no limit {name}")),
        };
        *limit = value as usize;
        Ok(())
    }

    fn request(&mut self, words: &[&str]) -> Outcome {
        let (words, name) = match words {
            [words @ .., "as", name] => (words, Some(name.to_string())),
            _ => (words, None),
        };
        let id = node(words.get(1).ok_or("of which member?")?)?;
        let ticket = match words {
            ["propose", _, commands @ ..] => {
                let commands = commands.iter().map(|word| command(word)).collect::<Result<_, _>>()?;
                self.cluster().propose(id, commands)
            }
            ["read", _] => self.cluster().read(id),
            ["transfer", _] => self.cluster().transfer(id, None),
            ["transfer", _, to] => {
                let to = node(to)?;
                self.cluster().transfer(id, Some(to))
            }
            ["add" | "promote" | "remove" | "replace", ..] => {
                let change = change(words)?;
                self.cluster().change(id, change)
            }
            _ => return Err("a request is not written like that".into()),
        };
        if let Some(name) = name {
            self.names.insert(name, ticket);
        }
        Ok(())
    }

    fn member(&mut self, words: &[&str]) -> Outcome {
        let (["hold", "answers", id] | [_, id, ..]) = words else { return golden::unknown() };
        let id = node(id)?;
        let cluster = self.cluster();
        match words {
            ["elect", _] => {
                check(cluster.timeout(id), || format!("{id} has no deadline"))?;
                cluster.run();
                check(cluster.leader() == Some(id), || format!("{id} does not lead"))?;
            }
            ["restart", _, "damaged", lost @ ..] => {
                let lost =
                    lost.iter().map(|n| Ok(number(n)? as usize)).collect::<Result<Vec<_>, String>>()?;
                let end = cluster.network.machine(id).host.disk.len() + 1;
                let lost = if lost.is_empty() { vec![end] } else { lost };
                cluster.lose_records(id, &lost);
                cluster.start(id);
            }
            ["restart", _, "stateless"] => cluster.start_with(id, Start::Stateless),
            ["restart", _, "reverted"] => cluster.start_with(id, Start::Reverted),
            ["restart", _, "joining"] => cluster.start_with(id, Start::Join),
            ["segment", _] => cluster.begin_segment(id),
            ["compact", _] => {
                let index = cluster.node(id).delivered.len() as u64;
                cluster.compact(id, Index(index));
            }
            ["compact", _, index] => {
                let index = number(index)?;
                let delivered = cluster.node(id).delivered.len() as u64;
                check(index <= delivered, || format!("{id} has applied only {delivered}"))?;
                cluster.compact(id, Index(index));
            }
            ["apply", _] => cluster.apply(id),
            ["redeliver", _, after] => {
                let after = number(after)?;
                cluster.node_mut(id).delivered.truncate(after as usize);
                cluster.tell(id, LogRequest::Redeliver { after: Index(after) });
            }
            ["busy", _, to] => cluster.tell(node(to)?, LogRequest::PeerBusy { peer: id }),
            ["resume", _, millis] => {
                cluster.tell(id, LogRequest::Resumed { after: Duration::from_millis(number(millis)?) });
            }
            ["hold", ..] => cluster.node_mut(id).hold_answers = true,
            ["answer", _] => check(cluster.answer(id, false), || format!("{id} asks nothing"))?,
            ["answer", _, "nothing"] => check(cluster.answer(id, true), || format!("{id} asks nothing"))?,
            ["answer", _, "crash"] => {
                check(cluster.fetch_unnoticed(id), || format!("{id} fetches no snapshot"))?;
                cluster.crash(id, 0);
            }
            _ => return golden::unknown(),
        }
        Ok(())
    }

    /// | expectation | what must hold |
    /// |---|---|
    /// | `n1 leader` (or any role), `n1 leader epoch 2` | n1's role, and its epoch (Raft: term, Viewstamped Replication: view) |
    /// | `n1 epoch 2`, `n1 follows n2`, `n1 follows nobody`, `n1 voted n2` | |
    /// | `n1 committed 3`, `n1 heard 3`, `n1 durable 3`, `n1 last 3`, `n1 base 3`, `n1 in memory 3`, `n1 ignored 1`, `n1 needed true` | `LogStatus` |
    /// | `n1 log -@1 a@1 b@2` | its log from its base on; `-` is a no-op, `members` a configuration |
    /// | `n1 members n1 n2 n3:leaving n4:entering n5:learner n6:promoting` | the configuration in effect |
    /// | `n1 told n1 n2` | the configuration that its host was told last |
    /// | `n1 context n4 text` | what the configuration in effect says about n4 |
    /// | `n1 says some words` | its description of itself has a line with these words |
    /// | `n1 applied -@1 a@1` | what it has delivered as committed |
    /// | `n1 asks 2..3`, `n1 asks snapshot 5 of n2`, `n1 asks nothing` | its oldest question to the host |
    /// | `no leader`, `some leader` | nobody leads, somebody does |
    /// | `r1 ready 3`, `r1 ready 3 until 210ms`, `r1 waits`, `r1 answered`, `r1 done`, `r1 refused busy` | what became of a request (`refused not leader n2` with a hint); with the end of the lease by n1's clock if it rests on one |
    fn expect(&mut self, words: &[&str]) -> Outcome {
        match words {
            ["no", "leader"] => {
                let leader = self.cluster().leader();
                same(leader.map_or("nobody".into(), |id| id.to_string()), "nobody")
            }
            ["some", "leader"] => check(self.cluster().leader().is_some(), || "nobody leads".into()),
            [name, rest @ ..] if self.names.contains_key(*name) => self.expect_answer(name, rest),
            [id, rest @ ..] => self.expect_member(node(id)?, rest),
            [] => Err("what?".into()),
        }
    }

    fn expect_answer(&mut self, name: &str, rest: &[&str]) -> Outcome {
        let ticket = *self.names.get(name).expect("the caller has found it");
        let found = match self.cluster().outcomes.get(&ticket) {
            None => "waits".to_string(),
            Some(Answer::Ready(index, None)) => format!("ready {index}"),
            Some(Answer::Ready(index, Some(until))) => {
                format!("ready {index} until {}ms", until.0 / 1_000_000)
            }
            Some(Answer::Done) => "done".into(),
            Some(Answer::Refused(why)) => format!("refused {}", refusal(*why)),
        };
        match rest {
            ["answered"] if found != "waits" => Ok(()),
            _ => same(found, rest.join(" ")),
        }
    }

    fn expect_member(&self, id: NodeId, rest: &[&str]) -> Outcome {
        let cluster = self.cluster.as_ref().expect("a script begins with `start`");
        let state = cluster.node(id);
        let host = &cluster.network.machines[&id].host;
        match rest {
            ["applied", entries @ ..] => {
                return same(self.show_applied(id), entries.join(" "));
            }
            ["asks", what @ ..] => return same(show_ask(host.asks.front()), what.join(" ")),
            ["told", members @ ..] => {
                return same(show_members(state.members.as_deref().unwrap_or_default()), members.join(" "));
            }
            _ => {}
        }
        let process = host.process().ok_or_else(|| format!("{id} is down"))?;
        let status = process.status();
        if let ["says", words @ ..] = rest {
            let words = words.join(" ");
            let lines: Vec<_> = process
                .describe(cluster.clock(id))
                .into_iter()
                .map(|(name, value)| format!("{name}: {value}"))
                .collect();
            return check(lines.iter().any(|line| line.contains(&words)), || {
                format!("found {}", lines.join("; "))
            });
        }
        let nobody = |id: Option<NodeId>| id.map_or("nobody".to_string(), |id| id.to_string());
        let (found, wanted) = match rest {
            ["log", entries @ ..] => (self.show_log(process), entries.join(" ")),
            ["members", members @ ..] => (show_members(&process.members()), members.join(" ")),
            ["context", whom, context @ ..] => {
                let whom = node(whom)?;
                let members = process.members();
                let found = members.iter().find(|member| member.id == whom).ok_or("no such member")?;
                (String::from_utf8_lossy(&found.context).into_owned(), context.join(" "))
            }
            ["base", n] => (status.base.to_string(), n.to_string()),
            ["committed", n] => (status.committed.to_string(), n.to_string()),
            ["heard", n] => (status.committed_heard.to_string(), n.to_string()),
            ["durable", n] => (status.durable.to_string(), n.to_string()),
            ["last", n] => (status.last.to_string(), n.to_string()),
            ["in", "memory", n] => (status.first_in_memory.to_string(), n.to_string()),
            ["needed", is] => (status.is_needed.to_string(), is.to_string()),
            ["ignored", n] => (status.ignored.to_string(), n.to_string()),
            ["epoch", n] => (self.show_epoch(status.epoch), n.to_string()),
            ["follows", leader] => (nobody(status.leader), leader.to_string()),
            ["voted", whom] => (nobody(status.voted_for), whom.to_string()),
            [role] => (show_role(status.role), role.to_string()),
            [role, "epoch", n] => (
                format!("{} epoch {}", show_role(status.role), self.show_epoch(status.epoch)),
                format!("{role} epoch {n}"),
            ),
            _ => return Err("there is no such expectation".into()),
        };
        same(found, wanted)
    }
}

/// Formatting.
impl<P: ReplicatedLog> Runner<P> {
    fn show_epoch(&self, epoch: Epoch) -> String {
        match (&self.cluster, self.count_epochs) {
            (Some(cluster), true) => cluster.oracle.count_epochs(epoch).to_string(),
            _ => show_epoch::<P>(epoch),
        }
    }

    fn show_applied(&self, id: NodeId) -> String {
        let cluster = self.cluster.as_ref().expect("a script begins with `start`");
        let show = |entry: &CommittedEntry| {
            format!("{}@{}", show_payload(&entry.payload), self.show_epoch(entry.epoch))
        };
        list(cluster.node(id).delivered.iter().map(show))
    }

    fn show_log(&self, process: &P) -> String {
        let show = |index| match process.entry(Index(index)) {
            Some((epoch, payload)) => format!("{}@{}", show_payload(payload), self.show_epoch(epoch)),
            None => "?".into(),
        };
        let status = process.status();
        list((status.base.0 + 1..=status.last.0).map(show))
    }
}

fn node(word: &str) -> Result<NodeId, String> {
    numbered(word, 'n').ok_or_else(|| format!("`{word}` is not a member"))
}

fn change(words: &[&str]) -> Result<MembershipChange, String> {
    Ok(match words {
        ["add", _, id, rest @ ..] => {
            let (promote, context) = match rest {
                ["promote", context @ ..] => (true, context),
                context => (false, context),
            };
            MembershipChange::Add { id: node(id)?, context: Bytes::from(context.join(" ")), promote }
        }
        ["promote", _, id] => MembershipChange::Promote(node(id)?),
        ["remove", _, id] => MembershipChange::Remove(node(id)?),
        ["replace", _, ids @ ..] => {
            MembershipChange::Replace(ids.iter().map(|id| node(id)).collect::<Result<_, _>>()?)
        }
        _ => return Err("a change of members is not written like that".into()),
    })
}

fn show_members(members: &[Member]) -> String {
    let show = |member: &Member| match member.part {
        MemberPart::Voter => member.id.to_string(),
        MemberPart::Leaving => format!("{}:leaving", member.id),
        MemberPart::Entering => format!("{}:entering", member.id),
        MemberPart::Learner { promote: false } => format!("{}:learner", member.id),
        MemberPart::Learner { promote: true } => format!("{}:promoting", member.id),
    };
    if members.is_empty() { "nobody".into() } else { members.iter().map(show).collect::<Vec<_>>().join(" ") }
}

fn command(word: &str) -> Result<Bytes, String> {
    match word.split_once('*') {
        Some((text, times)) => Ok(Bytes::from(text.repeat(number(times)? as usize))),
        None => Ok(Bytes::copy_from_slice(word.as_bytes())),
    }
}

fn show_payload(payload: &Payload) -> String {
    match payload {
        Payload::Noop => "-".into(),
        Payload::Command(bytes) if bytes.len() > 8 => format!("{}*{}", char::from(bytes[0]), bytes.len()),
        Payload::Command(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Payload::Membership(_) => "members".into(),
    }
}

fn show_ask(ask: Option<&LogAsk>) -> String {
    match ask {
        None => "nothing".into(),
        Some(LogAsk::Entries { from, to, .. }) => format!("{from}..{to}"),
        Some(LogAsk::Snapshot { from, index }) => format!("snapshot {index} of {from}"),
    }
}

fn show_role(role: Role) -> String {
    format!("{role:?}").to_lowercase()
}

fn refusal(why: Refusal) -> String {
    match why {
        Refusal::NotLeader { leader: Some(leader) } => format!("not leader {leader}"),
        Refusal::NotLeader { leader: None } => "not leader".into(),
        Refusal::Busy => "busy".into(),
        Refusal::LeadershipLost => "leadership lost".into(),
        Refusal::DiskFull => "disk full".into(),
        Refusal::Damaged => "damaged".into(),
        Refusal::Unsupported => "unsupported".into(),
        Refusal::Change(why) => match why {
            ChangeRefusal::InProgress => "in progress".into(),
            ChangeRefusal::NotYet => "not yet".into(),
            ChangeRefusal::Unknown(id) => format!("unknown {id}"),
            ChangeRefusal::AlreadyMember(id) => format!("already member {id}"),
            ChangeRefusal::IdUsed { highest } => format!("id used {highest}"),
            ChangeRefusal::NotCaughtUp(id) => format!("not caught up {id}"),
            ChangeRefusal::WouldLoseQuorum => "would lose quorum".into(),
            ChangeRefusal::Size => "size".into(),
            ChangeRefusal::CannotLead(id) => format!("cannot lead {id}"),
            ChangeRefusal::Changed(id) => format!("changed {id}"),
        },
    }
}
