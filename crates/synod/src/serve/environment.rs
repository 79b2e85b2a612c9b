//! Finds `SYNOD_*` variables that nothing reads, because they are probably misspelt options.

use clap::Command;

const PREFIX: &str = "SYNOD_";

/// Variables that `synod lock run` passes to its command, without the prefix.
const OF_LOCKS: &[&str] = &["FENCING_TOKEN", "SEQUENCER"];

/// Beginnings of the variables that control Synod's tests, without the prefix. Members inherit them.
const OF_TESTS: &[&str] = &[
    "BANK_SEED",
    "BLESS",
    "BUG",
    "CHROMIUM",
    "FUZZ_",
    "HISTORIES",
    "PLANTED_DIR",
    "REQUIRE",
    "SCREENSHOTS",
    "SEED",
    "SOURCE",
    "STEPS_",
    "TEST_",
    "TRACE_LINES",
    "TRANSFERS",
];

/// Returns a warning for each variable of this process that no command of `program` knows. It omits the
/// value, which may be a secret.
pub fn warnings(program: &Command) -> Vec<String> {
    std::env::vars_os()
        .filter(|(name, value)| is_unknown(program, &name.to_string_lossy(), &value.to_string_lossy()))
        .map(|(name, _)| {
            let name = name.display();
            format!("{name} is ignored, because it is not an option: see docs/reference/configuration.md")
        })
        .collect()
}

pub(super) fn is_unknown(program: &Command, name: &str, value: &str) -> bool {
    let Some(suffix) = name.strip_prefix(PREFIX) else { return false };
    let is_ours = OF_LOCKS.contains(&suffix) || OF_TESTS.iter().any(|start| suffix.starts_with(start));
    !(is_ours || is_service_link(name, value) || reads(program, name))
}

fn reads(command: &Command, name: &str) -> bool {
    command.get_arguments().filter_map(|argument| argument.get_env()).any(|variable| variable == name)
        || command.get_subcommands().any(|subcommand| reads(subcommand, name))
}

/// True for the variables that Kubernetes generates for each Service, such as one named `synod`.
fn is_service_link(name: &str, value: &str) -> bool {
    let words: Vec<&str> = name.split('_').collect();
    (name.ends_with("_PORT") && value.contains("://"))
        || words.windows(2).any(|words| matches!(words, ["SERVICE", "HOST" | "PORT"]))
        || words.windows(3).any(|words| matches!(words, ["PORT", _, "TCP" | "UDP" | "SCTP"]))
}
