//! Removal of credentials from the checks in a backup. Only the checks that members run are in the catalog.
//!
//! Such a check loses its whole request, and stays critical until it is registered again. Without its login,
//! it could lock an account, or take a login page for health.

use crate::draft::decode;
use crate::layout::CHECK;
use crate::model::{Consul, PREFIX};
use crate::records::{Check, HttpProbe, Indexed, Polling, Probe, Transport};
use bytes::Bytes;
use std::ops::ControlFlow;
use synod_protocols::Wire;
use synod_replica::model::ModelError;

/// Second byte of the map keys of a [`Table`](synod_replica::model::Table)'s pairs.
const TABLE_PAIRS: u8 = b'k';
/// The headers whose values are no secrets.
const PUBLIC_HEADERS: [&str; 4] = ["accept", "content-type", "host", "user-agent"];

/// Returns the value of a pair of the map without its credentials. Other pairs are returned unchanged. The
/// restore must call [`Consul::recount_catalog`].
///
/// # Errors
/// [`ModelError::Corrupt`] if the value cannot be decoded.
pub fn without_credentials(key: &[u8], value: Bytes) -> Result<Bytes, ModelError> {
    let [PREFIX, TABLE_PAIRS, CHECK, ..] = key else { return Ok(value) };
    let mut check: Indexed<Check> = decode(value.clone())?;
    let Probe::Connect { polling } = &mut check.record.probe else { return Ok(value) };
    if !polling.may_have_credentials() {
        return Ok(value);
    }

    polling.target.clear();
    polling.transport = Transport::Http { request: HttpProbe::default() };
    // A response may repeat the request.
    check.record.output.clear();
    // The service must wait for its operator.
    check.record.deregister_after_ms = 0;
    Ok(check.to_bytes())
}

impl Consul {
    /// Returns the node and the id of each check whose credentials a backup has left out.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn incomplete_checks(&self) -> Result<Vec<(String, String)>, ModelError> {
        let mut found = Vec::new();
        self.table().scan(&[CHECK], &mut |key, value| {
            let node = key[1..].split(|byte| *byte == 0).next().unwrap_or_default();
            match decode::<Indexed<Check>>(value.clone()).map(|check| check.record) {
                Ok(Check { id, probe: Probe::Connect { polling }, .. }) if polling.lacks_credentials() => {
                    found.push(Ok((String::from_utf8_lossy(node).into_owned(), id)));
                }
                Ok(_) => {}
                Err(error) => found.push(Err(error)),
            }
            ControlFlow::Continue(())
        })?;
        found.into_iter().collect()
    }
}

impl Polling {
    /// True if a backup has left out the request. No client can register a check without a target.
    pub(crate) fn lacks_credentials(&self) -> bool {
        matches!(self.transport, Transport::Http { .. }) && self.target.is_empty()
    }

    fn may_have_credentials(&self) -> bool {
        let Transport::Http { request } = &self.transport else { return false };
        let is_public = |name: &str| PUBLIC_HEADERS.iter().any(|public| public.eq_ignore_ascii_case(name));
        self.target.contains(['@', '?'])
            || !request.body.is_empty()
            || request.headers.iter().any(|(name, _)| !is_public(name))
    }
}
