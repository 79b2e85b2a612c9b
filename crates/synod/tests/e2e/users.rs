//! Users, roles and logins on the command line.

use crate::support::Demo;

/// Runs a command, given as words with spaces between them, and returns its output. It must succeed.
fn run(demo: &Demo, command: &str) -> String {
    let (code, output, error) = demo.synod_said(&command.split(' ').collect::<Vec<_>>());
    assert_eq!(code, 0, "{command}: {error}");
    output
}

/// Adds a user with the password `secret`.
fn add_user(demo: &Demo, name: &str, role: &str) {
    let folder = tempfile::tempdir().expect("a directory");
    let file = folder.path().join("password");
    std::fs::write(&file, "secret\n").expect("written");
    run(demo, &format!("user create {name} --role {role} --password-file {}", file.display()));
}

#[test]
fn commands_need_a_user_once_permissions_are_checked() {
    let demo = Demo::steady("users");
    assert_eq!(demo.synod(&["put", "k", "1", "--user", "root:secret"]).0, 0, "nobody needs a user yet");
    add_user(&demo, "root", "root");
    run(&demo, "auth enable");
    let folder = tempfile::tempdir().expect("a directory");
    let file = folder.path().join("a.snapshot").display().to_string();
    for (arguments, expected) in [
        (&["get", "k"][..], "set --user or SYNOD_USER"),
        (&["get", "--etcd", "k"], "set --user or SYNOD_USER"),
        (&["status"], "set --user or SYNOD_USER"),
        (&["keyspace", "list"], "set --user or SYNOD_USER"),
        (&["snapshot", "save", &file], "set --user or SYNOD_USER"),
        (&["get", "--etcd", "k", "--user", "root:wrong"], "authentication failed"),
    ] {
        let (code, _, error) = demo.synod_said(arguments);
        assert!(code == 1 && error.contains(expected), "{code} {error}");
    }
    let (code, _, error) = demo.synod_said(&["get", "k", "--user", "secret"]);
    assert!(code == 1 && error.contains("a colon") && !error.contains("secret"), "{code} {error}");
    assert_eq!(demo.synod(&["get", "k", "--user", "root:secret"]), (0, "1\n".to_owned()));
    assert_eq!(demo.synod(&["snapshot", "save", &file, "--user", "root:secret"]).0, 0);
    let lock = ["lock", "run", "job", "--user", "root:secret", "--", "echo", "locked"];
    assert_eq!(demo.synod(&lock), (0, "locked\n".to_owned()));
    assert_eq!(demo.synod(&["lock", "show", "job", "--user", "root:secret"]).0, 1, "it was given back");
    let (code, _, error) = demo.synod_said(&["lock", "run", "job", "--", "echo", "locked"]);
    assert!(code == 1 && error.contains("set --user or SYNOD_USER"), "{code} {error}");
    let watch = ["watch", "k", "--limit", "1", "--user", "root:secret"];
    assert_eq!(demo.synod(&watch).1, "put k 1\n");
    run(&demo, "status --user root:secret");
    run(&demo, "member list --user root:secret");
    // The command outlasts its lease, which is renewed as the user.
    run(&demo, "lock run job --ttl 4s --user root:secret -- sleep 5");
}

#[test]
fn a_backup_user_saves_an_encrypted_backup_without_secrets_for_sasl() {
    synod_testkit::require("age");
    let demo = Demo::steady("backup-user");
    let folder = tempfile::tempdir().expect("a directory");
    let script = "set -e
        age-keygen -o key && echo secret > password && echo new > new
        synod user create root --role root --password-file password --sasl
        synod role create backup && synod role grant backup backups
        synod user create cron --role backup --password-file password
        synod auth enable
        export SYNOD_USER=cron:secret
        synod user passwd cron --password-file new --keep-old 1h
        synod snapshot save a.age --recipient $(age-keygen -y key)
        synod snapshot status a.age && exit 1
        synod get k && exit 1
        synod snapshot save - --from a.age | synod snapshot status - --identity key
        age --decrypt -i key -o plain a.age
        synod snapshot restore a.age --identity key --data-dir restored";
    let program = std::path::Path::new(env!("CARGO_BIN_EXE_synod"));
    let path = format!("{}:{}", program.with_file_name("").display(), std::env::var("PATH").expect("a path"));
    let mut bash = crate::documents::bash(script);
    let output = bash.current_dir(&folder).env("PATH", path).env("SYNOD_ENDPOINTS", &demo.endpoints).output();
    let output = output.expect("bash runs");
    assert!(output.status.success(), "{output:?}");
    assert!(
        String::from_utf8_lossy(&output.stdout).contains(r#"no SASL secret of the user "root""#),
        "{output:?}"
    );

    let plain = std::fs::read(folder.path().join("plain")).expect("a file");
    let secret = synod_zookeeper::sasl::secret("root", "secret");
    assert!(!plain.windows(secret.len()).any(|bytes| bytes == secret));
}

#[test]
fn a_role_from_the_command_line_decides_about_keyspaces_and_transactions() {
    let demo = Demo::steady("roles");
    run(&demo, "keyspace create till --consistency linearizable");
    run(&demo, "role create teller");
    run(&demo, "role grant teller keyspace till --prefix a/ --read --write");
    run(&demo, "role grant teller transactions --write");
    run(&demo, "role grant teller store --only k --read");
    let shown = "store --only 'k' --read\nkeyspace till --prefix 'a/' --read --write\ntransactions --write\n";
    assert_eq!(run(&demo, "role show teller"), shown);
    add_user(&demo, "ann", "teller");
    add_user(&demo, "root", "root");
    run(&demo, "auth enable");
    run(&demo, "put a/1 1 --keyspace till --user ann:secret");
    let transaction = ["txn", "run", "--at", "till", "add a/1 1", "--user", "ann:secret"];
    assert_eq!(demo.synod(&transaction).0, 0);
    let (code, _, error) = demo.synod_said(&["get", "b/1", "--keyspace", "till", "--user", "ann:secret"]);
    assert!(code == 1 && error.contains("`read` for the key `b/1` of the keyspace `till`"), "{error}");
    run(&demo, "role revoke teller transactions --user root:secret");
    assert_eq!(demo.synod(&transaction).0, 1);
    assert_eq!(run(&demo, "auth status --user root:secret"), "enabled\n");
    run(&demo, "auth disable --user root:secret");
    assert_eq!(run(&demo, "get a/1 --keyspace till"), "2\n");
}
