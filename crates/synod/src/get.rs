//! `synod get`: reads a key, or all keys with a prefix, from the etcd store or a keyspace.

use crate::common::api::{print_json, segment};
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::grpc;
use crate::common::runtime::block_on;
use crate::keys::{InKeyspace, KeyspaceClient, api_name};
use bytes::Bytes;
use clap::Args;
use http::Method;
use serde_json::json;
use synod_api::Text;
use synod_api::keyspaces::{Entry, KeyPage, KeyRead, Scalar};
use synod_etcd::prefix_end;
use synod_etcd::proto::etcdserverpb::{RangeRequest, RangeResponse};

pub const EXAMPLE: &str = "\
Examples:
  # From the etcd store
  synod put greeting hello
  synod get greeting
  synod get --prefix user/ --json
  # From a keyspace. Reads of the session `me` never go back in time
  synod keyspace create feed --consistency causal
  synod put post hello --keyspace feed --session me
  synod get post --keyspace feed --session me
  # A weaker level than the keyspace's own
  synod get post --keyspace feed --session me --consistency eventual
  # All keys
  synod get --prefix '' --keyspace feed";

/// Maximum number of keys in one answer to a list request.
const PAGE: i64 = 1_000;

const TRUNCATED: &str = "There are more keys: raise --limit, or omit it to read all of them.";

/// Options of `synod get`.
#[derive(Args, Debug)]
pub struct Get {
    /// Key to read
    pub key: String,
    /// Read all keys that begin with KEY
    #[arg(long)]
    pub prefix: bool,
    /// Revision to read at; 0 means the latest
    #[arg(long, default_value_t = 0, conflicts_with = "keyspace")]
    pub revision: i64,
    /// Maximum number of keys; 0 means all
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub limit: i64,
    /// Read from one member without a quorum, so the result may be stale. etcd calls this a serializable read
    #[arg(long, conflicts_with = "keyspace")]
    pub allow_stale: bool,
    #[command(flatten)]
    pub place: InKeyspace,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(options: &Get) -> Done {
    match &options.place.keyspace {
        Some(keyspace) => get_from(options, keyspace),
        None => get(options),
    }
}

fn get(options: &Get) -> Done {
    let key = Bytes::from(options.key.clone());
    let request = RangeRequest {
        range_end: if options.prefix { prefix_end(&key) } else { Bytes::new() },
        // etcd has no empty key, so the range of all keys begins at the smallest key.
        key: if options.prefix && key.is_empty() { Bytes::from_static(b"\0") } else { key },
        revision: options.revision,
        limit: options.limit,
        serializable: options.allow_stale,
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
        0 if !options.prefix => Err(Failure::No(format!("There is no key `{}`.", options.key))),
        _ => Ok(()),
    }
}

fn get_from(options: &Get, keyspace: &str) -> Done {
    let mut client = KeyspaceClient::of(&options.place, &options.cluster)?;
    let kind = options.place.kind.map(|kind| ("kind", api_name(&kind)));
    if options.prefix {
        return block_on(list(options, keyspace, &mut client, kind));
    }
    let path = format!("/v1/keyspaces/{}/keys/{}", segment(keyspace), segment(&options.key));
    let answer: KeyRead = block_on(client.ask(Method::GET, &path, kind.as_slice(), &()))?;
    if options.cluster.json {
        print_json(&answer);
    } else {
        content(&answer.entry).iter().for_each(|line| println!("{line}"));
    }
    match content(&answer.entry).is_empty() {
        true => Err(Failure::No(format!("There is no key `{}` in {keyspace}.", options.key))),
        false => Ok(()),
    }
}

/// Prints all keys with a prefix, page by page.
async fn list(
    options: &Get,
    keyspace: &str,
    client: &mut KeyspaceClient,
    kind: Option<(&'static str, String)>,
) -> Done {
    let path = format!("/v1/keyspaces/{}/keys", segment(keyspace));
    let mut left = if options.limit > 0 { options.limit } else { i64::MAX };
    let mut next: Option<String> = None;
    while left > 0 {
        let mut query = vec![("prefix", options.key.clone()), ("limit", left.min(PAGE).to_string())];
        query.extend(kind.clone());
        query.extend(next.take().map(|next| ("after", next)));
        let answer: KeyPage = client.ask(Method::GET, &path, &query, &()).await?;
        let keys = &answer.keys;
        for entry in keys {
            match options.cluster.json {
                true => print_json(entry),
                false => println!("{} = {}", entry.key, content(entry).join(", ")),
            }
        }
        left -= keys.len() as i64;
        match answer.next {
            Some(more) if !keys.is_empty() => next = Some(more),
            _ => return Ok(()),
        }
    }
    eprintln!("{TRUNCATED}");
    Ok(())
}

/// Returns the content of a key as lines. A key without content gives no lines.
fn content(entry: &Entry) -> Vec<String> {
    match &entry.value {
        Some(Some(Scalar::Text(text))) => vec![text.to_string()],
        Some(Some(Scalar::Number(sum))) => vec![sum.to_string()],
        _ => entry.values.iter().chain(&entry.elements).flatten().map(Text::to_string).collect(),
    }
}
