//! `synod del`: deletes a key, or all keys with a prefix, in the etcd store or in a keyspace.

use crate::arguments::{Cluster, Login};
use crate::client::api::segment;
use crate::client::grpc;
use crate::failure::{Done, Failure};
use crate::keys::{Asking, InKeyspace, api_name};
use crate::progress::Progress;
use crate::runtime::block_on;
use bytes::Bytes;
use clap::Args;
use http::Method;
use serde_json::json;
use std::num::NonZeroU32;
use std::time::Duration;
use synod_etcd::prefix_end;
use synod_etcd::proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse, RangeRequest, RangeResponse};

const DELETE: &str = "/etcdserverpb.KV/DeleteRange";

pub const EXAMPLE: &str = "\
Examples:
  synod del greeting
  synod del --prefix user/
  synod del --prefix events/ --batch 20000
  synod keyspace create feed --model causal
  synod del post --keyspace feed --session me";

/// Options of `synod del`.
#[derive(Args, Debug)]
pub struct Del {
    /// Key to delete
    pub key: String,
    /// Delete all keys that begin with KEY
    #[arg(long, conflicts_with = "keyspace")]
    pub prefix: bool,
    /// Delete this many keys at a time, for prefixes that are too large for one request. This is not atomic:
    /// keys that are written meanwhile may remain
    #[arg(long, requires = "prefix", conflicts_with = "keyspace", value_name = "KEYS")]
    pub batch: Option<NonZeroU32>,
    #[command(flatten)]
    pub place: InKeyspace,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(options: &Del) -> Done {
    match &options.place.keyspace {
        Some(keyspace) => del_from(options, keyspace),
        None => del(options),
    }
}

fn del(options: &Del) -> Done {
    let key = Bytes::from(options.key.clone());
    let request = DeleteRangeRequest {
        range_end: if options.prefix { prefix_end(&key) } else { Bytes::new() },
        key: if options.prefix && key.is_empty() { Bytes::from_static(b"\0") } else { key },
        ..DeleteRangeRequest::default()
    };
    let cluster = &options.cluster;
    let deleted = match options.batch {
        Some(batch) => {
            block_on(in_batches(&cluster.login, cluster.endpoints(), cluster.timeout, request, batch))?
        }
        None => grpc::call_from::<_, DeleteRangeResponse>(cluster, DELETE, &request)?.deleted,
    };
    if cluster.json {
        println!("{}", json!({"deleted": deleted}));
    } else {
        println!("deleted {deleted}");
    }
    Ok(())
}

/// Deletes a range in ascending batches of keys. Returns the number of deleted keys.
pub async fn in_batches(
    login: &Login,
    endpoints: &[String],
    timeout: Duration,
    DeleteRangeRequest { key, range_end, .. }: DeleteRangeRequest,
    batch: NonZeroU32,
) -> Result<i64, Failure> {
    // One more key is read: the first one of the next batch.
    let limit = i64::from(batch.get()) + 1;
    let mut rest = RangeRequest { key, range_end, limit, keys_only: true, ..RangeRequest::default() };
    let (progress, mut deleted) = (Progress::spinner(), 0);
    loop {
        let failed = |error| Failure::from(error).with(&format!("at least {deleted} keys were deleted"));
        let read = grpc::call_by(login, endpoints, timeout, "/etcdserverpb.KV/Range", &rest).await;
        let RangeResponse { kvs, count, .. } = read.map_err(failed)?;
        progress.set_message(format!("deleted {deleted} of {} keys", deleted + count));
        let next = kvs.get(batch.get() as usize);
        let range_end = next.map_or(&rest.range_end, |next| &next.key).clone();
        let key = std::mem::replace(&mut rest.key, range_end.clone());
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        let answer: DeleteRangeResponse =
            grpc::call_by(login, endpoints, timeout, DELETE, &request).await.map_err(failed)?;
        deleted += answer.deleted;
        if next.is_none() {
            return Ok(deleted);
        }
    }
}

fn del_from(options: &Del, keyspace: &str) -> Done {
    let path = format!("/v1/keyspaces/{}/keys/{}", segment(keyspace), segment(&options.key));
    let mut query: Vec<(&str, String)> = Vec::new();
    query.extend(options.place.kind.map(|kind| ("kind", api_name(&kind))));
    query.extend(options.place.context.clone().map(|context| ("context", context)));
    let mut asking = Asking::of(&options.place, &options.cluster)?;
    let answer = block_on(asking.ask(Method::DELETE, &path, &query, None))?;
    match options.cluster.json {
        true => println!("{answer}"),
        false => println!("{keyspace}/{} is deleted", options.key),
    }
    Ok(())
}
