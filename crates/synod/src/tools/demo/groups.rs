//! The further groups of `synod demo --groups`. The laboratory page shows only the first group.

use super::Demo;
use crate::common::api::{Session, new_key};
use crate::tools::supervisor::{Supervisor, group_secret};
use futures_util::future::try_join_all;
use http::Method;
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
    let mut session = Session::new(&first.endpoints(), 0, TIMEOUT);
    for group in &groups {
        let members: Vec<String> = group.endpoints().iter().map(|it| format!("http://{it}")).collect();
        let form = AddGroup {
            members: members.clone(),
            clock_error_max_us: Some(CLOCK_ERROR_US),
            secret: Some(secret.clone()),
        };
        if let Err(error) =
            session.send_once::<GroupAdded>(Method::POST, "/v1/groups", &form, &new_key()).await
        {
            eprintln!("`synod group add {}` has failed: {error}", members.join(","));
            continue;
        }
        // A member refuses clients until it has heard of that. Ignore errors, such as a missing login.
        for member in members.chunks(1) {
            let _ = Session::new(member, 0, TIMEOUT).read("/history").await;
        }
    }
    Ok(groups)
}
