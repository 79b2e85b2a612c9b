//! `GET /elections`: the recent elections, merged from the records of all members that this one reaches.

use super::history::wall_micros;
use super::reports::{self, PeerRequest};
use crate::host::Runtime;
use futures_util::future::join_all;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use synod_api::monitoring::{Election, ElectionEvent as Event, ElectionList};
use synod_protocols::{NodeId, Time};
use synod_runtime::os::clock;
use synod_runtime::runtime::ElectionEvent;
use synod_service::member::http::Response;

/// Causes of elections. If members disagree, the first one counts.
const CAUSES: [&str; 6] = ["transfer", "disconnected", "silent", "stepped-down", "start", "unknown"];
/// Time after an election within which its participants learn the result, in microseconds.
const RESULT_MICROS_MAX: i64 = 500_000;

/// A member's elections, and the time of its clock. All times are microseconds since 1970.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    elections: Vec<Election>,
    time_us: i64,
}

pub(super) async fn list(member: &Runtime) -> Response {
    let reports = join_all(member.members().into_iter().map(|other| fetch(member, other.id))).await;
    let mut by_term = BTreeMap::<_, Vec<Election>>::new();
    for election in reports.into_iter().flatten() {
        by_term
            .entry((election.term.unwrap_or(u64::MAX), election.leader.clone()))
            .or_default()
            .push(election);
    }
    let elections: Vec<Election> = by_term.into_values().rev().filter_map(merged).collect();
    Response::json(StatusCode::OK, ElectionList { elections })
}

pub(super) fn report(member: &Runtime) -> Report {
    let now = clock::now();
    let wall = wall_micros();
    let me = &member.config.name;
    let micros = |time: Time| wall - now.since(time).as_micros() as i64;
    let event = |event: ElectionEvent| Event {
        time_us: micros(event.time),
        member: me.clone(),
        kind: event.kind.to_owned(),
        peer: event.peer.map(|peer| member.name_of(peer)),
        name: event.name.to_owned(),
        detail: event.detail,
    };
    let elections = member.elections().into_iter().map(|election| Election {
        term: election.result.map(|result| result.epoch.0),
        leader: election.result.map(|result| member.name_of(result.leader)),
        previous: election.previous.map(|leader| member.name_of(leader)),
        cause: election.cause.to_owned(),
        last_heard_us: election.last_heard.map(micros),
        ended_us: election.result.map(|result| micros(result.time)),
        reported_by: vec![me.clone()],
        events: election.events.into_iter().map(event).collect(),
        omitted: election.omitted,
    });
    Report { elections: elections.collect(), time_us: wall }
}

/// Returns a member's elections, with times of this member's clock. The error is at most one round trip.
async fn fetch(member: &Runtime, from: NodeId) -> Vec<Election> {
    if from == member.id {
        return report(member).elections;
    }
    let asked = wall_micros();
    let Ok(Report { mut elections, time_us: theirs }) =
        reports::report(member, from, &PeerRequest::Elections).await
    else {
        return Vec::new();
    };
    let shift = theirs.max(asked).min(wall_micros()).saturating_sub(theirs);
    for Election { events, last_heard_us, ended_us, .. } in &mut elections {
        let times = events.iter_mut().map(|event| &mut event.time_us).chain(last_heard_us).chain(ended_us);
        times.for_each(|time| *time = time.saturating_add(shift));
    }
    elections
}

/// Merges the members' records of one election.
fn merged(mut records: Vec<Election>) -> Option<Election> {
    let ended_us = records.iter().filter_map(|record| record.ended_us).min();
    let until = ended_us.map_or(i64::MAX, |ended| ended.saturating_add(RESULT_MICROS_MAX));
    // A member that was cut off knows only why it has lost its leader itself.
    records.sort_by_key(|record| {
        (record.ended_us > Some(until), CAUSES.iter().position(|cause| *cause == record.cause))
    });
    let mut election = records.into_iter().reduce(|mut all, mut record| {
        if all.previous == record.previous && record.ended_us <= Some(until) {
            all.last_heard_us = all.last_heard_us.max(record.last_heard_us);
        }
        all.events.append(&mut record.events);
        all.reported_by.append(&mut record.reported_by);
        all.omitted = all.omitted.saturating_add(record.omitted);
        all
    })?;
    election.events.retain(|event| event.time_us <= until);
    election.events.sort_by_key(|event| event.time_us);
    Some(Election { ended_us, ..election })
}
