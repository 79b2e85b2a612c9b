# Everyday commands; `just --list` shows them. Nothing here is needed to build or test.

# The demo: a live cluster and the laboratory.
demo:
    cargo run

# The static web site, in target/site.
site:
    bash crates/page/site/build.sh

# The manual alone, in target/site/manual.
manual:
    python3 crates/page/site/manual/build.py

# The test command.
test:
    cargo test --workspace

# The tests with clusters, browsers and other servers.
e2e:
    bash .ci/run e2e

# What must hold before a change lands.
ci:
    bash .ci/run

# Ten thousand simulated runs under faults.
campaign seeds="10000":
    CARGO_PROFILE_RELEASE_OVERFLOW_CHECKS=true cargo run --release -- sim --protocol raft --nodes 5 --seeds {{seeds}}

# Format and lint.
tidy:
    cargo fmt --all
    cargo clippy --workspace --all-targets -- -D warnings

# Licences, sources and known vulnerabilities of the dependencies, with `cargo install cargo-deny`.
audit:
    cargo deny --all-features --locked check
