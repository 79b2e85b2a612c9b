//! Damaged logs whose entries no state has.

use super::*;

on_every_protocol! {
    members_with_damage_in_different_entries_recover_without_a_leader;
}

fn members_with_damage_in_different_entries_recover_without_a_leader(protocol: &str) {
    let (mut cluster, endpoints) = Cluster::of(protocol, 3).with_endpoints();
    for number in 0..40 {
        put_surely(&endpoints[0], &key(number), &value(number));
        // So each member writes each entry in a frame of its own.
        endpoints.iter().for_each(|endpoint| drop(get_surely(endpoint, &key(number))));
    }
    (0..3).for_each(|i| cluster.down(i));
    for i in 0..3 {
        let data_dir = &cluster.configs[i].data_dir;
        // As after a power loss, only the log has the writes.
        fs::remove_dir_all(data_dir.join("state")).expect("removed");
        flip_bit_of_value(files(&data_dir.join("log"), &[".log"]), 5 + 10 * i);
        cluster.up(i);
        if i == 0 {
            // Its state is older than before, and so are its users.
            let local = pb::RangeRequest { key: key(39).into(), serializable: true, ..Default::default() };
            assert!(range(&endpoints[0], &local).expect_err("refused").message.contains("damaged"));
        }
    }
    for endpoint in &endpoints {
        (0..40).for_each(|number| assert_eq!(get_surely(endpoint, &key(number)), Some(value(number))));
        until("the log is repaired", || integrity(endpoint).filter(|now| now["repairs"] == 1));
    }
}
