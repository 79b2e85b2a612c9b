//! An honest client that needs much more than the modest ones, and must be served completely.
//!
//! It writes large values, lists them, and deletes them in one revision. It then watches all of that from the
//! beginning, with previous values, and with a watcher for each key. The watchers of attacks meet that
//! revision too.

use super::requests::{self, BULK, Call, is_success};
use super::{LARGE_SERVED, Setting, address};
use crate::cluster::{Cluster, Output};
use std::collections::VecDeque;
use synod_etcd::service::Response as Message;
use synod_service::member::{ConnectionId, Response, TaskId, etcd};

/// The network of its address.
const NETWORK: u8 = 9;

pub(super) struct Large {
    setting: Setting,
    member: u8,
    /// The calls that have not begun, each with the number of values that it must return.
    calls: VecDeque<(Call, usize)>,
    connection: Option<ConnectionId>,
    /// The open call, and the number of values that it has yet to return.
    open: Option<(TaskId, usize)>,
}

impl Large {
    pub(super) fn new(setting: Setting, member: u8, batches: usize) -> Large {
        Large { setting, member, calls: requests::large_job(batches).into(), connection: None, open: None }
    }

    /// Begins its work, unless it has done so.
    pub(super) fn maybe_begin(&mut self, cluster: &mut Cluster<'_>) {
        if self.connection.is_none() {
            self.connection = Some(cluster.accept(self.member, address(NETWORK, 0, None), None));
            self.proceed(cluster);
        }
    }

    pub(super) fn owns(&self, call: TaskId) -> bool {
        self.open.is_some_and(|(own, _)| own == call)
    }

    /// Returns the number of values that it waits for, while it has a call.
    pub(super) fn missing(&self) -> Option<usize> {
        self.open.map(|(_, missing)| missing)
    }

    /// Handles an output of its call. After an error, which describes the output, it has given up.
    pub(super) fn on_output(&mut self, cluster: &mut Cluster<'_>, output: &Output) -> Result<(), String> {
        let (_, missing) = self.open.as_mut().expect("it owns the call");
        let left = match output {
            Output::Part(Response::Etcd(etcd::Response::Notice(notice))) if notice.canceled => None,
            Output::Part(Response::Etcd(part)) => missing.checked_sub(values_in(part)),
            Output::End(Ok(Response::Etcd(last))) if is_success(output) && values_in(last) == *missing => {
                Some(0)
            }
            _ => None,
        };
        let Some(left) = left else {
            let why = format!("gets {:.200} while {missing} values are missing", format!("{output:?}"));
            self.calls.clear();
            self.proceed(cluster);
            return Err(why);
        };

        *missing = left;
        let is_stream = self.calls.is_empty();
        if is_stream && left == 0 {
            cluster.run.reach(LARGE_SERVED);
        }
        if matches!(output, Output::End(_)) || is_stream && left == 0 {
            self.proceed(cluster);
        }
        Ok(())
    }

    fn proceed(&mut self, cluster: &mut Cluster<'_>) {
        let connection = self.connection.expect("it has begun");
        let caller = self.setting.caller(connection, self.setting.has_users.then_some(BULK));
        self.open =
            self.calls.pop_front().map(|(call, values)| (call.send(cluster, self.member, caller), values));
        if self.open.is_none() {
            cluster.hang_up(self.member, connection);
        }
    }
}

/// Returns the number of current and previous values in a response.
fn values_in(response: &etcd::Response) -> usize {
    let changes = match response {
        etcd::Response::Message(Message::Range(range) | Message::RangePiece { piece: range, .. }, _) => {
            return range.kvs.len();
        }
        etcd::Response::Message(Message::WatchPiece { piece, .. }, _) => std::slice::from_ref(piece),
        etcd::Response::Changes(parts) => parts,
        _ => return 0,
    };
    let pairs = changes.iter().flat_map(|part| &part.events).flat_map(|event| [&event.kv, &event.prev_kv]);
    pairs.flatten().filter(|pair| !pair.value.is_empty()).count()
}
