//! Counts the operations of a transaction before it is decoded.
//!
//! An empty operation takes two bytes in a message, and more than a hundred once it is decoded. The count
//! allocates nothing, and refuses only transactions that the checks after the decoding would refuse too.

use crate::{Code, Limits, Refusal};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// Numbers of the first and the last list in `TxnRequest`.
const COMPARE: u32 = 1;
const FAILURE: u32 = 3;
/// Number of the nested transaction in `RequestOp`.
const REQUEST_TXN: u32 = 4;

const MALFORMED: Refusal = Refusal::fixed(Code::InvalidArgument, "the request is not a Txn message");

/// Refuses an encoded transaction that has too long a list, or more than `cost_max` entries in all its lists.
pub(super) fn check(message: &[u8], limits: &Limits, mut cost_max: u64) -> Result<(), Refusal> {
    count(message, limits.txn_ops_max, limits.txn_depth_max, &mut cost_max)
}

fn count(txn: &[u8], ops_max: usize, depth_max: usize, cost_left: &mut u64) -> Result<(), Refusal> {
    let depth_left = depth_max.checked_sub(1).ok_or(Refusal::TXN_TOO_DEEP)?;
    let mut lengths = [0; FAILURE as usize + 1];
    for_each_message(txn, &mut |list, entry| {
        let Some(length) = lengths.get_mut(list as usize) else { return Ok(()) };
        *length += 1;
        if *length > ops_max {
            return Err(Refusal::TOO_MANY_OPS);
        }
        *cost_left = cost_left.checked_sub(1).ok_or(Refusal::TXN_TOO_COSTLY)?;
        if list == COMPARE {
            return Ok(());
        }
        for_each_message(entry, &mut |field, nested| match field {
            REQUEST_TXN => count(nested, ops_max, depth_left, cost_left),
            _ => Ok(()),
        })
    })
}

/// Visits the number and the content of each field that has a length.
fn for_each_message(
    mut rest: &[u8],
    visit: &mut impl FnMut(u32, &[u8]) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    while !rest.is_empty() {
        let (number, wire_type) = decode_key(&mut rest).map_err(|_| MALFORMED)?;
        if wire_type == WireType::LengthDelimited {
            let length = decode_varint(&mut rest).ok().and_then(|length| usize::try_from(length).ok());
            let (content, after) =
                length.and_then(|length| rest.split_at_checked(length)).ok_or(MALFORMED)?;
            visit(number, content)?;
            rest = after;
        } else {
            skip_field(wire_type, number, &mut rest, DecodeContext::default()).map_err(|_| MALFORMED)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::etcdserverpb::{RequestOp, TxnRequest, request_op};
    use prost::Message;

    fn nested(width: usize, depth: usize) -> Vec<u8> {
        let wrap = |inner, _| TxnRequest {
            failure: vec![RequestOp { request: Some(request_op::Request::RequestTxn(inner)) }; width],
            ..TxnRequest::default()
        };
        (1..depth).fold(TxnRequest::default(), wrap).encode_to_vec()
    }

    #[test]
    fn each_limit_applies_to_the_encoded_transaction() {
        for (message, expected) in [
            (nested(128, 2), Ok(())),
            (nested(129, 2), Err(Refusal::TOO_MANY_OPS)),
            (b"\x0a\x00".repeat(129), Err(Refusal::TOO_MANY_OPS)),
            (nested(10, 4), Ok(())),
            (nested(11, 4), Err(Refusal::TXN_TOO_COSTLY)),
            (nested(1, 42), Ok(())),
            (nested(1, 43), Err(Refusal::TXN_TOO_DEEP)),
            (b"\x12\x05\x00".to_vec(), Err(MALFORMED)),
        ] {
            let unknown_fields = b"\x48\x01\x4a\x01\xff";
            assert_eq!(check(&[&unknown_fields[..], &message].concat(), &Limits::default(), 1_110), expected);
        }
    }
}
