//! The three layers of a member: the kernel, the APIs, and the reports on both.

use super::{imports, root, shipped, sources};

/// The modules of each API. Their names are also those of their state and of their settings.
const APIS: [&[&str]; 5] = [
    &["etcd"],
    &["zookeeper"],
    &["consul"],
    &["http", "transactions", "weak", "watches", "groups", "upgrade"],
    &["maintenance"],
];
/// The modules that report on the kernel and on all APIs.
const REPORTS: [&str; 2] = ["health", "activity"];
/// The routes that serve these reports.
const REPORTING_ROUTES: [&str; 3] =
    ["http/routes/health.rs", "http/routes/monitoring.rs", "http/routes/zookeeper.rs"];
/// The files that put the layers together.
const ASSEMBLY: [&str; 4] = ["mod.rs", "interface.rs", "dispatch.rs", "requests.rs"];

/// Returns the modules that a file uses although its layer must not. `path` is below `member`.
fn violations(path: &str, source: &str) -> Vec<&'static str> {
    let own = path.split(['/', '.']).next().unwrap_or_default();
    if ASSEMBLY.contains(&path) || REPORTS.contains(&own) || REPORTING_ROUTES.contains(&path) {
        return Vec::new();
    }
    let siblings = APIS.into_iter().find(|api| api.contains(&own));
    assert!(siblings.is_some() || own == "kernel", "add {path} to a layer, here and in ARCHITECTURE.md");

    // Seen from `member`, the layers are top-level modules.
    let rooted = source.replace("crate::member::", "crate::").replace("member::", "crate::");
    let imported = imports::used_by(path, &rooted);
    let code = String::from_iter(source.split_whitespace());
    let has_field = |owner: &str, name: &str| {
        let start = format!("{owner}.{name}");
        let mut rests = code.match_indices(&start).map(|(at, _)| &code[at + start.len()..]);
        rests.any(|rest| !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_'))
    };
    let has_variant = |name: &str| {
        let code = code.to_lowercase();
        ["request", "response", "effect", "message"].iter().any(|it| code.contains(&format!("{it}::{name}(")))
    };

    let others = APIS.into_iter().filter(|api| Some(*api) != siblings).flatten().chain(&REPORTS).copied();
    let is_used = |name: &&str| {
        let is_known_to_kernel = own == "kernel" && (has_field("config", name) || has_variant(name));
        imported.contains(name) || has_field("services", name) || is_known_to_kernel
    };
    others.filter(is_used).collect()
}

#[test]
fn the_kernel_knows_no_api_and_each_api_only_the_kernel() {
    let folder = root().join("crates/member/service/src/member");
    let mut found = Vec::new();
    let mut count = 0;
    sources(&folder, &mut |path, source| {
        let path = path.strip_prefix(&folder).expect("it is in there").to_string_lossy();
        let source = shipped(source).map(|(_, line)| line).collect::<Vec<_>>().join("\n");
        found.extend(violations(&path, &source).into_iter().map(|module| format!("{path} uses `{module}`")));
        count += 1;
    });
    assert!(count > 100, "{count}");
    assert!(found.is_empty(), "{found:#?}\nMove what both need into the kernel, or pass it from above.");
}

#[test]
fn imports_state_and_settings_all_count_as_uses() {
    for (path, source, module) in [
        ("kernel/tasks.rs", "use super::super::etcd::Etcd;", "etcd"),
        ("kernel/sharing/rule.rs", "use crate::member::{Caller, consul};", "consul"),
        ("kernel/trial.rs", "cx.config.etcd.limits", "etcd"),
        ("kernel/admission.rs", "Response::ZooKeeper(_) => {}", "zookeeper"),
        ("etcd/watch.rs", "cx.services\n    .health\n    .report()", "health"),
        ("consul/agent.rs", "member::weak::catalog()", "weak"),
    ] {
        assert_eq!(violations(path, source), [module], "{source}");
    }
    assert!(violations("http/call.rs", "use crate::member::groups; cx.services.transactions").is_empty());
}
