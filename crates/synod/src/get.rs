//! `synod get`: reads a key, or all keys with a prefix, from the etcd store or a keyspace.

use crate::keys::{Asking, InKeyspace, api_name};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;
use http::Method;
use serde_json::{Value, json};
use synod_cli::api::segment;
use synod_cli::arguments::Cluster;
use synod_cli::failure::{Done, Failure};
use synod_cli::grpc;
use synod_cli::runtime::block_on;
use synod_etcd::prefix_end;
use synod_etcd::proto::etcdserverpb::{RangeRequest, RangeResponse};

pub const EXAMPLE: &str = "\
Examples:
  # From the etcd store
  synod put greeting hello
  synod get greeting
  synod get --prefix user/ --json
  # From a keyspace. Reads of the session `me` never go back in time
  synod keyspace create feed --model causal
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
    #[arg(long, default_value_t = 0)]
    pub limit: i64,
    /// Read the member's own state, which may be stale, without asking the other members
    #[arg(long, conflicts_with = "keyspace")]
    pub serializable: bool,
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
        serializable: options.serializable,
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
    let mut asking = Asking::of(&options.place, &options.cluster)?;
    let kind = options.place.kind.map(|kind| ("kind", api_name(&kind)));
    if options.prefix {
        return block_on(list(options, keyspace, &mut asking, kind));
    }
    let path = format!("/v1/keyspaces/{}/keys/{}", segment(keyspace), segment(&options.key));
    let answer = block_on(asking.ask(Method::GET, &path, kind.as_slice(), None))?;
    if options.cluster.json {
        println!("{answer}");
    } else {
        held(&answer).iter().for_each(|line| println!("{line}"));
    }
    match held(&answer).is_empty() {
        true => Err(Failure::No(format!("There is no key `{}` in {keyspace}.", options.key))),
        false => Ok(()),
    }
}

/// Prints all keys with a prefix, page by page.
async fn list(
    options: &Get,
    keyspace: &str,
    asking: &mut Asking,
    kind: Option<(&'static str, String)>,
) -> Done {
    let path = format!("/v1/keyspaces/{}/keys", segment(keyspace));
    let mut left = if options.limit > 0 { options.limit } else { i64::MAX };
    let mut next: Option<String> = None;
    while left > 0 {
        let mut query = vec![("prefix", options.key.clone()), ("limit", left.min(PAGE).to_string())];
        query.extend(kind.clone());
        query.extend(next.take().map(|next| ("after", next)));
        let answer = asking.ask(Method::GET, &path, &query, None).await?;
        let keys = answer["keys"].as_array().map(Vec::as_slice).unwrap_or_default();
        for entry in keys {
            match options.cluster.json {
                true => println!("{entry}"),
                false => println!("{} = {}", shown(&entry["key"]), held(entry).join(", ")),
            }
        }
        left -= keys.len() as i64;
        match answer["next"].as_str() {
            Some(more) if !keys.is_empty() => next = Some(more.to_owned()),
            _ => return Ok(()),
        }
    }
    eprintln!("{TRUNCATED}");
    Ok(())
}

/// Returns the content of a key as lines. A key without content gives no lines.
fn held(entry: &Value) -> Vec<String> {
    let many = entry["values"].as_array().or_else(|| entry["elements"].as_array());
    match (many, &entry["value"]) {
        (Some(many), _) => many.iter().map(shown).collect(),
        (None, Value::Null) => Vec::new(),
        (None, value) => vec![shown(value)],
    }
}

/// Formats a value as text. Bytes that are not valid UTF-8 are replaced.
fn shown(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Object(object) => {
            let bytes =
                object.get("base64").and_then(Value::as_str).and_then(|text| STANDARD.decode(text).ok());
            String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
        }
        other => other.to_string(),
    }
}
