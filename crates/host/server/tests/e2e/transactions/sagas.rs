//! Sagas on keyspaces: completed, compensated, paused and cancelled, and continued after an orchestrator
//! crash.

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
fn a_paused_step_can_be_resumed_and_a_saga_cancelled() {
    let (_cluster, endpoints) = cluster();
    bank(&endpoints[0], "bank1", &["a"]);
    bank(&endpoints[0], "bank2", &["b"]);
    let mut give = after(step("give", "bank2", "b", 1), &["take"]);
    give["waits-for-person"] = true.into();
    let steps = [step("take", "bank1", "a", -1), give];
    let first = begin(&endpoints[0], &steps);
    let second = begin(&endpoints[0], &steps);
    let paused = until_it_is(&endpoints[0], &first, "paused");
    assert_eq!(paused["steps"][1]["state"], "paused", "{paused}");
    let resume = |id: &str, step: &str| {
        surely(&endpoints[0], "POST", &format!("/v1/sagas/{id}/steps/{step}/resume"), &Value::Null)
    };
    assert_eq!(resume(&first, "take").code(), "not-paused");
    assert_eq!(resume(&first, "give").status, 200);
    until_it_is(&endpoints[0], &first, "done");
    until_it_is(&endpoints[0], &second, "paused");
    let cancel = |id: &str| surely(&endpoints[0], "POST", &format!("/v1/sagas/{id}/cancel"), &Value::Null);
    assert_eq!(cancel(&second).status, 200);
    until_it_is(&endpoints[0], &second, "compensated");
    assert_eq!((cancel(&second).code().as_str(), cancel("s99").status), ("too-late", 404));
    assert_eq!(
        (value(&endpoints[0], "bank1", "a"), value(&endpoints[0], "bank2", "b")),
        (json!("99"), json!("101"))
    );
}

#[test]
fn a_request_with_wait_returns_when_the_saga_has_ended_or_the_time_is_up() {
    let (_cluster, endpoints) = cluster();
    bank(&endpoints[0], "bank1", &["a"]);
    let mut take = step("take", "bank1", "a", -1);
    take["waits-for-person"] = true.into();
    let [_older, id, _newer] = [(); 3].map(|()| begin(&endpoints[0], &[take.clone()]));
    until_it_is(&endpoints[0], &id, "paused");
    let wait = |endpoint: &str, id: &str, time: &str| {
        surely(endpoint, "GET", &format!("/v1/sagas/{id}?wait={time}"), &Value::Null)
    };

    std::thread::scope(|scope| {
        let waiters = Vec::from_iter(endpoints.iter().map(|at| scope.spawn(|| wait(at, &id, "1h"))));
        assert_eq!(wait(&endpoints[0], &id, "300ms").json()["state"], "paused");
        surely(&endpoints[0], "POST", &format!("/v1/sagas/{id}/steps/take/resume"), &Value::Null);
        for waiter in waiters {
            assert_eq!(waiter.join().expect("a response").json()["state"], "done");
        }
    });

    assert_eq!(wait(&endpoints[1], &id, "1m").json(), saga(&endpoints[1], &id));
    assert_eq!(wait(&endpoints[1], "s99", "1m").code(), "saga-unknown");
    for invalid in ["", "30", "-1s", "soon"] {
        assert_eq!(wait(&endpoints[1], &id, invalid).code(), "malformed", "{invalid}");
    }
}

#[test]
fn invalid_saga_plans_are_refused_with_a_reason() {
    let (_cluster, endpoints) = cluster();
    bank(&endpoints[0], "bank1", &["a"]);
    surely(&endpoints[0], "PUT", "/v1/keyspaces/feed", &json!({"model": "causal"}));
    let plain = || step("take", "bank1", "a", -1);
    let with = |field: &str, value: Value| {
        let mut step = plain();
        step[field] = value;
        vec![step]
    };
    for (steps, code, why) in [
        (vec![], "plan", "a saga has 1 to 64 steps"),
        (vec![plain(), plain()], "plan", "two steps are called take"),
        (with("after", json!(["nothing"])), "plan", "take comes after nothing, which is not a step"),
        (with("after", json!(["a", "a"])), "plan", "name each earlier step once"),
        (with("after", json!(["take"])), "plan", "wait for each other: take"),
        (with("compensation", Value::Null), "plan", "take has no compensation and is before the pivot"),
        (with("service", json!("nobody")), "participant-unknown", "`nobody` is neither a keyspace"),
        (with("service", json!("feed")), "not-on-the-log", "the keyspace `feed` is causal"),
        (
            with("action", json!({"post": {"path": "/x"}})),
            "plan",
            "the action of take: the work of a keyspace has another form",
        ),
        (with("action", json!({"ops": [{"take": {}}]})), "operation", "`take` does not exist"),
        (with("name", json!("")), "plan", "is empty or too long"),
        (
            with("action", json!({"ops": [{"put": {"key": "k", "value": "${nobody/0}"}}]})),
            "plan",
            "the action of take: `${nobody/0}`: there is no step nobody",
        ),
        (
            with("action", json!({"ops": [{"get": {"key": "${take/0}"}}]})),
            "plan",
            "only its compensation can use it",
        ),
        (
            with("compensation", json!({"ops": [{"get": {"key": "${take/7}"}}]})),
            "plan",
            "the compensation of take: `${take/7}`: take has only the outputs ${take/0} to ${take/0}",
        ),
        (
            vec![plain(), step("give", "bank1", "${take/0}", 1)],
            "plan",
            "the action of give: `${take/0}`: give does not run after take: add take to its `after`",
        ),
        (
            with("action", json!({"ops": [{"add": {"key": "a", "by": 1, "at-least": "${take/0}"}}]})),
            "operation",
            "`at-least` is not a whole number",
        ),
        (
            with("action", json!({"ops": [{"add": {"key": "a", "by": "one"}}]})),
            "operation",
            "`by` is not a whole number",
        ),
        (
            with("action", json!({"ops": [{"put": {"key": "${take", "value": ""}}]})),
            "plan",
            "has no closing brace",
        ),
    ] {
        let refused = surely(&endpoints[0], "POST", "/v1/sagas", &json!({"name": "wrong", "steps": steps}));
        assert!([400, 404].contains(&refused.status), "{refused:?}");
        assert_eq!(refused.code(), code, "{refused:?}");
        assert!(refused.text.contains(why), "{refused:?}");
    }
    assert_eq!(
        surely(&endpoints[0], "GET", "/v1/sagas", &Value::Null).json(),
        json!({"sagas": [], "more": false})
    );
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

fn planned(name: &str, service: &str, action: Value, compensation: Value) -> Value {
    json!({"name": name, "service": service, "action": {"ops": action}, "compensation": {"ops": compensation}})
}

fn put(key: &str, value: &str) -> Value {
    json!({"put": {"key": key, "value": value}})
}

fn get(key: &str) -> Value {
    json!({"get": {"key": key}})
}

#[test]
fn outputs_of_a_step_are_used_by_later_steps_and_its_compensation() {
    let (_cluster, endpoints) = cluster();
    bank(&endpoints[0], "shop", &["price", "stock"]);
    bank(&endpoints[0], "bank1", &["ann"]);
    let prepared = run(
        &endpoints[0],
        &json!({"branches": [{"participant": "shop", "work": [
        put("owner", "ann"), put("price", "30"), {"put": {"key": "seal", "value": {"base64": "/wA="}}}]}]}),
    );
    assert_eq!(prepared.json()["decision"], "commit", "{prepared:?}");
    let look = planned(
        "look",
        "shop",
        json!([add("stock", -1), get("owner"), get("price"), get("seal")]),
        json!([add("stock", 1), put("undone", "price was ${look/1}")]),
    );
    let pay = |last: Value| {
        let mut actions = vec![
            json!({"add": {"key": "${look/0}", "by": "-${look/1}", "at-least": 0}}),
            put("paid/${look/0}", "${look/1} of $${price}"),
            put("seal", "${look/2}"),
            get("${look/0}"),
        ];
        actions.push(last);
        let undo =
            json!([{"add": {"key": "${look/0}", "by": "${look/1}"}}, {"delete": {"key": "paid/${look/0}"}}]);
        after(planned("pay", "bank1", actions.into(), undo), &["look"])
    };
    let id = begin(&endpoints[1], &[look.clone(), pay(put("left", "see the receipt"))]);
    let done = until_it_is(&endpoints[0], &id, "done");
    assert_eq!(done["steps"][0]["output"], json!(["ann", "30", {"base64": "/wA="}]), "{done}");
    assert_eq!(done["steps"][1]["output"], json!(["70"]), "{done}");
    let read = |service: &str, key: &str| value(&endpoints[2], service, key);
    assert_eq!(read("bank1", "ann"), "70");
    assert_eq!(read("bank1", "paid%2Fann"), "30 of ${price}");
    assert_eq!(read("bank1", "seal"), json!({"base64": "/wA="}));

    // If a later step is refused, each compensation can use the results of its own action and of earlier
    // steps.
    let fail = after(planned("fail", "bank1", json!([add("nobody", 1)]), json!([get("ann")])), &["pay"]);
    let id = begin(&endpoints[1], &[look, pay(put("left", "nothing")), fail]);
    until_it_is(&endpoints[0], &id, "compensated");
    assert_eq!(read("shop", "undone"), "price was 30");
    assert_eq!((read("shop", "stock"), read("bank1", "ann")), (json!("99"), json!("70")));
}

#[test]
fn a_missing_output_refuses_the_step_permanently() {
    let (mut cluster, endpoints) = cluster();
    bank(&endpoints[0], "shop", &["price"]);
    bank(&endpoints[0], "bank1", &["ann"]);
    let look = planned("look", "shop", json!([get("price"), get("nothing")]), json!([get("price")]));
    let large = "x".repeat(600_000);
    let made = surely(&endpoints[0], "PUT", "/v1/keyspaces/shop/keys/large", &json!({"value": large}));
    assert_eq!(made.status, 200, "{made:?}");
    let big = planned("look", "shop", json!([get("large")]), json!([get("price")]));
    for (first, work, why) in [
        (&look, put("k", "${look/1}"), "use: `${look/1}`: the output of that step does not have this part"),
        (&look, json!({"add": {"key": "ann", "by": "${look/0}.5"}}), "`100.5`, which is not an integer"),
        (&look, put("${look/0}${look/0}", "x"), ""),
        (&big, put("k", "${look/0}${look/0}"), "larger than 1048576 bytes"),
        (&big, put("${look/0}", "x"), "a key has 600000 bytes"),
    ] {
        let step = after(planned("use", "bank1", json!([work]), json!([get("ann")])), &["look"]);
        let id = begin(&endpoints[0], &[first.clone(), step]);
        let end = until("its end", || {
            Some(saga(&endpoints[0], &id))
                .filter(|saga| ["done", "compensated"].iter().any(|end| saga["state"] == *end))
        });
        let state = if why.is_empty() { "done" } else { "compensated" };
        assert_eq!(end["state"], state, "{end}");
        let message = end["why"].as_str().unwrap_or_default();
        assert!(message.contains(why), "{message}");
    }
    // A key reserved for Synod is refused, too. Otherwise a step could write its own marker and appear to be
    // done.
    let zero =
        surely(&endpoints[0], "PUT", "/v1/keyspaces/shop/keys/own", &json!({"value": "\u{0}saga-floor"}));
    assert_eq!(zero.status, 200, "{zero:?}");
    let look = planned("look", "shop", json!([get("own")]), json!([get("price")]));
    let step = after(planned("use", "bank1", json!([put("${look/0}", "9")]), json!([get("ann")])), &["look"]);
    let id = begin(&endpoints[0], &[look, step]);
    let undone = until_it_is(&endpoints[0], &id, "compensated");
    assert!(undone["why"].as_str().is_some_and(|why| why.contains("such keys are reserved")), "{undone}");
    // The next leader knows the reasons of the refusals, too.
    let leader = cluster.leader();
    cluster.down(leader);
    cluster.leader();
    let other = &endpoints[(leader + 1) % 3];
    assert_eq!(saga(other, &id)["why"], undone["why"]);
    assert_eq!(value(other, "bank1", "ann"), "100");
}

#[test]
fn a_step_can_read_a_large_value_of_control_characters() {
    let (_cluster, endpoints) = cluster();
    bank(&endpoints[0], "shop", &["price"]);
    // A million zero bytes.
    let zeros = json!({"put": {"key": "zeros", "value": {"base64": "AAAA".repeat(340_000)}}});
    let stored = run(&endpoints[0], &json!({"branches": [{"participant": "shop", "work": [zeros]}]}));
    assert_eq!(stored.json()["decision"], "commit", "{stored:?}");
    let look = planned("look", "shop", json!([get("zeros")]), json!([get("price")]));
    begin(&endpoints[0], &[look, after(step("pay", "shop", "price", 1), &["look"])]);
    until("the next step has acted", || (value(&endpoints[0], "shop", "price") == "101").then_some(()));
}

#[test]
fn a_service_cannot_be_unregistered_while_a_saga_uses_it() {
    let (_cluster, endpoints) = cluster();
    let described = json!({"kind": "http", "url": "http://127.0.0.1:1"});
    assert_eq!(surely(&endpoints[0], "PUT", "/v1/participants/shop", &described).status, 201);
    let call = json!({"post": {"path": "/order", "body": {}}});
    let order = json!({
        "name": "order", "service": "shop", "action": call, "compensation": call, "waits-for-person": true,
    });
    let id = begin(&endpoints[0], &[order]);
    let unregister = || surely(&endpoints[0], "DELETE", "/v1/participants/shop", &Value::Null);
    assert_eq!(unregister().code(), "participant-in-transaction");
    surely(&endpoints[0], "POST", &format!("/v1/sagas/{id}/cancel"), &Value::Null);
    until_it_is(&endpoints[0], &id, "compensated");
    assert_eq!(unregister().status, 200);
}
