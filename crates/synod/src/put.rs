//! `synod put`: writes a key.

use crate::common::api::print_json;
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::grpc;
use crate::keys::{Fencing, InKeyspace, Kind, api_name};
use crate::out;
use bytes::Bytes;
use clap::Args;
use serde_json::json;
use std::io::Read;
use std::time::Duration;
use synod_api::Text;
use synod_api::keyspaces::{Condition, Write};
use synod_etcd::proto::etcdserverpb::{PutRequest, PutResponse};
use synod_server::parse_duration;

pub const EXAMPLE: &str = "\
Examples:
  # With the value as an argument or from standard input
  synod put greeting hello
  date | synod put today
  # A key that is deleted after a minute, unless it is written again
  synod put workers/host1 alive --ttl 1m
  # In another keyspace, ordered after everything that the session `me` has seen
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

/// Options that cannot be combined with `--etcd`.
const ONLY_IN_KEYSPACES: [&str; 5] = ["remove", "condition", "if_absent", "ttl", "sequencer"];

/// Options of `synod put`.
#[derive(Args, Debug)]
#[command(mut_arg("etcd", |etcd| etcd.conflicts_with_all(ONLY_IN_KEYSPACES)))]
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
    /// Delete the key after this time, unless it is written again
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub ttl: Option<Duration>,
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
    if options.place.etcd { put_in_etcd(options, value) } else { put(options, &value) }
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

fn put(options: &Put, value: &[u8]) -> Done {
    let Put { key, place, fencing, cluster, .. } = options;
    let write = written(options, value).map_err(Failure::Usage)?;
    let answer =
        place.in_session(&fencing.client(cluster)?, async |keyspace| keyspace.write(key, &write).await)?;
    match cluster.json {
        true => print_json(&answer),
        false => println!("Wrote {}.", out::inline(&place.qualified(key))),
    }
    Ok(())
}

fn put_in_etcd(options: &Put, value: Bytes) -> Done {
    let request = PutRequest { key: options.key.clone().into(), value, ..PutRequest::default() };
    let answer: PutResponse = grpc::call_from(&options.cluster, "/etcdserverpb.KV/Put", &request)?;
    let revision = answer.header.unwrap_or_default().revision;
    if options.cluster.json {
        println!("{}", json!({"revision": revision}));
    } else {
        println!("Wrote {} at revision {revision}.", out::inline(&options.key));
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
        ttl_ms: options.ttl.map(|ttl| (ttl.as_secs_f64() * 1e3).round() as u64),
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
