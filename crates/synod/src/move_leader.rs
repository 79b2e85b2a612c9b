//! `synod move-leader`: leadership transfer to another member.

use crate::common::arguments::Cluster;
use crate::common::failure::Done;
use crate::member::{change, find};
use clap::Args;
use serde_json::json;
use synod_etcd::proto::etcdserverpb::{MoveLeaderRequest, MoveLeaderResponse};

pub const EXAMPLE: &str = "\
Examples:
  # Let the current leader choose its successor
  synod move-leader
  synod move-leader --to n2";

/// Options of `synod move-leader`.
#[derive(Args, Debug)]
pub struct MoveLeader {
    /// Name or id of the next leader [default: the current leader chooses]
    #[arg(long, value_name = "NAME")]
    pub to: Option<String>,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(options: &MoveLeader) -> Done {
    let target = options.to.as_deref().map(|name| find(&options.cluster, name)).transpose()?;
    let request = MoveLeaderRequest { target_id: target.map_or(0, |member| member.id), pass_on: true };
    let _: MoveLeaderResponse = change(&options.cluster, "/etcdserverpb.Maintenance/MoveLeader", &request)?;
    let to = options.to.as_deref().unwrap_or("another member");
    if options.cluster.json {
        println!("{}", json!({"to": options.to}));
    } else {
        println!("Transferred leadership to {to}.");
    }
    Ok(())
}
