//! A member's configuration together with its identity.

use super::config::Config;
use super::tls::PeerTls;
use std::ops::Deref;
use std::sync::Arc;
use synod_protocols::NodeId;
use synod_replica::ClusterId;
use synod_replica::identity::Identity;

/// Configuration and identity of a member. The identity comes from the data directory, so it is not in
/// [`Config`].
#[derive(Clone, Debug)]
pub struct Settings {
    config: Config,
    identity: Identity,
    peer_tls: Arc<PeerTls>,
}

impl Deref for Settings {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.config
    }
}

impl Settings {
    pub(crate) fn new(config: Config, identity: Identity, peer_tls: Arc<PeerTls>) -> Settings {
        Settings { config, identity, peer_tls }
    }

    pub(crate) fn peer_tls(&self) -> &PeerTls {
        &self.peer_tls
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    pub fn id(&self) -> NodeId {
        self.identity.member
    }

    /// Returns the id of the cluster.
    pub fn cluster_id(&self) -> ClusterId {
        self.identity.charter.cluster
    }
}
