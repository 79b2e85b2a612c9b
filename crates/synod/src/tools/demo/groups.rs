//! The further groups of `synod demo --groups`. The laboratory page shows only the first group.

use super::Demo;
use crate::common::api::{self, local_client};
use crate::tools::supervisor::{Supervisor, group_secret};
use futures_util::future::try_join_all;
use http::Method;
use serde::de::IgnoredAny;
use std::path::Path;
use std::time::Duration;
use synod_api::groups::{AddGroup, GroupAdded};

/// Maximum number of groups of a demo.
pub(super) const GROUPS_MAX: u64 = 4;

/// Declared clock error in microseconds. All members read the same clock.
const CLOCK_ERROR_US: u64 = 1_000;

/// Time limit of adding a group.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts and adds the groups. Those of an earlier run start in any case, because they may have ranges.
pub(super) async fn start(
    options: &Demo,
    directory: &Path,
    first: &Supervisor,
) -> Result<Vec<Supervisor>, String> {
    let names = (2..=GROUPS_MAX).map(|number| (number, format!("group{number}")));
    let wanted = names.filter(|(number, name)| *number <= options.groups || directory.join(name).exists());
    let wanted = Vec::from_iter(wanted);
    let file = &directory.join("group.secret");
    if wanted.is_empty() {
        return Ok(Vec::new());
    }
    let secret =
        group_secret::read_or_create(file).map_err(|e| format!("Cannot use {}: {e}.", file.display()))?;
    let groups = try_join_all(wanted.iter().map(|(_, name)| async move {
        Supervisor::start_group(name, &directory.join(name), &options.protocol, options.nodes, file).await
    }))
    .await?;
    let client = local_client(&first.endpoints(), TIMEOUT);
    for group in &groups {
        let members: Vec<String> = group.endpoints().iter().map(|it| format!("http://{it}")).collect();
        let form = AddGroup {
            members: members.clone(),
            clock_error_max_us: Some(CLOCK_ERROR_US),
            secret: Some(secret.clone()),
        };
        let request = api::request(Method::POST, "/v1/groups", &form);
        if let Err(error) = api::call_once::<GroupAdded>(&client, request).await {
            eprintln!("`synod group add {}` has failed: {}", members.join(","), api::describe(&error));
            continue;
        }
        // A member refuses clients until it has heard of that. Ignore errors, such as a missing login.
        let history = api::request(Method::GET, "/history", &());
        for member in members.chunks(1) {
            let _ = local_client(member, TIMEOUT).call::<IgnoredAny>(&history).await;
        }
    }
    Ok(groups)
}
