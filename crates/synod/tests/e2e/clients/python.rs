//! Runs the tests of the Python package.

use super::{package, python};

/// Fails the test unless Python and these packages are installed.
pub(crate) fn require_python_with(packages: &[&str]) {
    let imports = [&["sys"], packages].concat().join(", ");
    let check = format!("import {imports}; assert sys.version_info >= (3, 11)");
    if !python().args(["-c", &check]).output().is_ok_and(|output| output.status.success()) {
        synod_testkit::not_installed(&format!("Python 3.11 or one of {packages:?}"));
    }
}

fn unittest(name: &str) {
    run_module(&["unittest", name]);
}

fn run_module(words: &[&str]) {
    require_python_with(&["httpcore2", "anyio"]);
    let output = python().arg("-m").args(words).current_dir(package("tests")).output().expect("python3 runs");
    print!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn the_client_and_its_documented_examples_work() {
    unittest("test_client");
}

#[test]
fn commits_have_results_and_waiting_calls_block_no_others() {
    unittest("test_commits");
}

#[test]
fn the_fixture_gives_each_test_a_cluster() {
    require_python_with(&["pytest"]);
    run_module(&["pytest", "-p", "no:cacheprovider", "-p", "no:synod", "test_fixture.py"]);
}

#[test]
fn the_client_survives_forks_threads_and_cancellation() {
    unittest("test_concurrency");
}

#[test]
fn the_job_queue_does_each_job_once_while_its_processes_and_members_are_killed() {
    unittest("test_jobs");
}

#[test]
fn only_an_output_becomes_a_reference_in_a_plan() {
    unittest("test_plans");
}

#[test]
fn the_barrier_works_on_sqlite() {
    require_python_with(&["aiosqlite", "greenlet", "sqlalchemy"]);
    unittest("test_barrier.Sqlite");
}

#[test]
fn the_barrier_works_on_postgres() {
    crate::database::binaries();
    require_python_with(&["asyncpg", "greenlet", "psycopg", "sqlalchemy"]);
    unittest("test_barrier.Postgres");
}

#[test]
fn a_bank_on_one_group_is_strictly_serializable_under_faults() {
    unittest("test_faults.Bank.test_one_group");
}

#[test]
#[ignore = "starts nine processes"]
fn a_bank_on_three_groups_is_strictly_serializable_under_faults() {
    unittest("test_faults.Bank.test_three_groups");
}

#[test]
fn the_tests_of_the_ticket_shop_pass() {
    require_python_with(&["httpcore2", "pytest"]);
    let mut pytest = python();
    // The package is not installed, so pytest does not find its plugin.
    pytest.args(["-m", "pytest", "-p", "synod.testing.plugin", "-p", "no:cacheprovider"]);
    pytest.env("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1").arg(package("../../examples/tickets"));
    let output = pytest.output().expect("python3 runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}
