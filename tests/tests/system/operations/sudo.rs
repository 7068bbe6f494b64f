//! Who owns the files that `sudo posthousectl` writes.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::Path;

use posthouse_tests::needs::Ability;
use posthouse_tests::{Ctl, Device, TestCluster, free_port, needs, repository};

const CALLER: (u32, u32) = (4711, 4712);
const ROOT: (u32, u32) = (0, 0);

#[test]
#[ignore = "extended: needs root"]
fn new_files_belong_to_the_caller_of_sudo() {
    needs!(Ability::Root, "setpriv");
    let cluster = TestCluster::one_node();
    let ctl = cluster.own_ctl(0);
    ctl.says(&format!("route add waits.example --to 127.0.0.1:{}", free_port()), 0, &[]);
    cluster.wait_healthy();
    Device::new("127.0.31.7", cluster.nodes[0].smtp).send("scan", "anna@waits.example");
    fs::write(cluster.path().join("phrase"), "a-password-of-the-backup").unwrap();
    symlink(repository().join("ctl/tests/import"), cluster.path().join("samples")).unwrap();
    let within = |ctl: Ctl, dir: &str, words: &str| {
        let env = ["env".to_owned(), format!("--chdir={}", cluster.path().join(dir).display())];
        ctl.under(env.into_iter().chain(words.split(' ').map(str::to_owned)).collect())
    };
    let sudo = |ctl, dir| within(ctl, dir, &format!("SUDO_UID={} SUDO_GID={}", CALLER.0, CALLER.1));

    for (name, owner, mode, expected) in
        [("home", CALLER, 0o755, CALLER), ("tmp", ROOT, 0o1777, CALLER), ("etc", ROOT, 0o755, ROOT)]
    {
        let dir = cluster.path().join(name);
        fs::create_dir(&dir).unwrap();
        chown(&dir, Some(owner.0), Some(owner.1)).unwrap();
        fs::set_permissions(&dir, fs::Permissions::from_mode(mode)).unwrap();
        let ctl = sudo(cluster.own_ctl(0), name);
        ctl.says(&format!("user add ben-{name} --role admin --out ben.toml"), 0, &[]);
        ctl.says(&format!("api-token create tickets-{name}"), 0, &[]);
        ctl.says("backup create backup --passphrase-file ../phrase", 0, &[]);
        // The second round finds the files of the first.
        for round in ["first", "second"] {
            ctl.says("export --out deep/relay.d/", 0, &[]);
            ctl.says("queue export --domain waits.example --out messages", 0, &["1 messages"]);
            ctl.says("message export --all --since 1h --out tracking.csv", 0, &[]);
            ctl.says("import clients ../samples/logs/ex02 --out clients.csv", 0, &[]);
            let add = format!("--config-dir config/posthouse context add {round} --from-file ben.toml");
            sudo(Ctl::new(&[]), name).says(&add, 0, &[]);
        }
        assert_all_belong_to(&dir, expected);
        assert_eq!(owner_of(&dir), owner);
        assert_eq!(dir.join("ben.toml").metadata().unwrap().mode() & 0o777, 0o600);
    }

    let home = cluster.path().join("home");
    let ctl = sudo(cluster.own_ctl(0), "home");
    fs::write(home.join("old.csv"), "").unwrap();
    symlink("../etc", home.join("link")).unwrap();
    for file in ["old.csv", "link/new.csv"] {
        ctl.says(&format!("message export --all --since 1h --out {file}"), 0, &[]);
        ctl.says(&format!("import clients ../samples/logs/ex02 --out {file}"), 0, &[]);
        assert_eq!(owner_of(&home.join(file)), ROOT, "{file}");
    }

    // Without its capabilities, root cannot read the caller's files.
    let other = within(Ctl::new(&["--config-dir", "../other"]), "home", "setpriv --bounding-set=-all --inh-caps=-all");
    for line in ["context add prod --from-file ben.toml", "backup verify backup"] {
        other.says(line, 8, &["cannot be read", "Permission denied", "check the owner"]);
    }
}

fn assert_all_belong_to(dir: &Path, owner: (u32, u32)) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        assert_eq!(owner_of(&path), owner, "{}", path.display());
        if path.is_dir() {
            assert_all_belong_to(&path, owner);
        }
    }
}

fn owner_of(path: &Path) -> (u32, u32) {
    let found = path.metadata().unwrap();
    (found.uid(), found.gid())
}
