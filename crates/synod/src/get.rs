//! `synod get`: reads a key, or all keys with a prefix.

use crate::common::api::{self, print_json};
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::grpc;
use crate::keys::{InKeyspace, Level, etcd_range};
use bytes::Bytes;
use clap::Args;
use futures_util::TryStreamExt;
use serde_json::json;
use synod_api::Text;
use synod_api::keyspaces::{Entry, Scalar};
use synod_etcd::proto::etcdserverpb::{RangeRequest, RangeResponse};

pub const EXAMPLE: &str = "\
Examples:
  synod put greeting hello
  synod get greeting
  synod get --prefix user/ --json
  # From another keyspace. Reads of the session `me` never go back in time
  synod keyspace create feed --consistency causal
  synod put post hello --keyspace feed --session me
  synod get post --keyspace feed --session me
  # A weaker level than the keyspace's own
  synod get post --keyspace feed --session me --consistency eventual
  # All keys of etcd's clients
  synod get --prefix '' --etcd";

const TRUNCATED: &str = "There are more keys: raise --limit, or omit it to read all of them.";

/// Options of `synod get`.
#[derive(Args, Debug)]
pub struct Get {
    /// Key to read
    pub key: String,
    /// Read all keys that begin with KEY
    #[arg(long)]
    pub prefix: bool,
    /// Maximum number of keys; 0 means all
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub limit: u32,
    #[command(flatten)]
    pub place: InKeyspace,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(options: &Get) -> Done {
    match (options.place.etcd, options.prefix) {
        (true, _) => get_from_etcd(options),
        (false, true) => list(options),
        (false, false) => get(options),
    }
}

fn get(options: &Get) -> Done {
    let Get { key, place, cluster, .. } = options;
    let kind = place.api_kind().unwrap_or_default();
    let read = place.in_session(&api::client(cluster)?, async |keyspace| keyspace.read(key, kind).await)?;

    let lines = content(&read.entry);
    match cluster.json {
        true => print_json(&read),
        false => lines.iter().for_each(|line| println!("{line}")),
    }
    match lines.is_empty() {
        true => Err(Failure::No(format!("There is no key `{key}` in the keyspace {}.", place.keyspace))),
        false => Ok(()),
    }
}

fn list(options: &Get) -> Done {
    let Get { key, limit, place, cluster, .. } = options;
    place.in_session(&api::client(cluster)?, async |keyspace| {
        let mut entries = keyspace.entries(key, place.api_kind());
        let mut printed = 0_u64;
        while let Some(entry) = entries.try_next().await? {
            if *limit > 0 && printed == u64::from(*limit) {
                eprintln!("{TRUNCATED}");
                break;
            }
            match cluster.json {
                true => print_json(&entry),
                false => println!("{} = {}", entry.key, content(&entry).join(", ")),
            }
            printed += 1;
        }
        Ok(())
    })
}

fn get_from_etcd(options: &Get) -> Done {
    let (key, range_end) = etcd_range(&options.key, options.prefix);
    let request = RangeRequest {
        key,
        range_end,
        limit: options.limit.into(),
        serializable: options.place.consistency.is_some_and(|level| level != Level::Linearizable),
        ..RangeRequest::default()
    };
    let answer: RangeResponse = grpc::call_from(&options.cluster, "/etcdserverpb.KV/Range", &request)?;
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    if options.cluster.json {
        let pairs: Vec<_> = answer
            .kvs
            .iter()
            .map(|kv| {
                json!({"key": text(&kv.key), "value": text(&kv.value), "create-revision": kv.create_revision,
                "mod-revision": kv.mod_revision, "version": kv.version})
            })
            .collect();
        println!(
            "{}",
            json!({"revision": answer.header.unwrap_or_default().revision, "count": answer.count,
                "more": answer.more, "kvs": pairs})
        );
    } else if options.prefix {
        answer.kvs.iter().for_each(|kv| println!("{} = {}", text(&kv.key), text(&kv.value)));
    } else {
        answer.kvs.iter().for_each(|kv| println!("{}", text(&kv.value)));
    }
    if answer.more {
        eprintln!("{TRUNCATED}");
    }
    match answer.count {
        0 if !options.prefix => {
            Err(Failure::No(format!("There is no key `{}` in the etcd store.", options.key)))
        }
        _ => Ok(()),
    }
}

/// Returns the content of a key as lines. A key without content gives no lines.
fn content(entry: &Entry) -> Vec<String> {
    match &entry.value {
        Some(Some(Scalar::Text(text))) => vec![text.to_string()],
        Some(Some(Scalar::Number(sum))) => vec![sum.to_string()],
        _ => entry.values.iter().chain(&entry.elements).flatten().map(Text::to_string).collect(),
    }
}
