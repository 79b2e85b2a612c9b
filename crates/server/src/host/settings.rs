//! Derives the pure member's settings from the server's options.

use crate::config::Config;
use synod_runtime::config::Settings;
use synod_service::member;

pub(super) fn of_member(config: &Settings<Config>) -> member::Config {
    member::Config {
        cluster: config.cluster_id(),
        id: config.id(),
        request_timeout: config.request_timeout,
        election_timeout: config.election_timeout,
        requests_max: config.requests_max,
        logins_max: crate::config::LOGINS_MAX,
        consul: super::consul::settings(config),
        groups: member::groups::Config { is_further_group: config.cluster.ends_with(".further-group") },
    }
}
