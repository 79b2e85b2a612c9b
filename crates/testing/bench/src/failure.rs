//! Outcomes of calls.

use crate::report::status_name;

pub(crate) type Outcome = Result<(), Failure>;

/// A failed call.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) reason: Reason,
    /// Message of the server, or of the connection. May be empty.
    pub(crate) message: String,
}

/// Reason why a call failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    /// The server returned a gRPC status other than 0.
    Status(u32),
    /// The server returned this error code of an API other than gRPC.
    Code(i32),
    /// The response is not one of gRPC.
    Invalid,
    /// The server reset the stream with this HTTP/2 error code.
    Reset(u32),
    /// The server refused the stream without processing it.
    Refused,
    TimedOut,
    /// The connection was lost before the response.
    ConnectionLost,
    /// The connection was closed before the server accepted the call, for example by GOAWAY.
    NotSent,
}

impl Failure {
    pub(crate) fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

impl Reason {
    /// True if the failed call may have taken effect.
    pub(crate) fn is_in_doubt(self) -> bool {
        match self {
            // CANCELLED, UNKNOWN, DEADLINE_EXCEEDED, ABORTED, INTERNAL, UNAVAILABLE, DATA_LOSS: etcd may
            // return some of these for a proposal that is committed later.
            Self::Status(status) => matches!(status, 1 | 2 | 4 | 10 | 13 | 14 | 15),
            Self::Code(_) | Self::Refused | Self::NotSent => false,
            Self::Invalid | Self::Reset(_) | Self::TimedOut | Self::ConnectionLost => true,
        }
    }

    /// True if the client must replace its connection. That includes a timeout, because only HTTP/2 can
    /// cancel a single call.
    pub(crate) fn ends_connection(self) -> bool {
        matches!(self, Self::TimedOut | Self::ConnectionLost | Self::NotSent)
    }

    /// Returns the name in reports.
    pub(crate) fn name(self) -> String {
        match self {
            Self::Status(status) => status_name(status),
            Self::Code(code) => format!("error code {code}"),
            Self::Invalid => "invalid response".into(),
            Self::Reset(code) => format!("stream reset with HTTP/2 code {code}"),
            Self::Refused | Self::NotSent => "refused without processing".into(),
            Self::TimedOut => "no response in time".into(),
            Self::ConnectionLost => "connection lost".into(),
        }
    }
}
