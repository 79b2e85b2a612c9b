//! Sagas on keyspaces: completed, compensated, and continued after a crash of the orchestrator.

use super::*;

fn step(name: &str, service: &str, key: &str, by: i64) -> Value {
    json!({
        "name": name, "service": service, "action": {"ops": [add(key, by), {"get": {"key": key}}]},
        "compensation": {"ops": [add(key, -by)]},
    })
}

fn after(mut step: Value, steps: &[&str]) -> Value {
    step["after"] = json!(steps);
    step
}

fn begin(endpoint: &str, steps: &[Value]) -> String {
    let begun = surely(endpoint, "POST", "/v1/sagas", &json!({"name": "transfer", "steps": steps}));
    assert_eq!(begun.status, 201, "{begun:?}");
    begun.json()["saga"].as_str().expect("a name").to_owned()
}

fn saga(endpoint: &str, id: &str) -> Value {
    surely(endpoint, "GET", &format!("/v1/sagas/{id}"), &Value::Null).json()
}

fn until_it_is(endpoint: &str, id: &str, state: &str) -> Value {
    until(state, || Some(saga(endpoint, id)).filter(|saga| saga["state"] == state))
}

#[test]
fn a_saga_completes_in_order_or_is_compensated_in_reverse() {
    let (_cluster, endpoints) = cluster();
    bank(&endpoints[0], "bank1", &["a"]);
    bank(&endpoints[0], "bank2", &["b"]);
    let id = begin(
        &endpoints[1],
        &[step("take", "bank1", "a", -30), after(step("give", "bank2", "b", 30), &["take"])],
    );
    let done = until_it_is(&endpoints[0], &id, "done");
    assert_eq!(done["name"], "transfer");
    assert_eq!(
        (&done["steps"][0]["state"], &done["steps"][0]["output"]),
        (&json!("done"), &json!(["70"])),
        "{done}"
    );
    assert_eq!(
        (value(&endpoints[2], "bank1", "a"), value(&endpoints[2], "bank2", "b")),
        (json!("70"), json!("130"))
    );

    let id = begin(
        &endpoints[1],
        &[step("take", "bank1", "a", -30), after(step("give", "bank2", "nobody", 30), &["take"])],
    );
    let undone = until_it_is(&endpoints[0], &id, "compensated");
    assert_eq!(undone["why"], "give: nobody does not exist");
    assert_eq!(
        (&undone["steps"][0]["state"], &undone["steps"][1]["state"]),
        (&json!("undone"), &json!("refused"))
    );
    assert_eq!(value(&endpoints[0], "bank1", "a"), "70");
    // Synod's internal markers are not listed.
    let keys = surely(&endpoints[0], "GET", "/v1/keyspaces/bank1/keys", &Value::Null).json();
    assert_eq!(keys["keys"], json!([{"key": "a", "value": "70"}]));
}

#[test]
fn sagas_continue_after_their_leader_stops_and_act_once() {
    let (mut cluster, endpoints) = Cluster::start(3).with_endpoints();
    bank(&endpoints[0], "bank1", &["a", "c"]);
    bank(&endpoints[0], "bank2", &["b", "d"]);
    let mut ids = Vec::new();
    for round in 0..12 {
        let to = if round % 3 == 2 { "nobody" } else { "b" };
        ids.push(begin(
            &endpoints[0],
            &[step("take", "bank1", "a", -1), after(step("give", "bank2", to, 1), &["take"])],
        ));
        if round % 4 == 3 {
            let leader = cluster.leader();
            cluster.down(leader);
            cluster.leader();
            cluster.up(leader);
            cluster.leader();
        }
    }
    for (round, id) in ids.iter().enumerate() {
        until_it_is(&endpoints[1], id, if round % 3 == 2 { "compensated" } else { "done" });
    }
    assert_eq!(
        (value(&endpoints[0], "bank1", "a"), value(&endpoints[0], "bank2", "b")),
        (json!("92"), json!("108"))
    );
}
