//! The call for each request, and the account that pays for it.

use super::admission::Admit;
use super::sharing::{Account, Share};
use super::{Call, Caller, Config, Request, Services, consul, etcd, groups, http, zookeeper};
use std::sync::Arc;
use synod_auth::Auth;
use synod_etcd::service::RpcKind;

/// Ends of the names of the HTTP routes that keep a session, a claim, a node or a check alive.
const RENEWAL_ROUTES: [&str; 5] = ["/renew", "/renew/", "/heartbeat", "/check/pass/", "/check/update/"];

pub(super) fn call_for(request: Request, config: &Config, services: &mut Services) -> Box<dyn Call> {
    match request {
        Request::Etcd(request) => services.etcd.call_for(&config.etcd, request),
        Request::EtcdBatch(batch) => Box::new(etcd::BatchCall::new(batch)),
        Request::ZooKeeper(request) => zookeeper::call_for(config, request),
        Request::Http(request) => Box::new(http::HttpCall::new(request)),
        Request::Link(request) => groups::call_for(request),
        Request::Consul(request) => consul::call_for(request),
        Request::Admit(policy) => Box::new(Admit(policy)),
    }
}

/// Returns the share of a request, if its client is an ordinary user.
pub(super) fn share_of(request: &Request) -> Share {
    let is_renewal = |route: &str| RENEWAL_ROUTES.iter().any(|end| route.ends_with(end));
    match request {
        Request::Etcd(call) => match call.rpc.kind {
            RpcKind::Pipelined => Share::Renewal,
            RpcKind::Health { .. } => Share::Probe,
            _ if call.rpc.route.name == "/etcdserverpb.Maintenance/Status" => Share::Probe,
            _ => Share::Ordinary,
        },
        Request::Http(request) if request.route.is_monitoring() => Share::Probe,
        Request::Http(request) if is_renewal(request.route.name) => Share::Renewal,
        Request::Consul(consul::Request::Http { route, .. }) if is_renewal(route.name) => Share::Renewal,
        Request::Link(_) => Share::Link,
        _ => Share::Ordinary,
    }
}

/// Returns the account of a new call. Verifying its proof is work too, so until then it counts as the user
/// who last logged in on its connection.
pub(super) fn account_of(
    request: &Request,
    share: Share,
    caller: &Caller,
    config: &Config,
    users: &Auth,
) -> Account {
    let user = match request {
        // Only the queries of an agent have a user of their own.
        Request::Consul(consul::Request::Dns { .. })
            if caller.proof.is_none() && caller.certificate.is_none() =>
        {
            config.consul.dns_user.as_deref().map(Arc::from)
        }
        _ => caller.last_user.as_ref().or(caller.certificate.as_ref()).cloned(),
    };
    let needs_login = match request {
        Request::ZooKeeper(_) => !config.zookeeper.allows_anonymous,
        _ => !matches!(share, Share::Probe | Share::Link),
    };
    match user {
        Some(user) => Account::of_user(share, user, caller, users),
        None if needs_login && users.is_enabled() => Account::of_stranger(caller),
        None => Account { share, ..Account::of_stranger(caller) },
    }
}
