//! `synod delete`: deletes a key, or all keys with a prefix, in the etcd store or in a keyspace.

use crate::common::api::{print_json, segment};
use crate::common::arguments::Cluster;
use crate::common::delete::{DELETE, in_batches};
use crate::common::failure::Done;
use crate::common::grpc;
use crate::common::runtime::block_on;
use crate::keys::{Fencing, InKeyspace, KeyspaceClient, api_name};
use bytes::Bytes;
use clap::Args;
use http::Method;
use serde_json::json;
use std::num::NonZeroU32;
use synod_api::keyspaces::Written;
use synod_etcd::prefix_end;
use synod_etcd::proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse};

pub const EXAMPLE: &str = "\
Examples:
  synod delete greeting
  synod delete --prefix user/
  synod delete --prefix events/ --batch 20000
  synod keyspace create feed --consistency causal
  synod delete post --keyspace feed --session me";

/// Options of `synod delete`.
#[derive(Args, Debug)]
pub struct Delete {
    /// Key to delete
    pub key: String,
    /// Delete all keys that begin with KEY
    #[arg(long, conflicts_with = "keyspace")]
    pub prefix: bool,
    /// Delete this many keys per request, for a prefix that is too large for one. This is not atomic, so keys
    /// that are written concurrently may remain
    #[arg(long, requires = "prefix", conflicts_with_all = ["keyspace", "sequencer"], value_name = "KEYS")]
    pub batch: Option<NonZeroU32>,
    #[command(flatten)]
    pub place: InKeyspace,
    #[command(flatten)]
    pub fencing: Fencing,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(options: &Delete) -> Done {
    match &options.place.keyspace {
        Some(keyspace) => delete_from(options, keyspace),
        None => delete(options),
    }
}

fn delete(options: &Delete) -> Done {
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
        None => {
            grpc::write_from::<_, DeleteRangeResponse>(
                cluster,
                options.fencing.sequencer(),
                DELETE,
                &request,
            )?
            .deleted
        }
    };
    if cluster.json {
        println!("{}", json!({"deleted": deleted}));
    } else {
        println!("Deleted {deleted} {}.", if deleted == 1 { "key" } else { "keys" });
    }
    Ok(())
}

fn delete_from(options: &Delete, keyspace: &str) -> Done {
    let path = format!("/v1/keyspaces/{}/keys/{}", segment(keyspace), segment(&options.key));
    let mut query: Vec<(&str, String)> = Vec::new();
    query.extend(options.place.kind.map(|kind| ("kind", api_name(&kind))));
    query.extend(options.place.context.clone().map(|context| ("context", context)));
    let mut client = KeyspaceClient::of(&options.place, &options.cluster)?.fenced(&options.fencing);
    let answer: Written = block_on(client.ask(Method::DELETE, &path, &query, &()))?;
    match options.cluster.json {
        true => print_json(&answer),
        false => println!("Deleted {keyspace}/{}.", options.key),
    }
    Ok(())
}
