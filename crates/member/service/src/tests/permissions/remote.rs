//! Clients on other machines that have no certificate.

use super::*;
use crate::member::{Rejection, consul};
use synod_auth::AuthError;
use synod_consul::Query;

#[test]
fn no_api_serves_another_machine_until_authentication_is_enabled() {
    let local = Client::of(Host::new(3)).add_user("root");
    let remote = local.remote().at_next();
    let resolves = || !matches!(remote.resolve(Query::Health("web".into())), consul::Response::DnsDenied);
    assert_eq!(remote.write("default", "k", "v").error(), (403, "permission-denied"));
    assert_eq!(remote.show("/v1/keyspaces/default/keys").status, 403);
    assert_eq!(remote.put("k", "v").err(), Some(AuthError::LoopbackOnly.into()));
    assert_eq!(remote.consul("GET /v1/kv/k", "").err(), Some(Rejection::Access(AuthError::LoopbackOnly)));
    assert!(remote.try_zookeeper().is_none() && !resolves());
    assert_eq!(remote.show("/livez").status, 200);

    local.change("AuthEnable", &());
    assert_eq!(remote.write("default", "k", "v").status, 200);
    assert!(remote.put("k", "v").is_ok() && remote.consul("GET /v1/kv/k", "").is_ok());
    assert!(remote.try_zookeeper().is_some());
}

#[test]
fn disabling_authentication_ends_the_streams_of_other_machines() {
    let root = single();
    let [local, remote] = [&root, &root.remote()].map(|client| client.watch("a"));
    let mut session = root.remote().zookeeper();

    root.change("AuthDisable", &());
    root.put("a", "secret").unwrap();
    assert_eq!(local.next_value(), "secret");
    assert!(remote.0.message::<()>().is_err());
    assert!(session.call(synod_zookeeper::protocol::Request::Ping).is_none());
}
