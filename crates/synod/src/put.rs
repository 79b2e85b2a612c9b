//! `synod put`: stores a key, in the etcd store or in a keyspace.

use crate::common::api::{print_json, segment};
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::grpc;
use crate::common::runtime::block_on;
use crate::keys::{Fencing, InKeyspace, KeyspaceClient, Kind, api_name};
use crate::lease::parse_id;
use bytes::Bytes;
use clap::Args;
use http::Method;
use serde_json::json;
use std::io::Read;
use synod_api::Text;
use synod_api::keyspaces::{Condition, Write, Written};
use synod_etcd::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use synod_etcd::proto::etcdserverpb::request_op::Request;
use synod_etcd::proto::etcdserverpb::{
    Compare, PutRequest, PutResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};

pub const EXAMPLE: &str = "\
Examples:
  # In the etcd store, with the value as an argument or from standard input
  synod put greeting hello
  date | synod put today
  # In a keyspace, ordered after everything that the session `me` has seen
  synod keyspace create feed --consistency causal
  synod put post 'Is anybody there?' --keyspace feed --session me
  # Add to a counter; insert into a set, or remove from it
  synod put visits 1 --keyspace feed --kind counter
  synod put cart tea --keyspace feed --kind set
  synod put cart tea --keyspace feed --kind set --remove
  # Only the first of several writers succeeds
  synod put first-writer ada --if-absent
  # Compare and swap
  synod put first-writer ben --if ada";

/// Maximum size in bytes of a value from standard input. The cluster may allow less.
const VALUE_BYTES_MAX: u64 = 64 << 20;

/// Options of `synod put`.
#[derive(Args, Debug)]
pub struct Put {
    /// Key to write
    pub key: String,
    /// Value to write, number to add to a counter, or element of a set [default: standard input]
    #[arg(allow_negative_numbers = true)]
    pub value: Option<String>,
    /// Remove the element from the set
    #[arg(long, requires = "kind")]
    pub remove: bool,
    /// Write only if the key has this value (compare-and-swap)
    #[arg(long = "if", value_name = "VALUE", conflicts_with = "if_absent")]
    pub condition: Option<String>,
    /// Write only if the key does not exist
    #[arg(long)]
    pub if_absent: bool,
    /// Attach the key to this lease, so that it is deleted when the lease expires
    #[arg(long, value_name = "ID", value_parser = parse_id, conflicts_with = "keyspace")]
    pub lease: Option<i64>,
    #[command(flatten)]
    pub place: InKeyspace,
    #[command(flatten)]
    pub fencing: Fencing,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(options: &Put) -> Done {
    let value = match &options.value {
        Some(value) => Bytes::from(value.clone()),
        None => read_value(&mut std::io::stdin().lock())?,
    };
    match &options.place.keyspace {
        Some(keyspace) => put_in(options, keyspace, &value),
        None => put(options, value),
    }
}

/// Reads a value to the end of the input, with its last line break.
fn read_value(input: &mut impl Read) -> Result<Bytes, Failure> {
    let mut value = Vec::new();
    let read = input.take(VALUE_BYTES_MAX + 1).read_to_end(&mut value);
    read.map_err(|error| Failure::Usage(format!("Cannot read the value from standard input: {error}.")))?;
    match value.len() as u64 > VALUE_BYTES_MAX {
        true => Err(Failure::Usage(format!("The value is larger than {VALUE_BYTES_MAX} bytes."))),
        false => Ok(value.into()),
    }
}

fn put(options: &Put, value: Bytes) -> Done {
    let key = Bytes::from(options.key.clone());
    let lease = options.lease.unwrap_or(0);
    let request = PutRequest { key, value, lease, ..PutRequest::default() };
    let header = if options.condition.is_some() || options.if_absent {
        put_if(options, request)?
    } else {
        let sequencer = options.fencing.sequencer();
        grpc::write_from::<_, PutResponse>(&options.cluster, sequencer, "/etcdserverpb.KV/Put", &request)?
            .header
    };

    let revision = header.unwrap_or_default().revision;
    if options.cluster.json {
        println!("{}", json!({"revision": revision}));
    } else {
        println!("Wrote {} at revision {revision}.", options.key);
    }
    Ok(())
}

/// Writes in a transaction that checks `--if` or `--if-absent`.
fn put_if(options: &Put, request: PutRequest) -> Result<Option<ResponseHeader>, Failure> {
    let (target, expected) = match &options.condition {
        Some(value) => (CompareTarget::Value, TargetUnion::Value(value.clone().into())),
        None => (CompareTarget::Create, TargetUnion::CreateRevision(0)),
    };
    let equals = Compare {
        key: request.key.clone(),
        target: target.into(),
        target_union: Some(expected),
        ..Compare::default()
    };
    let txn = TxnRequest {
        compare: vec![equals],
        success: vec![RequestOp { request: Some(Request::RequestPut(request)) }],
        failure: Vec::new(),
    };

    let response: TxnResponse =
        grpc::write_from(&options.cluster, options.fencing.sequencer(), "/etcdserverpb.KV/Txn", &txn)?;
    if response.succeeded {
        return Ok(response.header);
    }
    let problem = if options.if_absent { "already exists" } else { "does not have the value of --if" };
    Err(Failure::No(format!("The key `{}` {problem}, so nothing was written.", options.key)))
}

fn put_in(options: &Put, keyspace: &str, value: &[u8]) -> Done {
    let body = written(options, value).map_err(Failure::Usage)?;
    let path = format!("/v1/keyspaces/{}/keys/{}", segment(keyspace), segment(&options.key));
    let mut client = KeyspaceClient::of(&options.place, &options.cluster)?.fenced(&options.fencing);
    let answer: Written = block_on(client.ask(Method::PUT, &path, &[], &body))?;
    match options.cluster.json {
        true => print_json(&answer),
        false => println!("Wrote {keyspace}/{}.", options.key),
    }
    Ok(())
}

/// Returns the body of the request.
fn written(options: &Put, bytes: &[u8]) -> Result<Write, String> {
    let kind = options.place.kind.unwrap_or(Kind::Register);
    let condition = options.condition.as_deref().map(Text::from);
    let common = Write {
        kind: Some(api_name(&kind)),
        context: options.place.context.clone(),
        condition: (condition.is_some() || options.if_absent).then_some(Condition { value: condition }),
        ..Write::default()
    };
    let body = match kind {
        Kind::Register | Kind::Siblings => Write { value: Some(Some(bytes.into())), ..common },
        Kind::Counter => {
            let text = String::from_utf8_lossy(bytes);
            let add: Result<i64, _> = text.trim().parse();
            let add = add.map_err(|_| format!("`{text}` is not a whole number, which a counter needs."))?;
            Write { add: Some(add), ..common }
        }
        Kind::Set if options.remove => Write { remove: Some(vec![bytes.into()]), ..common },
        Kind::Set => Write { insert: Some(vec![bytes.into()]), ..common },
    };
    if options.remove && kind != Kind::Set {
        return Err("--remove is for sets: add --kind set, or use `synod delete` to delete the key.".into());
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_read_to_the_end_of_the_input() {
        let value = read_value(&mut &b"two\nlines\n"[..]).expect("a value");
        assert_eq!(value, Bytes::from_static(b"two\nlines\n"));
    }
}
