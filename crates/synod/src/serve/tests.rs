use super::*;
use clap::{Arg, FromArgMatches};
use std::fmt::Write;
use synod_server::{About, Arity};

fn command() -> Command {
    Serve::augment_args(Command::new("serve"))
}

/// Returns the configuration from a file and flags, whatever variables the test has inherited.
fn configure(file: &str, flags: &[&str]) -> Result<Config, Failure> {
    let path = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&path, file).expect("written");
    let command = command().no_binary_name(true).mut_args(|argument| argument.env(None));
    let matches = command.try_get_matches_from(flags).expect("known flags");
    let options = Serve::from_arg_matches(&matches).expect("options");
    configuration(&Serve { config: Some(path.path().to_owned()), ..options })
}

fn options() -> impl Iterator<Item = &'static About> {
    Config::options().iter().map(|option| &option.about)
}

#[test]
fn a_flag_overrides_only_its_own_key_of_the_file() {
    let file = "name = 'n2'\nheartbeat = '70ms'\nlease-reads = true\nmemory = 536870912\n\
                members = [{ name = 'n2', peers = 'a:1', clients = 'b:2' }]\n\
                [client-transport-security]\ncert-file = 'a.pem'\nkey-file = 'a.key'\nallowed-cn = ['a,b']";
    let flags = ["--name=n1", "--key-file=b.key", "--lease-reads=false", "--fault-injection"];

    let mut expected = Config {
        heartbeat: Duration::from_millis(70),
        memory: 512 << 20,
        members: vec!["n2=a:1,b:2".parse().expect("a member")],
        fault_injection: true,
        ..Config::default()
    };
    expected.client_transport_security.cert_file = Some("a.pem".into());
    expected.client_transport_security.key_file = Some("b.key".into());
    expected.client_transport_security.allowed_cn = vec!["a,b".into()];
    assert_eq!(configure(file, &flags).expect("valid"), expected);
}

#[test]
fn every_option_has_the_same_effect_as_a_flag_and_as_a_key() {
    let samples = "7 7s true false a=b:1 http://a:1 zab existing revision json warn TLS1.3";
    for About { key, flag, .. } in options() {
        let changes = |text| {
            let config = configure(&format!("{key} = '{text}'"), &[]).ok()?;
            (config != Config::default()).then_some((text, config))
        };
        let (text, from_file) = samples.split(' ').find_map(changes).expect(key);
        assert_eq!(configure("", &[&format!("--{flag}={text}")]).expect(flag), from_file);
    }
}

#[test]
fn the_printed_defaults_are_the_real_ones() {
    for About { flag, default, .. } in options() {
        let Some(default) = default else { continue };
        assert_eq!(configure("", &[&format!("--{flag}={default}")]).expect(flag), Config::default());
    }
}

#[test]
fn members_are_separated_by_white_space_and_names_may_contain_it() {
    let flags = ["--member", "\n  n1=a:1,b:2\n\tnorth sea=c:3\r\n", "--member", "7=d:4", "--member", " "];
    let members = configure("", &flags).expect("valid").members;
    let members: Vec<String> = members.iter().map(ToString::to_string).collect();
    assert_eq!(members, ["n1=a:1,b:2", "north sea=c:3", "7=d:4"]);
    assert!(configure("", &["--member", "n1 n2"]).is_err());
}

#[test]
fn an_unknown_key_or_a_malformed_value_is_named() {
    for (key, value) in [
        ("nmae", "'n1'"),
        ("zookeeper.port", "1"),
        ("allows-plain-peers", "true"),
        ("client-transport-security", "true"),
        ("name", "['a', 'b']"),
        ("heartbeat", "50"),
        ("priority", "256"),
        ("log-level", "3"),
        ("log-format", "'xml'"),
    ] {
        let error = configure(&format!("{key} = {value}"), &[]).expect_err(key);
        assert!(matches!(&error, Failure::Usage(text) if text.contains(key)), "{error:?}");
    }
}

#[test]
fn an_empty_value_does_not_turn_off_a_protection() {
    assert!(configure("", &["--cert-file="]).is_err());
    let config = configure("", &["--peer-cert-allowed-cn="]).expect("parsed");
    assert!(!config.peer_transport_security.allowed_cn.is_empty());
}

#[test]
fn the_help_lists_only_the_common_options() {
    let help = command().render_long_help().to_string();
    assert!(help.contains("--cert-file") && !help.contains("--segment-size"), "{help}");
    assert!(help.matches("SYNOD_").count() <= 25, "{help}");
}

#[test]
fn only_variables_that_nothing_uses_are_reported() {
    let program = Command::new("synod").arg(Arg::new("user").env("SYNOD_USER")).subcommand(command());
    for (name, value, is_reported) in [
        ("SYNOD_ELECTION_TIMEOTU", "2s", true),
        ("SYNOD_PORT", "2379", true),
        ("SYNOD_ELECTION_TIMEOUT", "2s", false),
        ("SYNOD_HTTP_API_SAGAS_MAX", "1", false),
        ("SYNOD_USER", "root", false),
        ("SYNOD_SEEDS", "4", false),
        ("SYNOD_PORT", "tcp://10.0.0.1:2379", false),
        ("SYNOD_PORT_2379_TCP_ADDR", "10.0.0.1", false),
        ("SYNOD_PEERS_SERVICE_HOST", "10.0.0.1", false),
        ("SYNOD_SERVICE_PORT_CLIENT", "2379", false),
        ("HOME", "/", false),
    ] {
        assert_eq!(environment::is_unknown(&program, name, value), is_reported, "{name}={value}");
    }
}

#[test]
#[cfg(feature = "tools")]
fn the_members_of_a_demo_inherit_no_tls_options() {
    for about in options().filter(|about| about.key.contains("security") || about.key.contains("secret")) {
        assert!(crate::tools::supervisor::is_tls_variable(&about.variable), "{}", about.variable);
    }
}

#[test]
fn the_reference_is_up_to_date() {
    crate::reference::assert_up_to_date("configuration.md", "crates/host/server/src/config", &reference());
}

fn reference() -> String {
    let mut text = String::new();
    for section in Config::options().chunk_by(|one, next| one.about.heading == next.about.heading) {
        let heading = section[0].about.heading;
        let _ = writeln!(
            text,
            "\n### {heading}\n\n| key, flag, variable | default | description |\n|---|---|---|"
        );
        text.extend(section.iter().map(|option| row(&option.about)));
    }
    text
}

fn row(about: &About) -> String {
    let About { key, flag, variable, .. } = about;
    let default = about.default.as_ref().map(|default| format!("`{default}`")).unwrap_or_default();
    let mut description = vec![about.help.to_owned()];
    description.extend(matches!(about.arity, Arity::List(_)).then(|| "A list.".to_owned()));
    description.extend(about.range.as_ref().map(|range| format!("Range: {range}.")));
    description.extend(about.see.map(|document| format!("[Details](../{document}).")));
    format!("| `{key}`<br>`--{flag}`<br>`{variable}` | {default} | {} |\n", description.join(" "))
}
