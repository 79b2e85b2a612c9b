//! Origin policy: refuses requests from web pages of other sites, unless `allow-origin` lists them.

use super::http1::ApiError;
use crate::config::Config;
use http::StatusCode;
use synod_api::error::ErrorCode;
use synod_console::origin::{Policy, Refused, parse_origin};

/// Creates the origin policy of a member.
pub(crate) fn policy(config: &Config) -> Policy {
    let own = config.known().filter(|member| member.name == config.name);
    let own = own.flat_map(|member| [Some(member.peers.as_str()), member.clients.as_deref()]);
    let addresses = own.flatten().chain([config.client_address(), config.peer_address()]);
    let hosts = addresses.filter_map(|address| Some(address.rsplit_once(':')?.0.to_owned())).collect();
    // Parsing cannot fail here: the configuration has been validated.
    Policy { origins: config.allow_origin.iter().filter_map(|text| parse_origin(text).ok()).collect(), hosts }
}

/// Creates the response to a request that the policy refuses.
pub(crate) fn refusal(refused: &Refused) -> ApiError {
    let remedy = match refused {
        Refused::Host(_) => {
            "or, if the name is yours, list it in --allow-origin as http://NAME:PORT".to_owned()
        }
        Refused::Origin(Some(origin)) if parse_origin(origin).is_ok() => {
            format!("to allow them, start the member with --allow-origin {origin}")
        }
        Refused::Origin(_) => {
            "to allow them, start the member with --allow-origin and the origin of the page".to_owned()
        }
    };
    ApiError::new(StatusCode::FORBIDDEN, ErrorCode::ForeignOrigin, format!("{refused}; {remedy}"))
}
