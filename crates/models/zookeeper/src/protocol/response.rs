//! Responses of servers.

use super::jute::{Jute, Malformed, put, put_frame, take};
use super::records::{Acl, ErrorCode, Id, MultiHeader, ReplyHeader, Stat, Zxid};
use super::request::opcode::*;
use super::request::{MULTI_READS, MULTI_WRITES};
use bytes::Bytes;

/// Result of a successful [`Request`](super::Request).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// Result of a request that returns nothing, such as `Delete`.
    Empty,
    /// Result of `Check`.
    Checked,
    /// Result of `AddWatch`. Unlike `Empty`, it has a body.
    WatchAdded,
    /// Result of `Create`: the path with its number, and the stat unless the form was plain.
    Created(String, Option<Stat>),
    /// Result of `Exists`, `SetData` and `SetAcl`.
    Stat(Stat),
    /// Result of `GetData`.
    Data(Option<Bytes>, Stat),
    /// Result of `GetAcl`.
    Acl(Vec<Acl>, Stat),
    /// Result of `GetChildren`.
    Children(Vec<String>, Option<Stat>),
    /// Result of `Sync`: its path.
    Synced(String),
    /// Results of `Multi` and `MultiRead`. A failed `Multi` has only errors: [`ErrorCode::OK`] before the
    /// failure, and [`ErrorCode::RUNTIME_INCONSISTENCY`] after it.
    Multi(Vec<Result<Response, ErrorCode>>),
    /// Result of `GetEphemerals`.
    Ephemerals(Vec<String>),
    /// Result of `CountDescendants`.
    Count(i32),
    /// Result of `WhoAmI`.
    Identities(Vec<Id>),
    /// Result of `Sasl`. Without a token, it is sent as [`ErrorCode::AUTH_FAILED`] with a body, because
    /// Java's client reads one in any case.
    Sasl(Option<Bytes>),
}

impl Response {
    /// Appends the frame of a reply.
    pub fn encode(xid: i32, zxid: Zxid, result: &Result<Response, ErrorCode>, out: &mut Vec<u8>) {
        put_frame(out, |out| match result {
            Ok(response) => {
                let error = if matches!(response, Response::Sasl(None)) {
                    ErrorCode::AUTH_FAILED
                } else {
                    ErrorCode::OK
                };
                ReplyHeader { xid, zxid, error }.put(out);
                response.put_body(out);
            }
            Err(error) => ReplyHeader { xid, zxid, error: *error }.put(out),
        });
    }

    /// Decodes the body after a [`ReplyHeader`] without an error. `opcode` is that of the request.
    ///
    /// # Errors
    /// The bytes end early, or have an invalid field.
    pub fn decode(opcode: i32, mut body: Bytes) -> Result<Response, Malformed> {
        Response::take_body(opcode, &mut body)
    }

    /// Returns the approximate memory of the response, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Response>()
            + match self {
                Response::Created(path, _) => path.len(),
                Response::Data(Some(data), _) => data.len(),
                Response::Children(names, _) => {
                    names.iter().map(|name| size_of::<String>() + name.len()).sum()
                }
                Response::Multi(results) => results.iter().flatten().map(Response::bytes).sum(),
                _ => 0,
            }
    }

    fn put_body(&self, out: &mut Vec<u8>) {
        match self {
            Response::Empty | Response::Checked => {}
            Response::WatchAdded => ErrorCode::OK.put(out),
            Response::Created(path, None) | Response::Synced(path) => path.put(out),
            Response::Created(path, Some(stat)) => put!(out, path, stat),
            Response::Stat(stat) => stat.put(out),
            Response::Data(data, stat) => put!(out, data, stat),
            Response::Acl(acl, stat) => put!(out, acl, stat),
            Response::Children(names, None) | Response::Ephemerals(names) => names.put(out),
            Response::Children(names, Some(stat)) => put!(out, names, stat),
            Response::Sasl(token) => token.put(out),
            Response::Count(count) => count.put(out),
            Response::Identities(ids) => ids.put(out),
            Response::Multi(results) => {
                for result in results {
                    match result {
                        Ok(response) => {
                            MultiHeader::new(response.opcode_in_multi(), ErrorCode::OK).put(out);
                            response.put_body(out);
                        }
                        Err(error) => put!(out, MultiHeader::new(ERROR, *error), error),
                    }
                }
                MultiHeader::END.put(out);
            }
        }
    }

    fn opcode_in_multi(&self) -> i32 {
        match self {
            Response::Created(_, None) => CREATE,
            Response::Created(_, Some(_)) => CREATE2,
            Response::Checked => CHECK,
            Response::Stat(_) => SET_DATA,
            Response::Data(..) => GET_DATA,
            Response::Children(..) => GET_CHILDREN,
            _ => DELETE,
        }
    }

    fn take_body(opcode: i32, input: &mut Bytes) -> Result<Response, Malformed> {
        Ok(match opcode {
            CHECK => Response::Checked,
            ADD_WATCH => take::<ErrorCode>(input).map(|_| Response::WatchAdded)?,
            CREATE => Response::Created(take(input)?, None),
            CREATE2 | CREATE_CONTAINER | CREATE_TTL => Response::Created(take(input)?, Some(take(input)?)),
            EXISTS | SET_DATA | SET_ACL => Response::Stat(take(input)?),
            GET_DATA => Response::Data(take(input)?, take(input)?),
            GET_ACL => Response::Acl(take(input)?, take(input)?),
            GET_CHILDREN => Response::Children(take(input)?, None),
            GET_CHILDREN2 => Response::Children(take(input)?, Some(take(input)?)),
            SYNC => Response::Synced(take(input)?),
            MULTI => Response::Multi(take_results(MULTI_WRITES, input)?),
            MULTI_READ => Response::Multi(take_results(MULTI_READS, input)?),
            GET_EPHEMERALS => Response::Ephemerals(take(input)?),
            COUNT_DESCENDANTS => Response::Count(take(input)?),
            SASL => Response::Sasl(take(input)?),
            WHO_AM_I => Response::Identities(take(input)?),
            _ => Response::Empty,
        })
    }
}

fn take_results(allowed: &[i32], input: &mut Bytes) -> Result<Vec<Result<Response, ErrorCode>>, Malformed> {
    let mut results = Vec::new();
    while let Some(opcode) = MultiHeader::take_opcode(input)? {
        results.push(match opcode {
            ERROR => Err(take(input)?),
            _ if allowed.contains(&opcode) => Ok(Response::take_body(opcode, input)?),
            _ => return Err(Malformed("a multi cannot have this result")),
        });
    }
    Ok(results)
}
