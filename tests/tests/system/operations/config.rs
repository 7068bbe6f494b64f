//! The example files are valid, and errors in a file are reported with their position.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::process::Command;

use posthouse_tests::{binary, repository};

fn check(args: &[&str]) -> (i32, String) {
    let output = Command::new(binary("posthouse")).arg("check-config").args(args).output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    (output.status.code().unwrap(), String::from_utf8_lossy(&said).into_owned())
}

#[test]
fn the_example_files_are_accepted() {
    let node = repository().join("deploy/node.example.toml");
    let (code, said) = check(&["--config", node.to_str().unwrap()]);
    assert_eq!(code, 0, "{said}");
    let front = repository().join("deploy/front.example.toml");
    let (code, said) = check(&["--front", "--config", front.to_str().unwrap()]);
    assert_eq!(code, 0, "{said}");
}

#[test]
fn the_unit_creates_the_example_directories() {
    let read = |name: &str| std::fs::read_to_string(repository().join("deploy").join(name)).unwrap();
    let (example, unit) = (read("node.example.toml"), read("posthouse-node.service"));
    for (place, key) in
        [("/var/lib/", "StateDirectory="), ("/run/", "RuntimeDirectory="), ("/var/log/", "ReadWritePaths=-/var/log/")]
    {
        let (_, rest) = example.split_once(&format!("\"{place}")).unwrap();
        let line = format!("{key}{}", rest.split(['/', '"']).next().unwrap());
        assert!(unit.lines().any(|found| found == line), "{line}");
    }
}

#[test]
fn unknown_keys_are_refused_with_a_suggestion() {
    let dir = tempfile::tempdir().unwrap();
    for (example, from, to, place, args) in [
        ("node.example.toml", "listen = \"0.0.0.0:7180\"", "lisen = \"0.0.0.0:7180\"", "`lisen`", vec![]),
        ("front.example.toml", "rise = 2", "risse = 2", "`risse`", vec!["--front"]),
    ] {
        let text = std::fs::read_to_string(repository().join("deploy").join(example)).unwrap();
        assert!(text.contains(from));
        let line = text.lines().position(|line| line.starts_with(from)).unwrap() + 1;
        let path = dir.path().join(example);
        std::fs::write(&path, text.replace(from, to)).unwrap();
        let path = path.to_str().unwrap();
        let (code, said) = check(&[&args[..], &["--config", path]].concat());
        assert_eq!(code, 64, "{said}");
        for word in [&format!("{path}:{line}:1"), place, "did you mean"] {
            assert!(said.contains(word), "{word:?} is not in: {said}");
        }
    }
}

const NODE: &str = r#"[node]
name = "x1"
data_dir = "DIR"
fqdn = "x1.corp.example"
http = "127.0.0.1:14801"

[cluster]
listen = "127.0.0.1:14802"

[[smtp]]
listen = "127.0.0.1:14825"
service_port = 25

[log]
level = "info"
"#;

#[test]
fn usual_mistakes_are_refused_with_the_right_form() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    for (from, to, words) in [
        (r#""info""#, r#""verbose""#, "off, error, warn, info, debug, trace"),
        (r#""x1""#, "n1", "text needs quotes; write name = \"n1\""),
        ("[[smtp]]", "[smtp]", "write [[smtp]]"),
        (r#""127.0.0.1:14825""#, r#"":25""#, "such as listen = \"0.0.0.0:25\""),
        ("x1.corp.example", "x1 corp example", "node.fqdn"),
    ] {
        assert!(NODE.contains(from));
        std::fs::write(&path, NODE.replacen(from, to, 1)).unwrap();
        let (code, said) = check(&["--config", path.to_str().unwrap()]);
        assert!(code == 64 && said.contains(words), "{to}: {code} {said}");
    }
}

#[test]
fn a_taken_port_is_named_before_the_node_serves() {
    let dir = tempfile::tempdir().unwrap();
    let other_program = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = other_program.local_addr().unwrap().to_string();
    let text = NODE.replace("DIR", &dir.path().join("data").display().to_string()).replace("127.0.0.1:14825", &taken);
    let path = dir.path().join("node.toml");
    std::fs::write(&path, text.replace(":14801", ":0").replace(":14802", ":0")).unwrap();
    let path = path.to_str().unwrap();
    let (code, said) = check(&["--config", path]);
    assert!(code == 0 && said.contains(&taken) && said.contains("ss -ltnp"), "{code} {said}");
    let output = Command::new(binary("posthouse")).args(["node", "--config", path]).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(70) && said.contains(&taken) && said.contains("ss -ltnp"), "{said}");
}

#[test]
fn a_missing_file_is_named() {
    let (code, said) = check(&["--config", "/nowhere/node.toml"]);
    assert_eq!(code, 64);
    assert!(said.contains("/nowhere/node.toml"), "{said}");
}
