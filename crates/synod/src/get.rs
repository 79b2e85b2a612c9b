//! `synod get`: reads a key, or all keys with a prefix.

use crate::common::api::{self, print_json};
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::grpc;
use crate::keys::{InKeyspace, Level, etcd_range};
use crate::out;
use clap::Args;
use futures_util::TryStreamExt;
use serde_json::json;
use std::time::Duration;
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
  synod get --prefix '' --etcd

A pipe or a file gets the exact bytes of a value. Only a single line of text
gets a line break if it has none. A terminal shows control characters as
escapes, and a key's time to live, which is `ttl-ms` in JSON.";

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

    let values = content(&read.entry);
    match read.entry.text() {
        _ if cluster.json => print_json(&read),
        Some(value) => print_value(&value.0),
        None => values.iter().for_each(|value| out::row(&[&value.0])),
    }
    if let Some(ttl) = shown_ttl(&read.entry).filter(|_| !cluster.json) {
        eprintln!("The key expires {ttl} after its last write.");
    }
    match values.is_empty() {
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
                false => print_entry(&entry),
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
    if options.cluster.json {
        let pairs: Vec<_> = answer
            .kvs
            .iter()
            .map(|kv| {
                json!({"key": Text(kv.key.clone()), "value": Text(kv.value.clone()),
                "create-revision": kv.create_revision, "mod-revision": kv.mod_revision,
                "version": kv.version})
            })
            .collect();
        println!(
            "{}",
            json!({"revision": answer.header.unwrap_or_default().revision, "count": answer.count,
                "more": answer.more, "kvs": pairs})
        );
    } else if options.prefix {
        answer.kvs.iter().for_each(|kv| out::row(&[&kv.key, b" = ", &kv.value]));
    } else {
        answer.kvs.iter().for_each(|kv| print_value(&kv.value));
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

/// Prints the value of a single key. A word becomes a line, as scripts expect, but a file stays as it is.
fn print_value(value: &[u8]) {
    let is_word =
        str::from_utf8(value).is_ok_and(|text| !text.is_empty() && !text.contains(char::is_control));
    out::write(value);
    if is_word || out::is_terminal() && !value.ends_with(b"\n") {
        println!();
    }
}

/// Prints a key of a list in one line.
fn print_entry(entry: &Entry) {
    let values = Vec::from_iter(content(entry).into_iter().map(|value| value.0)).join(&b", "[..]);
    let ttl = shown_ttl(entry).map(|ttl| format!("  (TTL {ttl})")).unwrap_or_default();
    out::row(&[&entry.key.0, b" = ", &values, ttl.as_bytes()]);
}

/// Returns a key's time to live, but only for a terminal: a program would take it for a part of the value.
fn shown_ttl(entry: &Entry) -> Option<humantime::FormattedDuration> {
    entry.ttl_ms.filter(|_| out::is_terminal()).map(Duration::from_millis).map(humantime::format_duration)
}

/// Returns the values of a key. A key without content has none.
fn content(entry: &Entry) -> Vec<Text> {
    match &entry.value {
        Some(Some(Scalar::Text(text))) => vec![text.clone()],
        Some(Some(Scalar::Number(sum))) => vec![sum.to_string().into()],
        _ => entry.values.iter().chain(&entry.elements).flatten().cloned().collect(),
    }
}
