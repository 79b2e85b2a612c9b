//! Members of a linearizable or sequential keyspace, behind the interface of the weaker levels.
//!
//! They are the members of the world of [keyspaces](crate::keyspaces), on Raft. Their membership is fixed.

use super::Level;
use super::member::{Member, Output, Start};
use crate::worlds::keyspaces::member::{
    Answer, ClientRequest, KeyspaceMember, MemberEvent, Setup, keyspace_member,
};
use crate::worlds::replica_host::MemberSettings;
use synod_keyspaces::reads::Keys;
use synod_keyspaces::writes::Put;
use synod_protocols::log::{Role, Ticket};
use synod_protocols::raft::Raft;
use synod_protocols::weak::{Content, Event, Request, Write};
use synod_replica::{ClusterId, LogProtocol, Replica};

/// Name of the keyspace.
const KEYSPACE: &str = "keys";

impl Member for KeyspaceMember {
    fn create(start: Start, joins: bool) -> KeyspaceMember {
        assert!(!joins, "the members of the strong levels are founders");
        let Start { level, id, peers: members, seed, timing, .. } = start;
        let protocol = LogProtocol::of::<Raft>();
        let cluster = ClusterId(1);
        let setup = Setup { keyspaces: vec![(KEYSPACE, level)], counters: &["unused"], ..Setup::default() };
        keyspace_member(MemberSettings { protocol, cluster, id, members, seed, timing }, setup)
    }

    /// Supports reads of one register, and puts. The log does not use the wall clock.
    fn request(level: Level, request: Request) -> Option<(Ticket, ClientRequest)> {
        let text = |token: Option<bytes::Bytes>| String::from_utf8(token?.into()).ok();
        match request {
            Request::Read { ticket, token, mut names } => {
                let keys = Keys::One(names.pop()?.key);
                Some((
                    ticket,
                    ClientRequest::Read { keyspace: KEYSPACE, level, keys, at: None, token: text(token) },
                ))
            }
            Request::Write { ticket, token, mut writes } => {
                let Write::Put { key, value } = writes.pop()? else { return None };
                let puts = vec![Put { key, value: Some(value), condition: None }];
                Some((
                    ticket,
                    ClientRequest::Write { keyspace: KEYSPACE, puts, key: None, token: text(token) },
                ))
            }
            _ => None,
        }
    }

    fn output(event: MemberEvent) -> Option<Output> {
        let (ticket, answer) = match event {
            MemberEvent::Answer(ticket, answer) => (ticket, answer),
            MemberEvent::Broken(why) => return Some(Output::Broken(why)),
            MemberEvent::Saga(_) | MemberEvent::Call(..) | MemberEvent::Reached(_) | MemberEvent::Held(_) => {
                return None;
            }
        };
        Some(match answer {
            Answer::Read { mut pairs, token } => {
                let contents = vec![Content::Value(pairs.pop().map(|(_, value)| value))];
                Output::Event(Event::Read { ticket, contents, token: Some(token.into()) })
            }
            Answer::Written { token } => Output::Event(Event::Written { ticket, token: Some(token.into()) }),
            Answer::Redirect(leader) => Output::Redirect { ticket, leader },
            Answer::Refused(why) => Output::Refused { ticket, why },
            Answer::Aborted => Output::Refused { ticket, why: "the write has aborted".into() },
            Answer::Unknown => Output::Unknown { ticket },
            Answer::Host(_) => unreachable!("sessions only read and write"),
        })
    }

    /// A member that may have lost a vote abstains for good, or does not start.
    fn counts(&self) -> bool {
        let votes = self.replica().is_some_and(|replica| replica.log_status().role != Role::Abstaining);
        votes && (!self.has_lost_data() || self.failure().is_none())
    }

    fn agrees_with(&self, other: &KeyspaceMember) -> bool {
        self.replica().map(Replica::applied) == other.replica().map(Replica::applied)
    }

    fn unexplained_failure(&self) -> Option<&str> {
        self.failure().filter(|_| !self.has_lost_data())
    }
}
