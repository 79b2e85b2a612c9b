//! The users of the first group apply in all groups.

use super::*;

#[test]
fn another_group_follows_the_users_of_the_first() {
    let ((_first, root), (_second, endpoints)) = (single(), Cluster::start(1).with_endpoints());
    root.create("bank", "linearizable");
    let ann = root.add_user("ann").at(&endpoints[0]);
    root.set("ann", &[keys("bank", "a", Type::Read)]);
    let form = json!({"members": [format!("http://{}", endpoints[0])], "clock-error-max-us": 1_000});
    until("it is added", || (root.status("POST", "/v1/groups", &form) == 200).then_some(()));
    assert_eq!(ann.nobody().get("/status").status, 401);

    // Redirects are not followed, so the second group decides.
    let expect = |client: &As, key: &str, status| {
        let read = || {
            client::exchange(
                &client.endpoint,
                "GET",
                &format!("/v1/keyspaces/bank/keys/{key}"),
                &client.headers(),
                "",
            )
        };
        until(&format!("{key}: {status}"), || (read()?.status == status).then_some(()));
    };
    expect(&ann, "a", 200);
    expect(&ann, "b", 403);
    expect(&ann.nobody(), "a", 401);
    root.set("ann", &[keys("bank", "b", Type::Read)]);
    expect(&ann, "b", 200);
    expect(&ann, "a", 403);
}
