//! Addresses of transaction coordinators in other clusters. An in-doubt keyspace asks them for the outcome.
//!
//! A contact is committed to the log before the first promise to that coordinator. So every later leader
//! knows it too. Contacts are removed only with their keyspace: a participant also remembers a coordinator's
//! incarnations for ever, because it must never obey an earlier one again.

use super::{KeyspaceId, Keyspaces, Refusal};
use std::ops::ControlFlow;
use synod_protocols::{NodeId, Wire, wire_format};
use synod_replica::model::ModelError;

/// Highest limit for the coordinators in other clusters that one keyspace knows. A further one is refused.
pub const CONTACTS_MAX: usize = super::EXTERNAL_PARTICIPANTS_MAX;
/// Maximum number of endpoints of one contact.
pub const CONTACT_ENDPOINTS_MAX: usize = 16;
/// Maximum length of an endpoint, in bytes.
pub const CONTACT_ENDPOINT_BYTES_MAX: usize = 512;

/// First byte of the keys of contacts.
pub(super) const CONTACTS: u8 = b'c';

/// A coordinator in another cluster, as known to one keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    /// Id of the keyspace as a participant in the other cluster.
    pub participant: NodeId,
    /// Client endpoints of that cluster's members, such as `http://127.0.0.1:2379`.
    pub endpoints: Vec<String>,
    /// Credential for requests to these endpoints, which the coordinator has issued.
    pub reply_token: String,
    /// User of this cluster as whom the coordinator has sent its messages. Empty if there was none.
    pub user: String,
}

wire_format!(struct Contact { participant, endpoints, reply_token, user });

fn contacts_prefix(space: KeyspaceId) -> Vec<u8> {
    let mut key = vec![CONTACTS];
    key.extend_from_slice(&space.0.to_be_bytes());
    key
}

fn contact_key(space: KeyspaceId, coordinator: NodeId) -> Vec<u8> {
    let mut key = contacts_prefix(space);
    key.extend_from_slice(&coordinator.0.to_be_bytes());
    key
}

impl Keyspaces {
    /// Returns the address of a coordinator in another cluster, if it has ever contacted the keyspace.
    ///
    /// # Errors
    /// Errors of the map, and [`ModelError::Corrupt`] if the contact cannot be decoded.
    pub fn contact(&self, space: KeyspaceId, coordinator: NodeId) -> Result<Option<Contact>, ModelError> {
        let stored = self.table.get(&contact_key(space, coordinator))?;
        let read = |bytes| {
            Contact::from_bytes(bytes).map_err(|_| ModelError::Corrupt {
                table: "coordinators elsewhere",
                what: "one cannot be read",
            })
        };
        stored.map(read).transpose()
    }

    /// Stores the address of a coordinator for a keyspace, and replaces an earlier one.
    pub(super) fn keep_contact(
        &mut self,
        space: KeyspaceId,
        coordinator: NodeId,
        contact: &Contact,
    ) -> Result<Result<(), Refusal>, ModelError> {
        if self.registry().keyspace_on_log(space).is_none() {
            return Ok(Err(Refusal::Unknown(format!("keyspace {}", space.0))));
        }
        let endpoints = &contact.endpoints;
        if endpoints.is_empty()
            || endpoints.len() > CONTACT_ENDPOINTS_MAX
            || endpoints.iter().any(|endpoint| endpoint.len() > CONTACT_ENDPOINT_BYTES_MAX)
        {
            return Ok(Err(Refusal::Endpoints));
        }
        let key = contact_key(space, coordinator);
        let is_known = self.table.get(&key)?.is_some();
        if !is_known && self.count_contacts(space)? >= CONTACTS_MAX {
            return Ok(Err(Refusal::Coordinators));
        }
        self.table.put(&key, contact.to_bytes());
        Ok(Ok(()))
    }

    /// True if another cluster has ever used the keyspace.
    pub(crate) fn has_contacts(&self, space: KeyspaceId) -> Result<bool, ModelError> {
        Ok(self.count_contacts(space)? > 0)
    }

    /// Returns the number of other clusters that have used the keyspace.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn count_contacts(&self, space: KeyspaceId) -> Result<usize, ModelError> {
        let mut count = 0;
        let mut visit = |_, _: &_| {
            count += 1;
            ControlFlow::Continue(())
        };
        self.table.scan(&contacts_prefix(space), &mut visit)?;
        Ok(count)
    }

    /// Removes all contacts of a dropped keyspace.
    pub(super) fn forget_contacts(&mut self, space: KeyspaceId) -> Result<(), ModelError> {
        self.remove_all(&contacts_prefix(space))
    }
}
