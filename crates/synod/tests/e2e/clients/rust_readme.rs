//! The examples of the Rust client's README.

#[path = "../../../../libraries/client/examples/tour.rs"]
#[allow(dead_code, reason = "the test replaces `main`")]
mod tour;

use super::{Cluster, TIMEOUT};
use crate::support::Demo;
use synod_client::{Client, Config, Login};
use tour::BankError;

#[test]
fn the_readme_quotes_the_tour() {
    let tour = include_str!("../../../../libraries/client/examples/tour.rs").replace("pub(crate) ", "");
    for block in include_str!("../../../../libraries/client/README.md").split("```").skip(1).step_by(2) {
        let (_, example) = block.split_once('\n').expect("a language");
        assert!(tour.contains(example), "{example}");
    }
}

#[tokio::test]
async fn the_examples_can_be_repeated_and_take_effect_once_although_responses_are_lost()
-> Result<(), BankError> {
    let cluster = Cluster::start(&["--lossy"]);
    let client = cluster.client();
    // The order moves money only in the first round.
    for balance in ["200", "300"] {
        tour::tour(&client).await?;
        assert_eq!(client.default_keyspace().get("tour/bob").await?, Some(balance.into()));
    }
    Ok(())
}

#[tokio::test]
async fn the_examples_work_in_reverse_order_without_the_rights_of_an_administrator() -> Result<(), BankError>
{
    let demo = Demo::with_options("rust-readme", &["--nodes", "1"]);
    let password = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&password, "secret").expect("written");
    let password = password.path().display();
    for command in [
        "role create app",
        "role grant app keyspace default --prefix tour/ --read --write",
        "role grant app store --prefix tour/scheduler/ --read --write",
        "role grant app transactions --write",
        "role grant app sagas --write",
        &format!("user create app --role app --password-file {password}"),
        &format!("user create root --role root --password-file {password}"),
        "auth enable",
    ] {
        demo.surely(&Vec::from_iter(command.split(' ').chain(["--timeout=60s"])));
    }

    let mut config = Config::new(demo.endpoints.split(','));
    config.login = Some(Login::new("app", "secret"));
    config.timeout = TIMEOUT;
    let client = Client::new(config)?;
    tour::locks(&client).await?;
    tour::sagas(&client).await?;
    tour::orders(&client).await?;
    tour::transactions(&client).await?;
    Ok(tour::keys(&client).await?)
}
