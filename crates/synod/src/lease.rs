//! `synod lease`: grants, lists, shows and revokes leases.

use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::grpc;
use clap::{Args, Subcommand};
use serde_json::json;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use synod_server::parse_duration;

pub const EXAMPLE: &str = "\
Examples:
  # A key that is deleted after a minute
  synod lease grant 1m --id 5e55
  synod put session me --lease 5e55
  synod lease show 5e55
  # Delete it now
  synod lease revoke 5e55

`synod lock run` and `synod elect` create and renew their own leases.";

/// Subcommands of `synod lease`.
#[derive(Subcommand, Debug)]
pub enum LeaseCommand {
    /// Grant a lease
    Grant(LeaseGrant),
    /// List the leases
    List(Cluster),
    /// Show a lease's remaining TTL and its keys
    Show(Lease),
    /// Revoke a lease and delete its keys
    Revoke(Lease),
}

/// Options of `synod lease grant`.
#[derive(Args, Debug)]
pub struct LeaseGrant {
    /// Time to live (TTL), rounded down to whole seconds
    #[arg(value_name = "TIME", value_parser = parse_duration)]
    pub ttl: Duration,
    /// Id of the lease, in hexadecimal [default: a random one]
    #[arg(long, value_parser = parse_id)]
    pub id: Option<i64>,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Options of `synod lease show` and `synod lease revoke`.
#[derive(Args, Debug)]
pub struct Lease {
    /// Id of the lease, in hexadecimal
    #[arg(value_parser = parse_id)]
    pub id: i64,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Parses the id of a lease, in hexadecimal as in etcdctl.
pub fn parse_id(text: &str) -> Result<i64, String> {
    match i64::from_str_radix(text, 16) {
        Ok(id) if id != 0 => Ok(id),
        _ => Err("expected a hexadecimal number, such as 5e55".to_owned()),
    }
}

pub fn run(command: &LeaseCommand) -> Done {
    match command {
        LeaseCommand::Grant(options) => grant(options),
        LeaseCommand::List(cluster) => list(cluster),
        LeaseCommand::Show(lease) => show(lease),
        LeaseCommand::Revoke(lease) => revoke(lease),
    }
}

fn grant(options: &LeaseGrant) -> Done {
    let ttl = i64::try_from(options.ttl.as_secs()).unwrap_or(i64::MAX);
    let request = LeaseGrantRequest { id: options.id.unwrap_or(0), ttl };
    let granted: LeaseGrantResponse =
        grpc::call_from(&options.cluster, "/etcdserverpb.Lease/LeaseGrant", &request)?;
    let id = format!("{:x}", granted.id);
    let ttl = granted.ttl;
    match options.cluster.json {
        true => println!("{}", json!({"lease": id, "ttl": ttl})),
        false => println!("Granted lease {id} with a TTL of {ttl} s."),
    }
    Ok(())
}

fn list(cluster: &Cluster) -> Done {
    let answer: LeaseLeasesResponse =
        grpc::call_from(cluster, "/etcdserverpb.Lease/LeaseLeases", &LeaseLeasesRequest {})?;
    let ids: Vec<String> = answer.leases.iter().map(|lease| format!("{:x}", lease.id)).collect();
    match cluster.json {
        true => println!("{}", json!({"leases": ids})),
        false => ids.iter().for_each(|id| println!("{id}")),
    }
    Ok(())
}

fn show(lease: &Lease) -> Done {
    let request = LeaseTimeToLiveRequest { id: lease.id, keys: true };
    let found: LeaseTimeToLiveResponse =
        grpc::call_from(&lease.cluster, "/etcdserverpb.Lease/LeaseTimeToLive", &request)?;
    if found.ttl < 0 {
        return Err(Failure::No(format!("There is no lease {:x}.", lease.id)));
    }
    let keys: Vec<_> = found.keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
    let id = format!("{:x}", lease.id);
    let left = found.ttl;
    let granted = found.granted_ttl;
    if lease.cluster.json {
        println!("{}", json!({"lease": id, "ttl": granted, "left": left, "keys": keys}));
    } else {
        println!("Lease {id} expires in {left} of {granted} s");
        keys.iter().for_each(|key| println!("{key}"));
    }
    Ok(())
}

fn revoke(lease: &Lease) -> Done {
    let request = LeaseRevokeRequest { id: lease.id };
    let _: LeaseRevokeResponse =
        grpc::call_from(&lease.cluster, "/etcdserverpb.Lease/LeaseRevoke", &request)?;
    let id = format!("{:x}", lease.id);
    match lease.cluster.json {
        true => println!("{}", json!({"lease": id})),
        false => println!("Revoked lease {id}."),
    }
    Ok(())
}
