//! Clusters that become further groups.

use super::{Cluster, until};
use crate::client::ask;
use serde_json::{Value, json};
use synod_server::Config;

pub const SECRET: &str = "5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e";

pub fn give_secret(config: &mut Config) {
    let file = config.group_secret_file.insert(config.data_dir.with_extension("secret"));
    std::fs::write(file, format!("{SECRET}\n")).expect("written");
}

/// Starts one member that waits to be added. Also returns its endpoint.
pub fn waiting_group(change: impl Fn(&mut Config)) -> (Cluster, String) {
    let cluster = Cluster::with(1, |config| {
        give_secret(config);
        change(config);
    });
    let endpoint = cluster.endpoint(cluster.leader());
    (cluster, endpoint)
}

pub fn invitation(new: &str) -> Value {
    json!({"members": [format!("http://{new}")], "clock-error-max-us": 1_000, "secret": SECRET})
}

/// Adds a group, and waits until its member serves clients.
pub fn add_group(first: &str, login: &[(&str, &str)], new: &str) {
    let form = invitation(new).to_string();
    until("it is added", || (ask(first, "POST", "/v1/groups", login, &form).status == 200).then_some(()));
    until("it serves", || (ask(new, "GET", "/history", login, "").status == 200).then_some(()));
}
