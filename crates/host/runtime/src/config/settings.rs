//! A member's configuration together with its identity.

use super::Config;
use crate::tls::PeerTls;
use std::ops::Deref;
use std::sync::Arc;
use synod_protocols::NodeId;
use synod_replica::ClusterId;
use synod_replica::identity::Identity;

/// The configuration of the runtime or of a service, and the identity that the data directory gives the
/// member.
#[derive(Clone, Debug)]
pub struct Settings<C = Config> {
    config: C,
    identity: Identity,
    peer_tls: Arc<PeerTls>,
}

impl<C> Deref for Settings<C> {
    type Target = C;

    fn deref(&self) -> &C {
        &self.config
    }
}

impl<C> Settings<C> {
    pub(crate) fn new(config: C, identity: Identity, peer_tls: Arc<PeerTls>) -> Settings<C> {
        Settings { config, identity, peer_tls }
    }

    pub(crate) fn peer_tls(&self) -> &PeerTls {
        &self.peer_tls
    }

    /// Returns the identity of the member.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the id of the member.
    pub fn id(&self) -> NodeId {
        self.identity.member
    }

    /// Returns the id of the cluster.
    pub fn cluster_id(&self) -> ClusterId {
        self.identity.charter.cluster
    }
}
