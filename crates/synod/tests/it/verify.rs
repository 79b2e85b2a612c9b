//! `synod verify`, and repairs in `synod status`.

use crate::support::Demo;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

fn damage(path: &Path) {
    let file = fs::File::options().write(true).open(path).expect("it exists");
    file.write_all_at(b"rot", 20).expect("written");
}

#[test]
fn damage_is_found_in_a_running_cluster_and_in_a_stopped_directory() {
    let demo = Demo::steady("verify");
    demo.surely(&["put", "k", "v"]);
    let one = demo.endpoints.split(',').next().expect("an endpoint");
    let output = demo.surely(&["verify", "--endpoints", one]);
    assert_eq!(output.trim(), "n1  intact\nn2  intact\nn3  intact");

    let data_dir = demo.data_dir("n2");
    damage(&data_dir.join("log/00000001.log"));
    let (code, output, _) = demo.synod_said(&["verify", "--timeout", "60s"]);
    assert!(code == 1 && output.contains("n2  repaired") && output.contains("n3  intact"), "{output}");
    demo.eventually("a finding", || demo.synod(&["status"]).1.contains("n2 has repaired").then_some(()));

    let arguments = ["verify", data_dir.to_str().expect("text")];
    assert_eq!(demo.synod_said(&arguments).0, 4, "the directory is in use");
    demo.act("kill", "n2");
    demo.eventually("it is intact", || demo.synod_said(&arguments).1.contains("is intact").then_some(()));
    damage(&data_dir.join("state/root-a"));
    let (code, output, _) = demo.synod_said(&arguments);
    assert!(code == 1 && output.contains("root-a"), "{output}");
    let (code, output, _) = demo.synod_said(&["verify", "--timeout", "2s"]);
    assert!(code == 3 && output.contains("n2  unknown"), "{output}");
}
