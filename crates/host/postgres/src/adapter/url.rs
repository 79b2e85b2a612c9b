//! Connection URLs, in libpq's format ("Connection URIs" and "Parameter Key Words" in PostgreSQL's manual).

use std::fmt;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode, TargetSessionAttrs};

/// An invalid database URL. Does not contain the URL, which may include a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidUrl(String);

impl fmt::Display for InvalidUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for InvalidUrl {}

/// Returns the settings for each host of a URL. There is at least one, and they differ only in the address.
pub(super) fn parse(url: &str) -> Result<Vec<Config>, InvalidUrl> {
    let rest = url.strip_prefix("postgres://").or_else(|| url.strip_prefix("postgresql://"));
    let rest = rest.ok_or_else(|| malformed("this is not the URL of a PostgreSQL database"))?;
    // As in the client library, a password may contain any other delimiter.
    let (login, rest) = rest.split_at(rest.find('@').map_or(0, |at| at + 1));
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (hosts, database) = place.split_at(place.find('/').unwrap_or(place.len()));
    let query = translate_query(query)?;

    let config_of = |host: &str| {
        let url = format!("postgres://{login}{host}{database}?{query}");
        let mut config: Config = url.parse().map_err(|_| malformed("the URL is invalid"))?;
        if config.get_hosts().len() != 1 || config.get_user().is_none() || config.get_dbname().is_none() {
            return Err(malformed("the URL must contain at least one host, a user and a database"));
        }
        if hosts.contains(',') {
            config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        }
        Ok(config)
    };
    hosts.split(',').map(config_of).collect()
}

/// Returns the URL of [`parse`]'s result, without the password and most parameters.
pub(super) fn without_password(hosts: &[Config]) -> String {
    let address = |config: &Config| {
        let host = match config.get_hosts().first() {
            Some(Host::Tcp(name)) if name.contains(':') => format!("[{name}]"),
            Some(Host::Tcp(name)) => name.clone(),
            #[cfg(unix)]
            Some(Host::Unix(path)) => path.display().to_string(),
            None => String::new(),
        };
        format!("{host}:{}", config.get_ports().first().copied().unwrap_or(5432))
    };
    let addresses = Vec::from_iter(hosts.iter().map(address)).join(",");
    let user = hosts[0].get_user().unwrap_or_default();
    let database = hosts[0].get_dbname().unwrap_or_default();
    let mode = match hosts[0].get_ssl_mode() {
        SslMode::Require => "?sslmode=require",
        SslMode::Disable => "?sslmode=disable",
        _ => "",
    };
    format!("postgres://{user}@{addresses}/{database}{mode}")
}

/// Translates libpq's parameters into those of the client library.
fn translate_query(query: &str) -> Result<String, InvalidUrl> {
    let mut translated = Vec::new();
    let mut trusts_system = false;
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        // Other text may be a part of a password.
        let is_name = |key: &str| key.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        let pair = parameter.split_once('=').filter(|(key, _)| is_name(key));
        let (key, value) = pair.ok_or_else(|| malformed("the URL's parameters are invalid"))?;
        trusts_system |= key == "sslrootcert";
        translated.extend(translate(key, value).map_err(|advice| {
            InvalidUrl(format!("the URL's parameter `{key}` cannot be used as given: {advice}"))
        })?);
    }

    if trusts_system {
        if translated.iter().any(|it| it.starts_with("sslmode=") && it != "sslmode=require") {
            return Err(InvalidUrl("`sslrootcert=system` needs `sslmode=verify-full`".into()));
        }
        translated.push("sslmode=require".into());
    }
    Ok(translated.join("&"))
}

/// Returns the equivalent of a parameter, `None` if it would change nothing, or advice. A parameter that
/// demands a protection is never ignored.
fn translate(key: &str, value: &str) -> Result<Option<String>, &'static str> {
    let is_utf8 = ["utf8", "utf-8", "unicode", "auto"].iter().any(|name| name.eq_ignore_ascii_case(value));
    let (key, value) = match (key, value) {
        ("sslmode", "disable") => (key, value),
        ("sslmode", "allow" | "prefer") => (key, "prefer"),
        ("sslmode", "require" | "verify-ca" | "verify-full") => (key, "require"),
        ("sslmode", _) => return Err("use disable, allow, prefer, require, verify-ca or verify-full"),
        ("target_session_attrs", "any") => (key, value),
        ("target_session_attrs", "primary" | "read-write") => (key, "read-write"),
        ("target_session_attrs", _) => return Err("Synod writes, so use primary, read-write or any"),
        ("keepalives_count", _) => ("keepalives_retries", value),

        ("client_encoding", _) if is_utf8 => return Ok(None),
        ("sslrootcert", "system")
        | ("sslcertmode", "allow")
        | ("sslsni", "1")
        | ("ssl_min_protocol_version", "TLSv1" | "TLSv1.1" | "TLSv1.2")
        | ("ssl_max_protocol_version", "TLSv1.3")
        | ("min_protocol_version", "3.0")
        | ("gssencmode", "disable" | "prefer")
        | ("sslcompression" | "fallback_application_name" | "max_protocol_version", _)
        | ("krbsrvname" | "gsslib" | "gssdelegation", _) => return Ok(None),

        ("client_encoding", _) => return Err("statements are JSON, so use UTF8"),
        ("sslrootcert", _) => return Err("add the CA to the members' `trusted-ca-file`, and use `system`"),
        ("sslcert" | "sslkey" | "sslpassword", _) => {
            return Err("remove it, and register the database with `member-certificate`");
        }
        ("passfile" | "service", _) => return Err("members read no such file, so put its values in the URL"),
        _ => (key, value),
    };
    let parameter = format!("{key}={value}");
    match format!("postgres://?{parameter}").parse::<Config>() {
        Ok(_) => Ok(Some(parameter)),
        Err(_) => Err("Synod does not support it or its value, so correct or remove it"),
    }
}

fn malformed(why: &str) -> InvalidUrl {
    InvalidUrl(format!("{why}: write postgres://USER:PASSWORD@HOST:PORT/DATABASE"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(query: &str) -> Result<String, InvalidUrl> {
        parse(&format!("postgresql://u:hun?ter2@h/d?{query}")).map(|hosts| without_password(&hosts))
    }

    #[test]
    fn parameters_of_libpq_are_accepted() {
        for (query, mode) in [
            ("", ""),
            ("sslmode=allow", ""),
            ("sslmode=disable", "?sslmode=disable"),
            ("sslmode=verify-ca", "?sslmode=require"),
            ("sslrootcert=system", "?sslmode=require"),
            ("sslmode=verify-full&sslrootcert=system&channel_binding=require", "?sslmode=require"),
            ("target_session_attrs=primary&client_encoding=UTF8&keepalives_count=3", ""),
            ("gssencmode=disable&options=-c%20search_path%3Dshop&connect_timeout=10", ""),
        ] {
            assert_eq!(shown(query), Ok(format!("postgres://u@h:5432/d{mode}")), "{query}");
        }
    }

    #[test]
    fn a_refused_parameter_is_named_without_its_value() {
        for query in [
            "sslmode=hunter2",
            "sslrootcert=/hunter2.pem",
            "sslrootcert=system&sslmode=prefer",
            "sslpassword=hunter2",
            "sslcrl=hunter2",
            "gssencmode=require",
            "require_auth=scram-sha-256",
            "target_session_attrs=standby",
            "client_encoding=LATIN1",
            "connect_timeout=hunter2",
            "nonsense=hunter2",
        ] {
            let error = shown(query).expect_err(query).to_string();
            let (key, _) = query.split_once('=').expect("a parameter");
            assert!(error.contains(key) && !error.contains("ter2"), "{error}");
        }
    }

    #[test]
    fn only_the_primary_of_several_hosts_is_used() {
        let hosts = parse("postgres://u@a:1,[::1]/d").expect("it is valid");
        assert_eq!(without_password(&hosts), "postgres://u@a:1,[::1]:5432/d");
        assert!(hosts.iter().all(|it| it.get_target_session_attrs() == TargetSessionAttrs::ReadWrite));
    }
}
