//! Responses of the service.

use crate::proto::etcdserverpb::{
    AlarmResponse, AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse, AuthUserGetResponse,
    AuthUserListResponse, AuthenticateResponse, DefragmentResponse, HashKvResponse, LeaseKeepAliveResponse,
    LeaseLeasesResponse, LeaseTimeToLiveResponse, MemberAddResponse, MemberListResponse,
    MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse, MoveLeaderResponse, RangeResponse,
    RangeStreamResponse, SnapshotResponse, StatusResponse, TxnResponse, WatchResponse,
};
use crate::proto::health::HealthCheckResponse;
use crate::proto::v3electionpb::{CampaignResponse, LeaderResponse, ProclaimResponse, ResignResponse};
use crate::proto::v3lockpb::{LockResponse, UnlockResponse};
use bytes::BytesMut;
use prost::Message;

macro_rules! responses {
    ($($variant:ident($message:ty),)*) => {
        /// A message for the client, with a complete header.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Response {
            /// Response to a command, or to a change of users and roles.
            Command(crate::Response),
            /// A piece of a large `RangeResponse`. The encoded pieces together are one message.
            RangePiece {
                /// Some fields of the message.
                piece: RangeResponse,
                /// Length of the whole message in bytes, in its first piece only.
                whole_len: Option<u32>,
            },
            /// The same for a large `WatchResponse`.
            WatchPiece {
                /// Some fields of the message.
                piece: WatchResponse,
                /// Length of the whole message in bytes, in its first piece only.
                whole_len: Option<u32>,
            },
            $(#[doc = concat!("A `", stringify!($message), "`.")] $variant($message),)*
        }

        impl Response {
            /// Length of the encoded message in bytes.
            pub fn message_len(&self) -> usize {
                match self {
                    Response::Command(response) => response.message_len(),
                    Response::RangePiece { piece, .. } => piece.encoded_len(),
                    Response::WatchPiece { piece, .. } => piece.encoded_len(),
                    $(Response::$variant(message) => message.encoded_len(),)*
                }
            }

            /// Appends the encoded message.
            pub fn encode_message(&self, out: &mut BytesMut) {
                match self {
                    Response::Command(response) => response.encode_message(out),
                    Response::RangePiece { piece, .. } => piece.encode_raw(out),
                    Response::WatchPiece { piece, .. } => piece.encode_raw(out),
                    $(Response::$variant(message) => message.encode_raw(out),)*
                }
            }
        }
    };
}

responses! {
    Range(RangeResponse),
    RangeStream(RangeStreamResponse),
    ReadTxn(TxnResponse),
    Hash(HashKvResponse),
    Leases(LeaseLeasesResponse),
    KeepAlive(LeaseKeepAliveResponse),
    TimeToLive(LeaseTimeToLiveResponse),
    Lock(LockResponse),
    Unlock(UnlockResponse),
    Campaign(CampaignResponse),
    Proclaim(ProclaimResponse),
    Resign(ResignResponse),
    Leader(LeaderResponse),
    AuthStatus(AuthStatusResponse),
    User(AuthUserGetResponse),
    Users(AuthUserListResponse),
    Role(AuthRoleGetResponse),
    Roles(AuthRoleListResponse),
    Authenticate(AuthenticateResponse),
    MemberList(MemberListResponse),
    MemberAdd(Box<MemberAddResponse>),
    MemberRemove(MemberRemoveResponse),
    MemberPromote(MemberPromoteResponse),
    MemberUpdate(MemberUpdateResponse),
    MoveLeader(MoveLeaderResponse),
    Alarm(AlarmResponse),
    Defragment(DefragmentResponse),
    Snapshot(SnapshotResponse),
    Status(Box<StatusResponse>),
    Health(HealthCheckResponse),
}

impl Response {
    /// True for the response to a write, which cannot be dropped and computed again.
    pub fn is_change(&self) -> bool {
        matches!(self, Response::Command(_))
    }

    /// Returns the response to a range that was sent in one piece.
    pub fn into_range(self) -> Option<RangeResponse> {
        if let Response::Range(range) = self { Some(range) } else { None }
    }

    /// Returns the response to a transaction, with or without writes.
    pub fn into_txn(self) -> Option<TxnResponse> {
        match self {
            Response::Command(crate::Response::Txn(txn)) | Response::ReadTxn(txn) => Some(txn),
            _ => None,
        }
    }

    /// Returns the id of a granted lease.
    pub fn into_lease(self) -> Option<i64> {
        if let Response::Command(crate::Response::LeaseGrant(granted)) = self {
            Some(granted.id)
        } else {
            None
        }
    }
}
