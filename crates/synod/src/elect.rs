//! `synod elect`: runs a command once this process is elected.

use crate::holding::{Holding, Place, Waited, hold};
use clap::Args;
use synod_client::failure::Done;
use synod_client::grpc::Connection;
use synod_client::runtime::block_on;
use synod_etcd::proto::v3electionpb::{CampaignRequest, CampaignResponse};

pub const EXAMPLE: &str = "\
Example:
  synod elect scheduler --value host1 -- echo 'host1 schedules'

Every candidate has a key NAME/LEASE. The oldest one is the leader's, and its
value names the leader. The command is killed if the leadership is lost. Its
fencing token is in SYNOD_FENCING_TOKEN: see the help of `synod lock`.";

/// Options of `synod elect`.
#[derive(Args, Debug)]
pub struct Elect {
    /// Name of the election
    pub name: String,
    /// Text that others see as the leader, such as an address
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    pub value: String,
    #[command(flatten)]
    pub holding: Holding,
}

pub fn run(options: &Elect) -> Done {
    block_on(hold(&options.holding, async |connection: &mut Connection, lease: i64| -> Waited {
        let (name, value) = (options.name.clone().into(), options.value.clone().into());
        let request = CampaignRequest { name, lease, value };
        let answer: Result<CampaignResponse, _> =
            connection.call("/v3electionpb.Election/Campaign", &request).await?;
        Ok(answer.map(|answer| {
            let leader = answer.leader.unwrap_or_default();
            Place { key: leader.key, token: leader.rev }
        }))
    }))
}
