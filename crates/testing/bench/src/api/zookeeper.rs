//! ZooKeeper's client protocol. The path of a key is `/` and the key. Its node must exist.

use super::pipeline::{Codec, Received};
use crate::connection::Failure;
use crate::options::Credential;
use crate::request::Operation;
use crate::wire::be32;

const GET_DATA: i32 = 4;
const SET_DATA: i32 = 5;
const SYNC: i32 = 9;
const AUTH: i32 = 100;
const AUTH_SCHEME: &str = "synod";
const ANY_VERSION: i32 = -1;
const SESSION_TIMEOUT_MS: i32 = 30_000;
/// Request ids. A server only repeats them, so they just tell a `sync` from the request that ends a call.
const CALL_XID: i32 = 1;
const SYNC_XID: i32 = 2;
const AUTH_XID: i32 = -4;
/// Length of a reply's request id, zxid and error code.
const HEADER_BYTES: usize = 16;

#[derive(Debug)]
pub(super) struct ZooKeeper {
    has_session: bool,
    /// Credential that has not been sent yet. It precedes the first request.
    credential: Option<Credential>,
}

impl ZooKeeper {
    pub(super) fn new(credential: Option<Credential>) -> Self {
        ZooKeeper { has_session: false, credential }
    }
}

impl Codec for ZooKeeper {
    fn write_handshake(&mut self, out: &mut Vec<u8>) {
        // Length, version, last zxid, timeout, session id and password of a new session.
        write_words(&[44, 0, 0, 0, SESSION_TIMEOUT_MS, 0, 0, 16, 0, 0, 0, 0], out);
    }

    fn write(&mut self, operation: Operation, key: &[u8], value: &[u8], out: &mut Vec<u8>) {
        if let Some(credential) = self.credential.take() {
            write_login(&credential, out);
        }
        if operation == Operation::Get {
            write_request(SYNC_XID, SYNC, key, &[], out);
        }
        if operation == Operation::Put {
            let rest = [&(value.len() as i32).to_be_bytes(), value, &ANY_VERSION.to_be_bytes()];
            write_request(CALL_XID, SET_DATA, key, &rest, out);
        } else {
            write_request(CALL_XID, GET_DATA, key, &[&[0]], out);
        }
    }

    fn read(&mut self, bytes: &[u8]) -> Result<Option<(usize, Received)>, String> {
        let Some((length, rest)) = bytes.split_at_checked(4) else { return Ok(None) };
        let Some(frame) = rest.get(..be32(length) as usize) else { return Ok(None) };
        if frame.len() < HEADER_BYTES {
            return Err("the response is not ZooKeeper's".into());
        }
        let word = |at: usize| be32(&frame[at..at + 4]) as i32;
        let received = match (std::mem::replace(&mut self.has_session, true), word(0), word(12)) {
            (false, ..) if word(4) == 0 => return Err("the session was refused".into()),
            (false, ..) | (true, CALL_XID, 0) => Received::Response(None),
            (true, CALL_XID, code) => Received::Response(Some((Failure::Code(code), String::new()))),
            (true, _, 0) => Received::Other,
            (true, AUTH_XID, _) => return Err("the login was refused".into()),
            (true, _, code) => return Err(format!("`sync` has failed with the code {code}")),
        };
        Ok(Some((4 + frame.len(), received)))
    }
}

fn write_login(Credential(credential): &Credential, out: &mut Vec<u8>) {
    let length = 20 + AUTH_SCHEME.len() + credential.len();
    write_words(&[length as i32, AUTH_XID, AUTH, 0], out);
    for text in [AUTH_SCHEME, credential.as_str()] {
        write_words(&[text.len() as i32], out);
        out.extend_from_slice(text.as_bytes());
    }
}

fn write_request(xid: i32, opcode: i32, key: &[u8], rest: &[&[u8]], out: &mut Vec<u8>) {
    let path_bytes = 1 + key.len();
    let length = 12 + path_bytes + rest.iter().map(|part| part.len()).sum::<usize>();
    write_words(&[length as i32, xid, opcode, path_bytes as i32], out);
    out.push(b'/');
    out.extend_from_slice(key);
    rest.iter().for_each(|part| out.extend_from_slice(part));
}

fn write_words(words: &[i32], out: &mut Vec<u8>) {
    words.iter().for_each(|word| out.extend_from_slice(&word.to_be_bytes()));
}
