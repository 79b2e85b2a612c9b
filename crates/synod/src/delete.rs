//! `synod delete`: deletes a key, or all keys with a prefix.

use crate::common::api::{self, print_json};
use crate::common::arguments::Cluster;
use crate::common::delete::{DELETE, in_batches};
use crate::common::failure::{Done, Failure};
use crate::common::grpc;
use crate::common::question::{can_ask, confirm};
use crate::common::runtime::block_on;
use crate::keys::{Fencing, InKeyspace, Kind, api_name, etcd_range};
use crate::out;
use clap::Args;
use futures_util::{StreamExt, TryStreamExt};
use serde_json::json;
use std::num::NonZeroU32;
use synod_api::keyspaces::Write;
use synod_etcd::proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse, RangeRequest, RangeResponse};

pub const EXAMPLE: &str = "\
Examples:
  synod delete greeting
  synod delete --prefix user/
  synod keyspace create feed --consistency causal
  synod delete post --keyspace feed --session me
  # Free the space that many keys of etcd's clients take
  synod delete --etcd --prefix events/ --batch 20000

`synod undo` brings back keys that were deleted by mistake.";

/// Number of keys above which the command asks on a terminal.
const UNASKED_KEYS_MAX: usize = 100;
/// Maximum number of a keyspace's keys that are counted for the question, because that reads their values.
const COUNTED_KEYS_MAX: usize = 1_000;

/// Options of `synod delete`.
#[derive(Args, Debug)]
#[command(mut_arg("etcd", |etcd| etcd.conflicts_with("sequencer")))]
pub struct Delete {
    /// Key to delete
    pub key: String,
    /// Delete all keys that begin with KEY. In a keyspace, this is not atomic
    #[arg(long, conflicts_with_all = ["kind", "context"])]
    pub prefix: bool,
    /// Delete this many of etcd's keys per request, for a prefix that is too large for one. This is not
    /// atomic, so keys that are written concurrently may remain
    #[arg(long, requires_all = ["prefix", "etcd"], value_name = "KEYS")]
    pub batch: Option<NonZeroU32>,
    /// Do not ask on a terminal before deleting more than 100 keys
    #[arg(long, requires = "prefix")]
    pub yes: bool,
    #[command(flatten)]
    pub place: InKeyspace,
    #[command(flatten)]
    pub fencing: Fencing,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(options: &Delete) -> Done {
    let Delete { key, place, fencing, cluster, .. } = options;
    if options.prefix && !options.yes && can_ask() {
        maybe_ask(options)?;
    }
    let deleted = match (place.etcd, options.prefix) {
        (true, _) => delete_from_etcd(options)?.unsigned_abs(),
        (false, true) => {
            let client = fencing.client(cluster)?;
            place.in_session(&client, async |keyspace| keyspace.delete_prefix(key).await)? as u64
        }
        (false, false) => return delete(options),
    };
    match cluster.json {
        true => println!("{}", json!({"deleted": deleted})),
        false => println!("Deleted {deleted} {}.", if deleted == 1 { "key" } else { "keys" }),
    }
    Ok(())
}

/// Asks before many keys are deleted, or if they cannot be counted.
fn maybe_ask(options: &Delete) -> Done {
    let Delete { key, place, .. } = options;
    let amount = match count(options) {
        Ok(..=UNASKED_KEYS_MAX) => return Ok(()),
        Ok(count) if count > COUNTED_KEYS_MAX && !place.etcd => format!("more than {COUNTED_KEYS_MAX}"),
        Ok(count) => count.to_string(),
        // The user may only have the permission to write.
        Err(Failure::No(_)) => "all".to_owned(),
        Err(failure) => return Err(failure),
    };
    let place =
        if place.etcd { "etcd's store".to_owned() } else { format!("the keyspace {}", place.keyspace) };
    confirm(&format!("Delete {amount} keys with the prefix {key:?} from {place}?"))
}

fn count(Delete { key, place, cluster, .. }: &Delete) -> Result<usize, Failure> {
    if place.etcd {
        let (key, range_end) = etcd_range(key, true);
        let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        let response: RangeResponse = grpc::call_from(cluster, "/etcdserverpb.KV/Range", &request)?;
        return Ok(response.count.unsigned_abs() as usize);
    }
    place.in_session(&api::client(cluster)?, async |keyspace| {
        keyspace.scan(key).take(COUNTED_KEYS_MAX + 1).try_fold(0, async |count, _| Ok(count + 1)).await
    })
}

fn delete(options: &Delete) -> Done {
    let Delete { key, place, fencing, cluster, .. } = options;
    if matches!(place.kind, Some(Kind::Counter | Kind::Set)) {
        let why = "A counter or a set cannot be deleted: subtract its value, or remove its elements.";
        return Err(Failure::Usage(why.into()));
    }
    let write =
        Write { kind: place.kind.as_ref().map(api_name), context: place.context.clone(), ..Write::delete() };
    let answer =
        place.in_session(&fencing.client(cluster)?, async |keyspace| keyspace.write(key, &write).await)?;
    match cluster.json {
        true => print_json(&answer),
        false => println!("Deleted {}.", out::inline(&place.qualified(key))),
    }
    Ok(())
}

/// Returns the number of deleted keys.
fn delete_from_etcd(options: &Delete) -> Result<i64, Failure> {
    let cluster = &options.cluster;
    let (key, range_end) = etcd_range(&options.key, options.prefix);
    let request = DeleteRangeRequest { key, range_end, prev_kv: false };
    match options.batch {
        Some(batch) => {
            block_on(in_batches(&cluster.login, cluster.endpoints(), cluster.timeout, request, batch))
        }
        None => Ok(grpc::call_from::<_, DeleteRangeResponse>(cluster, DELETE, &request)?.deleted),
    }
}
