//! After decoding, a message arrives as it was sent. `tests/content` writes the messages, and Python decodes both ends.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use posthouse_tests::shells::powershell;
use posthouse_tests::tools::{JAVA_MAIL, tools};
use posthouse_tests::{Harm, TestCluster, needs, repository};

#[test]
fn each_part_arrives_as_it_was_sent() {
    relay(python(), 0, 25, &[]);
}

#[test]
#[ignore = "full: CI has each_part_arrives_as_it_was_sent"]
fn messages_of_real_clients_arrive_as_sent() {
    needs!("node", "java", JAVA_MAIL[0], JAVA_MAIL[1]);
    let mut writers = vec!["node write.cjs".to_owned(), format!("java -cp {} Write.java", JAVA_MAIL.join(":"))];
    let mut check = python();
    match powershell() {
        Some(shell) => {
            writers.push(format!("'{}' -NoProfile -File write.ps1", shell.get_program().display()));
            check.envs(shell.get_envs().filter_map(|(name, value)| Some((name, value?))));
        }
        None => needs::skip("the message of .NET needs pwsh, or micromamba to install it"),
    }
    relay(check, 25, std::env::var("POSTHOUSE_MESSAGES").map_or(150, |count| count.parse().unwrap()), &writers);
}

fn python() -> Command {
    Command::new(tools().join("venv/bin/python3"))
}

fn relay(mut python: Command, first_seed: u32, count: u32, writers: &[String]) {
    needs!("openssl", tools().join("venv/bin/dkimverify"));
    let cluster = TestCluster::one_node();
    cluster.ctl.says("connector set printers --binary-mime-enabled true", 0, &[]);
    let mut check = python
        .current_dir(repository().join("tests/content"))
        .args(["-B", "check.py"])
        .args([cluster.smtp.port().into(), first_seed, count].map(|number| number.to_string()))
        .args(writers)
        .env("NODE_PATH", tools().join("node_modules"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut ports = String::new();
    BufReader::new(check.stdout.as_mut().unwrap()).read_line(&mut ports).unwrap();
    for (number, port) in ports.split_whitespace().enumerate() {
        cluster.ctl.says(&format!("route add hop{number}.example --to 127.0.0.1:{port}"), 0, &[]);
    }
    Harm::Altered.rule_out(|| assert!(check.wait().unwrap().success(), "see the last seed above"));

    let reports = cluster.ctl.json(&["message", "trace", "--subject", "Report"]);
    let show = format!("message show {}", reports["messages"][0]["id"].as_str().unwrap());
    cluster.ctl.until_it_says(&show, "converted: 3 parts with long lines encoded");
}
