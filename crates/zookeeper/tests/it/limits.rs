//! Limits that differ from the defaults.

use crate::member::*;
use synod_replica::ClientError;
use synod_zookeeper::protocol::*;
use synod_zookeeper::service::{Config, Reply};
use synod_zookeeper::{Limit, Limits};

fn member(limits: Limits) -> Member {
    Member::with(Config { limits, ..Config::default() })
}

#[test]
fn a_session_with_more_nodes_than_one_expiry_takes_ends_alone() {
    let mut member = member(Limits { ephemeral_bytes_max: u64::MAX, ..Limits::default() });
    let (id, _) = (member.connect(), member.connect());
    let node = create(&format!("/{}", "e".repeat(60_000)), Create::EPHEMERAL_SEQUENTIAL);
    member.run(id, &[Request::Multi(vec![node; 280])]);
    assert_eq!(member.tree.node_count(), 284);
    member.expire(true);
    assert_eq!((member.tree.node_count(), member.tree.sessions().len()), (4, 1));
}

#[test]
fn a_list_and_a_multi_report_their_limits_once() {
    let mut member = member(Limits { result_bytes_max: 10, ..Limits::default() });
    let (id, check) = (member.connect(), Request::Check { path: "/zookeeper/config".into(), version: -1 });
    let replies = member.run(id, &[Request::Multi(vec![check; 3]), list("/")]);
    assert_eq!(replies, ["failed".to_owned(), ErrorCode::MARSHALLING.to_string()]);
    assert_eq!(member.refused, [Limit::MultiSize, Limit::ReplySize]);
}

#[test]
fn a_connection_that_a_limit_closes_reports_it_once() {
    let mut member = Member::with(Config { unsent_bytes_max: 100, ..Config::default() });
    let (slow, writer) = (member.connect(), member.connect());
    member.run(slow, &[watch_all()]);
    member.run(writer, &vec![set("/", ""); 20]);
    member.send(writer, &[set("/", "")]);
    let (token, _) = member.submitted.pop_front().expect("a command");
    member.service.on_reply(token, Reply::Failed(ClientError::DiskFull));
    member.turn();
    assert_eq!((member.closed.len(), member.refused), (2, vec![Limit::Events, Limit::Disk]));
}
