//! Runs a test under the real harness, which captures its output, and reads what the user would see.

use std::path::Path;
use std::process::Command;

/// Environment variable with the need of [`subject`].
const NEED: &str = "SYNOD_SKIP_TEST_NEEDS";

/// The test that the others run in a process of its own.
#[test]
fn subject() {
    match std::env::var(NEED).as_deref() {
        Ok("kernel") => synod_testkit::unavailable("the kernel is too old. Use a newer one"),
        Ok(program) => assert_eq!(synod_testkit::has(program), program != "etcdctl"),
        Err(_) => {}
    }
}

/// Runs [`subject`] with only the folder of this program in `PATH`. Returns true if it passed, and its
/// output.
fn run(need: &str, variables: &[(&str, &str)]) -> (bool, String) {
    let program = std::env::current_exe().expect("this program");
    let output = Command::new(&program)
        .args(["--exact", "subject"])
        .env_remove("SYNOD_REQUIRE_TOOLS")
        .env_remove("RUST_TEST_NOCAPTURE")
        .env("PATH", program.parent().expect("a folder"))
        .env(NEED, need)
        .envs(variables.iter().copied())
        .output()
        .expect("it runs");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn a_missing_program_is_shown_with_the_test_and_the_package() {
    for threads in ["1", "8"] {
        let (has_passed, text) = run("etcdctl", &[("RUST_TEST_THREADS", threads)]);
        let notice = "SKIPPED subject: etcdctl is not installed. On Debian: apt-get install etcd-client\n";
        assert!(has_passed && text.contains(notice), "{text}");
    }
}

#[test]
fn an_installed_program_gives_no_notice() {
    let program = std::env::current_exe().expect("this program");
    let name = Path::file_name(&program).and_then(|name| name.to_str()).expect("a name");
    let (has_passed, text) = run(name, &[("SYNOD_REQUIRE_TOOLS", "1")]);
    assert!(has_passed && text.contains("1 passed") && !text.contains("SKIPPED"), "{text}");
}

#[test]
fn a_missing_program_fails_the_test_if_tools_are_required() {
    let (has_passed, text) = run("etcdctl", &[("SYNOD_REQUIRE_TOOLS", "1")]);
    assert!(!has_passed && text.contains("apt-get install etcd-client"), "{text}");
}

#[test]
fn a_missing_feature_of_the_kernel_is_shown_and_never_required() {
    let (has_passed, text) = run("kernel", &[("SYNOD_REQUIRE_TOOLS", "1")]);
    assert!(has_passed && text.contains("SKIPPED subject: the kernel is too old"), "{text}");
}
