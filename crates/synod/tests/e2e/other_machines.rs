//! Clients beyond loopback. Each test has a network namespace, so that no real machine can connect.

use std::path::Path;
use std::process::Command;

/// Gives the namespace an address that is not loopback. `status` prints the HTTP status of a request, and
/// `await` waits for one. The processes end with the script.
const PRELUDE: &str = r#"
    ip link set lo up; ip address add 192.0.2.1/32 dev lo
    trap 'kill $(jobs -p); wait' EXIT
    status() { curl --silent --noproxy '*' --output /dev/null --write-out '%{http_code} ' "$@" || true; }
    await() {
        for _ in $(seq 1200); do [ "$(status "${@:2}")" = "$1 " ] && return; sleep 0.1; done
        echo "no status $*" >&2; exit 1
    }
    serve() {
        synod serve --member n1=127.0.0.1:2380,127.0.0.1:2379 --data-dir data --listen-clients 0.0.0.0:2379 \
            --listen-consul 0.0.0.0:8500 "$@" >&2 &
        await 200 127.0.0.1:2379/readyz
    }
    export SYNOD_ENDPOINTS=127.0.0.1:2379
    keys=192.0.2.1:2379/v1/keyspaces/default/keys
"#;

/// Runs a script, and returns its output.
fn run(script: &str) -> String {
    ["unshare", "ip", "curl"].into_iter().for_each(synod_testkit::require);
    let folder = tempfile::tempdir().expect("a directory");
    let programs = Path::new(env!("CARGO_BIN_EXE_synod")).parent().expect("a directory");
    let output = Command::new("unshare")
        .args(["--map-root-user", "--net", "bash", "-ec", &format!("{PRELUDE}{script}")])
        .env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default()))
        .current_dir(folder.path())
        .output()
        .expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[test]
fn a_member_and_its_agent_serve_other_machines_only_with_users() {
    let statuses = run("
        serve
        synod agent --node app --advertise 192.0.2.1 --join 127.0.0.1:8500 --listen-consul 0.0.0.0:8510 \
            --user root:secret >&2 &
        await 200 127.0.0.1:8510/v1/catalog/nodes
        all() {
            for url in $keys 192.0.2.1:8500/v1/catalog/nodes 192.0.2.1:8510/v1/catalog/nodes; do
                status --user root:secret $url
            done
        }
        all; status 192.0.2.1:2379/v3/kv/range --data '{\"key\":\"YQ==\"}'; status 192.0.2.1:2379/livez
        PASSWORD=secret synod user create root --role root --password-env PASSWORD --timeout 60s >&2
        synod auth enable >&2
        await 200 --user root:secret 192.0.2.1:8510/v1/catalog/nodes
        all
    ");
    assert_eq!(statuses, "403 403 403 403 200 200 200 200");
}

#[test]
fn a_client_certificate_admits_another_machine() {
    let statuses = run("
        synod cert --host 192.0.2.1 >&2
        synod serve --member n1=127.0.0.1:2380,192.0.2.1:2379 --data-dir data --cert-file certs/member.pem \
            --key-file certs/member.key --trusted-ca-file certs/ca.pem \
            --listen-client-urls https://192.0.2.1:2379,http://192.0.2.1:2479 >&2 &
        await 200 --cacert certs/ca.pem --cert certs/client.pem --key certs/client.key https://$keys
        status ${keys/2379/2479}
    ");
    assert_eq!(statuses, "403");
}

#[test]
fn an_open_port_is_a_finding_and_a_page_with_a_foreign_name_reads_nothing() {
    let statuses = run("
        serve --allow-unauthenticated
        status --header 'Host: alias.example' $keys
        status --header 'Host: evil.example' --header 'Accept-Language: en' $keys
        for _ in $(seq 1200); do synod status | grep -q 'open to everybody' && exit; sleep 0.1; done
        exit 1
    ");
    assert_eq!(statuses, "200 403");
}
