//! `synod lock`: runs a command while holding a lock.

use crate::holding::{Holding, Place, Waited, hold};
use clap::Args;
use synod_client::failure::{Done, Failure};
use synod_client::grpc::{self, Connection};
use synod_client::runtime::block_on;
use synod_etcd::proto::etcdserverpb::{RangeRequest, RangeResponse};
use synod_etcd::proto::v3lockpb::{LockRequest, LockResponse};

pub const EXAMPLE: &str = "\
Examples:
  # Of all machines that run this, one makes the backup at a time
  synod lock backup -- echo 'this is the backup'
  # Pass the fencing token to the storage, which refuses tokens below the
  # highest one that it has seen
  synod lock backup -- sh -c 'echo \"backup with token $SYNOD_FENCING_TOKEN\"'

The lock belongs to a lease, which is renewed while the command runs. If the
lease is lost, the command is killed, but not the programs that it has started.
A paused machine notices the loss too late. Only a fencing token keeps its last
writes out: later holders have higher ones.";

/// Options of `synod lock`.
#[derive(Args, Debug)]
pub struct Lock {
    /// Name of the lock
    pub name: String,
    #[command(flatten)]
    pub holding: Holding,
}

pub fn run(options: &Lock) -> Done {
    let endpoints = &options.holding.at.endpoints;
    block_on(hold(&options.holding, async |connection: &mut Connection, lease: i64| -> Waited {
        let request = LockRequest { name: options.name.clone().into(), lease };
        let answer: Result<LockResponse, _> = connection.call("/v3lockpb.Lock/Lock", &request).await?;
        let key = match answer {
            Ok(answer) => answer.key,
            Err(status) => return Ok(Err(status)),
        };
        let range = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let found: RangeResponse = grpc::call_by(
            &options.holding.login,
            endpoints,
            options.holding.ttl,
            "/etcdserverpb.KV/Range",
            &range,
        )
        .await
        .map_err(|error| Failure::from(error).text().to_owned())?;
        let token = found.kvs.first().ok_or("the lease ended as soon as it had the lock")?.create_revision;
        Ok(Ok(Place { key, token }))
    }))
}
