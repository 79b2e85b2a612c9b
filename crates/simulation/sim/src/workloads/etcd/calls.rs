//! The calls and streams of etcd's clients, as a client's library keeps them.

use super::{Caller, Etcd, Output, situations};
use crate::cluster::{self, Cluster, etcd_call, etcd_command, etcd_result, root};
use prost::Message as _;
use synod_etcd::Command;
use synod_etcd::proto::etcdserverpb::{RangeRequest, RangeResponse, WatchRequest, WatchResponse};
use synod_etcd::service::{Response, Rpc};
use synod_service::member::{self, Message, TaskId, etcd};

pub(super) struct OpenCall {
    caller: Caller,
    /// The parts of a range that have arrived.
    parts: Vec<Response>,
    /// The encoded pieces of a revision that have arrived, and the number of bytes that have not.
    pieces: Vec<u8>,
    missing: usize,
}

impl Etcd {
    /// Begins a call at a running member. `path` names its gRPC method.
    pub(super) fn call(
        &mut self,
        cluster: &mut Cluster<'_>,
        at: (u8, Caller),
        path: &str,
        request: &impl prost::Message,
        login: member::Caller,
    ) {
        self.open(cluster, at, etcd_call(path, request), login);
    }

    /// Begins the call for a command, as `root`.
    pub(super) fn call_command(&mut self, cluster: &mut Cluster<'_>, at: (u8, Caller), command: &Command) {
        self.open(cluster, at, etcd_command(command), root());
    }

    /// Begins the call for a range, as `root`.
    pub(super) fn call_range(&mut self, cluster: &mut Cluster<'_>, at: (u8, Caller), range: &RangeRequest) {
        self.call(cluster, at, "/etcdserverpb.KV/Range", range, root());
    }

    pub(super) fn open_watch(&mut self, cluster: &mut Cluster<'_>, at: (u8, Caller), login: member::Caller) {
        let rpc = Rpc::of("/etcdserverpb.Watch/Watch").expect("the method exists");
        self.open(cluster, at, etcd::Request::new(rpc, None), login);
    }

    pub(super) fn send_watch(&mut self, cluster: &mut Cluster<'_>, caller: Caller, request: WatchRequest) {
        let call = self.call_of(caller).expect("the client has a stream");
        cluster.send_message(call, Message::Frames(vec![request.encode_to_vec().into()]));
    }

    /// Lets a client read nothing from its stream of watches until a virtual time.
    pub(super) fn stall_watch(&mut self, cluster: &mut Cluster<'_>, caller: Caller, until: u64) {
        cluster.stall(self.call_of(caller).expect("the client has a stream"), until);
    }

    /// Cancels a client's call or stream. Its member notices that after `delay`, in nanoseconds.
    pub(super) fn leave(&mut self, cluster: &mut Cluster<'_>, caller: Caller, delay: u64) {
        if let Some(call) = self.call_of(caller) {
            self.calls.remove(&call);
            cluster.cancel(call, delay);
        }
    }

    /// True if a client has a call or a stream.
    pub(super) fn is_busy(&self, caller: Caller) -> bool {
        self.call_of(caller).is_some()
    }

    /// Returns the member of a client's call if that waits only for new changes.
    pub(super) fn idle_at(&self, cluster: &Cluster<'_>, caller: Caller) -> Option<u8> {
        cluster.idle_at(self.call_of(caller)?)
    }

    pub(super) fn receive(
        &mut self,
        cluster: &mut Cluster<'_>,
        index: u8,
        call: TaskId,
        output: cluster::Output,
    ) {
        if let cluster::Output::Part(member::Response::Etcd(part)) = output {
            return self.receive_part(cluster, index, call, part);
        }
        let OpenCall { caller, parts, .. } = self.calls.remove(&call).expect("a call ends once");
        let output = match output {
            cluster::Output::End(result) => Output::Done(etcd_result(result).map(|last| joined(parts, last))),
            _ => Output::Lost,
        };
        self.dispatch(cluster, index, caller, output);
    }

    fn receive_part(&mut self, cluster: &mut Cluster<'_>, index: u8, call: TaskId, part: etcd::Response) {
        let open = self.calls.get_mut(&call).expect("the call is open");
        let caller = open.caller;
        match part {
            etcd::Response::Message(part @ (Response::RangePiece { .. } | Response::RangeStream(_)), _) => {
                cluster.run.reach(situations::SENT_IN_PARTS);
                open.parts.push(part);
                if self.rng.chance(1, 4) {
                    cluster.stall(call, cluster.run.now + cluster.run.script.election.0);
                }
            }
            etcd::Response::Message(Response::WatchPiece { piece, whole_len }, _) => {
                assert_eq!(whole_len.is_some(), open.missing == 0, "exactly the first piece has the length");
                let missing = whole_len.map_or(open.missing, |len| len as usize);
                open.missing = missing.checked_sub(piece.encoded_len()).expect("it has its announced length");
                open.pieces.extend(piece.encode_to_vec());
                if open.missing == 0 {
                    cluster.run.reach(situations::REVISION_IN_PIECES);
                    let whole = WatchResponse::decode(&std::mem::take(&mut open.pieces)[..]);
                    self.dispatch(cluster, index, caller, Output::Watched(whole.expect("it is one message")));
                }
            }
            _ if open.missing > 0 => panic!("a response interrupts the pieces of another: {part:?}"),
            etcd::Response::Message(response, _) => {
                self.dispatch(cluster, index, caller, Output::Sent(response))
            }
            etcd::Response::Notice(response) => {
                self.dispatch(cluster, index, caller, Output::Watched(response))
            }
            etcd::Response::Changes(parts) => parts
                .into_iter()
                .for_each(|part| self.dispatch(cluster, index, caller, Output::Watched(part))),
            _ => {}
        }
    }

    fn open(
        &mut self,
        cluster: &mut Cluster<'_>,
        (index, caller): (u8, Caller),
        request: etcd::Request,
        login: member::Caller,
    ) {
        let call = cluster.call(index, login, member::Request::Etcd(request));
        self.calls.insert(call, OpenCall { caller, parts: Vec::new(), pieces: Vec::new(), missing: 0 });
    }

    fn call_of(&self, caller: Caller) -> Option<TaskId> {
        self.calls.iter().find(|(_, open)| open.caller == caller).map(|(id, _)| *id)
    }
}

/// Joins the parts of a range, as a client's library does. Returns any other response as it is.
fn joined(parts: Vec<Response>, last: Response) -> Response {
    let mut bytes = Vec::new();
    let mut announced = None;
    for part in parts.into_iter().chain([last]) {
        let piece = match part {
            Response::RangePiece { piece, whole_len } => {
                announced = announced.or(whole_len);
                piece
            }
            Response::RangeStream(message) => message.range_response.unwrap_or_default(),
            other => return other,
        };
        bytes.extend(piece.encode_to_vec());
    }
    assert!(announced.is_none_or(|len| len as usize == bytes.len()), "a range has its announced length");
    Response::Range(RangeResponse::decode(bytes::Bytes::from(bytes)).expect("the pieces are one message"))
}
