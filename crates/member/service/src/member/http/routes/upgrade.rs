//! The end of a rolling upgrade.

use super::prelude::*;
use crate::member::upgrade::Finalization;
use synod_api::monitoring::UpgradeFinalized;

routes!(
    /// Finalize an upgrade
    ///
    /// Switches all groups to the formats of the release that their members run, so the previous release can
    /// no longer be used. It is refused unless all members run the new release. Retrying is safe.
    #[route("POST /v1/upgrade/finalize", Access::Admin, without_space)]
    fn finalize(cx: &mut Context<'_, '_>) -> Handled<UpgradeFinalized> {
        let previous_format_version = u64::from(cx.replica.version());
        let mut finalization = Finalization::new(cx);
        Ok(Wait::new(move |cx| {
            let version = ready!(finalization.poll(cx)).map_err(|why| match finalization.has_begun() {
                true => ApiError::unknown_outcome(&format!("not all groups have confirmed it ({why})")),
                false => conflict(ErrorCode::Refused, format!("the upgrade cannot be finalized yet: {why}")),
            })?;
            Poll::Ready(Ok(UpgradeFinalized { format_version: version.into(), previous_format_version }))
        }))
    }
);
