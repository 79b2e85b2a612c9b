//! Each story keeps its guarantee with the level that it needs, and breaks it one level below.

use std::process::Command;

fn tells_its_story(name: &str) {
    let output = Command::new(env!("CARGO_BIN_EXE_uses")).arg(name).output().expect("the program starts");
    let told = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{told}\n{}", String::from_utf8_lossy(&output.stderr));
    let kept = told.find("=> kept").expect("the first half keeps the promise");
    let broken = told.find("=> BROKEN").expect("the second half breaks it");
    assert!(kept < broken, "{told}");
}

#[test]
fn one_person_has_a_unique_name() {
    tells_its_story("unique_name");
}

#[test]
fn one_worker_leads() {
    tells_its_story("leader_election");
}

#[test]
fn a_fenced_lock_loses_no_write_of_its_holder() {
    tells_its_story("lock");
}

#[test]
fn a_name_service_stays_open() {
    tells_its_story("name_service");
}

#[test]
fn a_cache_comes_to_show_the_newest() {
    tells_its_story("cache");
}

#[test]
fn a_feed_shows_no_reply_without_its_post() {
    tells_its_story("social_feed");
}
