//! `synod watch`: prints the changes of a key, or of all keys with a prefix.

use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::grpc::{Targets, Watching, authenticate};
use crate::common::runtime::block_on;
use bytes::Bytes;
use clap::Args;
use serde_json::json;
use std::time::Duration;
use synod_etcd::prefix_end;
use synod_etcd::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use synod_etcd::proto::mvccpb::Event;
use synod_etcd::proto::mvccpb::event::EventType;
use tokio::time::{sleep, timeout};

pub const EXAMPLE: &str = "\
Examples:
  synod watch greeting
  # All changes since revision 2, of all keys that begin with user/
  synod watch user/ --prefix --revision 2";

/// Pause before the endpoints are tried again.
const PAUSE: Duration = Duration::from_millis(200);

/// Options of `synod watch`.
#[derive(Args, Debug)]
pub struct Watch {
    /// Key to watch
    pub key: String,
    /// Watch all keys that begin with KEY
    #[arg(long)]
    pub prefix: bool,
    /// First revision to print [default: the next one]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    pub revision: Option<i64>,
    /// Stop after this number of changes
    #[arg(long, value_name = "NUMBER")]
    pub limit: Option<u64>,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(options: &Watch) -> Done {
    block_on(watch(options))
}

/// Follows the changes. After a lost connection, continues at another member after the last printed revision.
async fn watch(options: &Watch) -> Done {
    let key = Bytes::from(options.key.clone());
    let mut request = WatchCreateRequest {
        range_end: if options.prefix { prefix_end(&key) } else { Bytes::new() },
        key,
        start_revision: options.revision.unwrap_or(0),
        ..WatchCreateRequest::default()
    };
    let endpoints = options.cluster.endpoints();
    let login = || authenticate(&options.cluster.login, endpoints, options.cluster.timeout);
    let mut token = login().await?;
    let mut left = options.limit.unwrap_or(u64::MAX);
    let mut failed = 0;
    let mut targets = Targets::new(endpoints);
    while left > 0 {
        let endpoint = &targets.next_in_turn();
        let opened =
            timeout(options.cluster.timeout, Watching::open(endpoint, token.clone(), &request)).await;
        let mut why = "it does not answer".to_owned();
        match opened {
            Ok(Ok(mut watching)) => {
                while left > 0 {
                    let response: WatchResponse = match watching.answers.next().await {
                        Ok(Ok(Some(response))) => response,
                        Ok(Ok(None)) => break,
                        Ok(Err((code, message))) => {
                            if targets.follow(endpoint, &message) {
                                failed = 0;
                            }
                            why = format!("{message} (gRPC code {code})");
                            break;
                        }
                        Err(error) => {
                            why = error.to_string();
                            break;
                        }
                    };
                    failed = 0;
                    left = left.saturating_sub(print(options, &response, left)?);
                    if response.created && request.start_revision == 0 {
                        request.start_revision = response.header.unwrap_or_default().revision + 1;
                    }
                    if let Some(kv) = response.events.last().and_then(|event| event.kv.as_ref()) {
                        request.start_revision = kv.mod_revision + 1;
                    }
                }
            }
            Ok(Err(error)) => why = error.to_string(),
            Err(_) => {}
        }
        failed += 1;
        if left > 0 && failed > targets.endpoints().len() {
            let text = format!("No member can be watched. {endpoint}: {why}. Is the cluster running?");
            return Err(Failure::Unreachable(text));
        }
        if left > 0 {
            sleep(PAUSE).await;
            // The token may have expired.
            if let Ok(newer) = login().await {
                token = newer;
            }
        }
    }
    Ok(())
}

/// Prints up to `max` changes. Returns their number.
fn print(options: &Watch, response: &WatchResponse, max: u64) -> Result<u64, Failure> {
    if response.compact_revision != 0 {
        let oldest = response.compact_revision;
        return Err(Failure::No(format!(
            "The history before revision {oldest} was compacted: use --revision {oldest} or a later revision."
        )));
    }
    if response.canceled {
        return Err(Failure::No(format!("The member has ended the watch: {}.", response.cancel_reason)));
    }
    let events = response.events.iter().take(usize::try_from(max).unwrap_or(usize::MAX));
    events.clone().for_each(|event| print_event(options.cluster.json, event));
    Ok(events.count() as u64)
}

fn print_event(as_json: bool, event: &Event) {
    let kv = event.kv.clone().unwrap_or_default();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let revision = kv.mod_revision;
    let key = text(&kv.key);
    let value = text(&kv.value);
    match (event.r#type(), as_json) {
        (EventType::Put, false) => println!("{revision} put {key} {value}"),
        (EventType::Delete, false) => println!("{revision} delete {key}"),
        (EventType::Put, true) => {
            println!("{}", json!({"revision": revision, "type": "put", "key": key, "value": value}));
        }
        (EventType::Delete, true) => {
            println!("{}", json!({"revision": revision, "type": "delete", "key": key}));
        }
    }
}
