//! `synod space`: the steps of freeing space that a cluster does not take by itself.

use crate::common::api;
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::grpc::{self, CallError};
use crate::common::progress::Progress;
use crate::common::runtime::block_on;
use crate::member::change;
use crate::txn;
use clap::{Args, Subcommand};
use http::Method;
use serde_json::json;
use std::time::Duration;
use synod_api::orders::{self, OrdersPruned};
use synod_etcd::Refusal;
use synod_etcd::proto::etcdserverpb::alarm_request::AlarmAction;
use synod_etcd::proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, CompactionRequest, CompactionResponse, DefragmentResponse,
    RangeRequest, RangeResponse,
};

pub const EXAMPLE: &str = "\
Examples:
  # Deleted keys of the etcd store take space until their history is discarded
  synod space compact --keep 1000
  synod space defrag --timeout 10m
  synod space disarm
  # Only if no client can retry an order after a week
  synod space prune-orders --older-than 7d --yes

Members reclaim the space of deleted data by themselves, and their alarms end
when there is space again. See docs/how-to/disk-space.md.";

const PRUNING_WARNING: &str = "\
Warning: a retry of a pruned order runs its work again, so a payment could be made twice.
Prune only orders that no client, queue or person can retry any more.";

const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";

/// Subcommands of `synod space`.
#[derive(Subcommand, Debug)]
pub enum SpaceCommand {
    /// Compact the history of the etcd store. Watchers that lag behind must read their keys again
    Compact(Compact),
    /// Reclaim the space of deleted data now, one endpoint at a time
    Defrag(Cluster),
    /// Disarm the NOSPACE alarms that do not clear by themselves: the quota alarm of `synod etcd`, and those
    /// raised by clients
    Disarm(Cluster),
    /// Remove finished orders before the end of their retention. A retry of such an order runs its work again
    PruneOrders(PruneOrders),
}

/// Options of `synod space compact`.
#[derive(Args, Debug)]
pub struct Compact {
    /// Number of past revisions to keep
    #[arg(long, value_name = "REVISIONS", default_value_t = 0)]
    pub keep: u32,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Options of `synod space prune-orders`.
#[derive(Args, Debug)]
pub struct PruneOrders {
    /// Remove the orders that have ended at least this long ago, such as 7d
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub older_than: Duration,
    /// Remove only the orders of this user
    #[arg(long, value_name = "USER")]
    pub started_by: Option<String>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(command: &SpaceCommand) -> Done {
    match command {
        SpaceCommand::Compact(options) => compact(options),
        SpaceCommand::Defrag(cluster) => defragment(cluster),
        SpaceCommand::Disarm(cluster) => disarm(cluster),
        SpaceCommand::PruneOrders(options) => prune_orders(options),
    }
}

fn compact(Compact { keep, cluster }: &Compact) -> Done {
    let any_key = RangeRequest { key: "\0".into(), count_only: true, ..RangeRequest::default() };
    let current: RangeResponse = change(cluster, "/etcdserverpb.KV/Range", &any_key)?;
    let revision = (current.header.unwrap_or_default().revision - i64::from(*keep)).max(1);

    let request = CompactionRequest { revision, physical: false };
    match grpc::call_from::<_, CompactionResponse>(cluster, "/etcdserverpb.KV/Compact", &request) {
        Err(CallError::Refused { message, .. }) if message == Refusal::COMPACTED.message => {}
        result => _ = result?,
    }
    match cluster.json {
        true => println!("{}", json!({"revision": revision})),
        false => println!("Compacted the history before revision {revision}."),
    }
    Ok(())
}

fn defragment(cluster: &Cluster) -> Done {
    for endpoint in cluster.endpoints() {
        let only = std::slice::from_ref(endpoint);
        let method = "/etcdserverpb.Maintenance/Defragment";
        let _: DefragmentResponse =
            block_on(grpc::call_by(&cluster.login, only, cluster.timeout, method, &()))?;
        match cluster.json {
            true => println!("{}", json!({"defragmented": endpoint})),
            false => println!("Defragmented {endpoint}."),
        }
    }
    Ok(())
}

fn disarm(cluster: &Cluster) -> Done {
    let list = AlarmRequest { alarm: AlarmType::Nospace.into(), ..AlarmRequest::default() };
    let raised: AlarmResponse = change(cluster, ALARM, &list)?;
    let mut disarmed = 0;
    for alarm in &raised.alarms {
        let request =
            AlarmRequest { action: AlarmAction::Deactivate.into(), member_id: alarm.member_id, ..list };
        disarmed += change::<_, AlarmResponse>(cluster, ALARM, &request)?.alarms.len();
    }

    let left = raised.alarms.len().saturating_sub(disarmed);
    let alarms = if disarmed == 1 { "alarm" } else { "alarms" };
    match left {
        _ if cluster.json => println!("{}", json!({"disarmed": disarmed, "left": left})),
        0 => println!("Disarmed {disarmed} {alarms}."),
        _ => println!("Disarmed {disarmed} {alarms}. {left} more will clear once there is enough space."),
    }
    Ok(())
}

fn prune_orders(PruneOrders { older_than, started_by, yes, cluster }: &PruneOrders) -> Done {
    eprintln!("{PRUNING_WARNING}");
    if !yes {
        txn::confirm_with("prune", "`prune`")?;
    }

    let request = orders::PruneOrders {
        older_than_ms: u64::try_from(older_than.as_millis()).unwrap_or(u64::MAX),
        user: started_by.clone(),
        after: None,
        i_know_that_retries_run_again: true,
    };
    let pruned = block_on(prune_in_parts(cluster, request))?;
    match cluster.json {
        true => println!("{}", json!({"pruned": pruned})),
        false => println!("Pruned {pruned} {}.", if pruned == 1 { "order" } else { "orders" }),
    }
    Ok(())
}

/// Returns the number of pruned orders.
async fn prune_in_parts(cluster: &Cluster, mut request: orders::PruneOrders) -> Result<u64, Failure> {
    let client = api::client(cluster)?;
    let progress = Progress::spinner();
    let mut pruned = 0;
    loop {
        let part = client.call(&api::request(Method::POST, "/v1/prune-orders", &request)).await;
        let failed = |error| Failure::from(error).with(&format!("at least {pruned} orders were pruned"));
        let part: OrdersPruned = part.map_err(failed)?;
        pruned += part.pruned;
        progress.set_message(format!("pruned {pruned} orders"));
        request.after = part.next;
        if request.after.is_none() {
            return Ok(pruned);
        }
    }
}
