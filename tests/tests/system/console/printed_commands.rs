//! A device, a log or a colleague chooses a text, and an administrator pastes the command that Posthouse prints for it.
//! bash and PowerShell read the same words there, and run nothing else.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::process::Output;

use posthouse_tests::clients::visitor::{CONSOLE, Visitor};
use posthouse_tests::cluster::START;
use posthouse_tests::dice::Dice;
use posthouse_tests::shells::{hostile_text, split};
use posthouse_tests::{TestCluster, claims, needs, until};
use serde_json::Value;

use super::site::send;

/// Texts that go into each field.
const TEXTS: u8 = 12;
const LEFT_OUT: &str = "VALUE_LEFT_OUT";

struct Site {
    cluster: TestCluster,
    admin: Visitor,
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn printed_commands_run_only_what_they_show() {
    needs!("curl");
    let cluster = TestCluster::one_node_with(CONSOLE);
    cluster.ctl.ok(&["credential", "create", "erp", "--sender", "erp@corp.example", "--generate"]);
    // A log of Postfix has no port, so its logins are checked at port 25.
    cluster.ctl.ok(&["connector", "set", "default", "--auth", "optional"]);
    let admin = cluster.invited("anna", "admin");
    let mut site = Site { cluster, admin };
    claims! {
        site;
        any_text_stays_one_word,
        a_sender_in_a_log_is_no_shell_code,
        a_sender_never_becomes_a_pattern,
        a_command_with_a_gap_says_so_and_is_refused,
    }
}

impl Site {
    /// What a command prints with `-o json`, as an answer or as an error.
    fn json(&self, arguments: &[&str]) -> Value {
        let output = self.answered(&[&["-o", "json"], arguments].concat());
        serde_json::from_slice(if output.stdout.is_empty() { &output.stderr } else { &output.stdout }).unwrap()
    }

    /// Repeats a command while nodes of a busy machine do not answer in time.
    fn answered(&self, arguments: &[&str]) -> Output {
        until(START, "the cluster answers", || {
            Some(self.cluster.ctl.run(arguments)).filter(|output| !matches!(output.status.code(), Some(5 | 7)))
        })
    }

    /// Whether the cluster accepts the name. After a repetition the object may exist already.
    fn creates(&self, arguments: &[&str]) -> bool {
        matches!(self.answered(arguments).status.code(), Some(0 | 6))
    }

    /// The check of a log of Postfix in which `login` has sent a message from each of these senders.
    fn check_log(&self, login: &str, senders: &[&str]) -> Value {
        let lines = senders.iter().enumerate().map(|(id, sender)| {
            format!(
                "Dec 20 10:00:00 mx postfix/smtpd[1]: A{id}: client=unknown[10.30.4.11], sasl_method=LOGIN, sasl_username={login}\n\
                 Dec 20 10:00:00 mx postfix/qmgr[2]: A{id}: from=<{sender}>, size=300, nrcpt=1 (queue active)\n"
            )
        });
        let log = self.cluster.path().join("mail.log");
        std::fs::write(&log, lines.collect::<String>()).unwrap();
        self.json(&["import", "clients", log.to_str().unwrap(), "--check"])
    }

    fn page_commands(&self, path: &str, field: &str, text: &str) -> Vec<String> {
        let encoded: String = text.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let commands = self.admin.get(&format!("{path}?{field}={encoded}")).all_commands();
        commands.iter().map(|command| format!("posthousectl {command}")).collect()
    }

    /// The commands that are printed when `text` is in a field, by field.
    fn commands_for(&self, number: u8, text: &str) -> Vec<(&'static str, Vec<String>)> {
        let (device, listed) = (format!("127.0.45.{number}"), format!("10.45.0.{number}"));
        let is_atom = text.chars().all(|c| c.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~".contains(c));
        let local =
            if is_atom { text.to_owned() } else { format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\"")) };
        let (sender, recipient) = (format!("{local}@corp.example"), format!("{local}@partner.example"));
        let explain = |more: &[&str]| commands(&self.json(&[&["explain", "ip", &listed, "--tls"], more].concat()));
        let mut found = vec![
            ("sender in a log", commands(&self.check_log("shop", &[&sender, "shop@corp.example"]))),
            ("sender of a known login in a log", commands(&self.check_log("erp", &[&sender, "shop@corp.example"]))),
            ("sender of a login", explain(&["--port", "587", "--auth", "erp", "--from", &sender])),
            ("search in the console", self.page_commands("/messages", "subject", text)),
        ];
        // Spaces and commas end the name of a login in a log.
        if !text.contains(|c: char| c.is_whitespace() || c == ',') {
            found.push(("login in a log", commands(&self.check_log(text, &["shop@corp.example"]))));
        }
        if !text.contains('\n')
            && send(self.cluster.smtp, [&device, "mfp"], [&sender, &recipient], "Scan").starts_with("550")
        {
            self.cluster.ctl.until_it_says("device list --state refused", &format!("{device} "));
            found.push(("envelope of a device", self.page_commands("/devices", "address", &device)));
        }
        let create = ["credential", "create", text, "--sender", "a@corp.example", "--generate"];
        if self.creates(&create) {
            found.push(("name of a login", commands(&self.json(&create))));
            found.push(("name of a login", explain(&["--port", "587", "--auth", text, "--from", "b@corp.example"])));
        }
        let create = ["connector", "create", text, "--from", &listed, "--auth-mechanism", "basic_auth"];
        if self.creates(&create) {
            found.push(("connector in an error", commands(&self.json(&create))));
            found.push(("connector in status", commands(&self.json(&["status"])["warning_details"])));
            found.push(("connector in the console", self.page_commands("/connector", "name", text)));
            self.answered(&["connector", "delete", text, "--yes"]);
        }
        found
    }
}

/// The printed commands in an answer. Of a fix, the words before its command are left out.
fn commands(answer: &Value) -> Vec<String> {
    let of_field = |(name, value): (&String, &Value)| match (name.as_str(), value) {
        ("command" | "fix", Value::String(text)) => {
            Vec::from_iter(text.find("posthousectl ").map(|start| text[start..].to_owned()))
        }
        _ => commands(value),
    };
    match answer {
        Value::Object(fields) if fields.contains_key("remedies") => commands(&fields["remedies"]),
        Value::Object(fields) => fields.iter().flat_map(of_field).collect(),
        Value::Array(items) => items.iter().flat_map(commands).collect(),
        _ => Vec::new(),
    }
}

fn any_text_stays_one_word(site: &Site) {
    let mut dice = Dice::seeded("printed commands");
    let mut printed = Vec::new();
    for number in 1..=TEXTS {
        // Its ends show where a word was cut. Every field takes the first text.
        let inside = if number == 1 { "&".to_owned() } else { hostile_text(|sides| dice.roll(sides as u64) as usize) };
        let text = format!("qq{inside}zz");
        for (field, commands) in site.commands_for(number, &text) {
            printed.extend(commands.into_iter().map(|command| (field, text.clone(), command)));
        }
    }
    let lines: Vec<String> = printed.iter().map(|(.., command)| command.clone()).collect();
    let mut reached = std::collections::BTreeSet::new();
    for ((field, text, command), words) in printed.iter().zip(split(&lines)) {
        let is_part = |word: &&String| (word.contains("qq") || word.contains("zz")) && !word.ends_with(".password");
        for word in words.iter().filter(is_part) {
            assert!(word.contains(text), "{field}: {text:?} has become {word:?} in: {command}");
            reached.insert(*field);
        }
    }
    assert_eq!(reached.len(), 10, "only these fields have reached a command: {reached:?}");
}

fn a_sender_in_a_log_is_no_shell_code(site: &Site) {
    let checked = site.check_log("shop", &["\"x --sender ;touch made; --sender \"@corp.example", "shop@corp.example"]);
    let create = "posthousectl credential create shop --password-file shop.password --sender shop@corp.example";
    assert_eq!(checked["commands"], serde_json::json!([create]));
    assert!(checked.to_string().contains("1 sender is left out"), "{checked}");
}

fn a_sender_never_becomes_a_pattern(site: &Site) {
    for sender in ["*@corp.example", "\"*\"@corp.example", "\"a,@corp.example,b\"@corp.example", ""] {
        for login in ["erp", "shop"] {
            let checked = site.check_log(login, &[sender]);
            assert_eq!(checked["clients"][0]["verdict"], "refused", "{login} as {sender}: {checked}");
            assert_eq!(commands(&checked), [""; 0], "{login} as {sender}");
        }
    }
    let explain = "explain ip 10.30.4.11 --port 587 --tls --auth erp --from '*@corp.example'";
    assert!(!site.cluster.ctl.says(explain, 1, &["another sender"]).contains("credential set"));
}

fn a_command_with_a_gap_says_so_and_is_refused(site: &Site) {
    send(site.cluster.smtp, ["127.0.46.1", "mfp"], ["\"a';ni M10;#\"@corp.example", "a@partner.example"], "Scan");
    site.cluster.ctl.until_it_says("device list --state refused", "127.0.46.1");
    let page = site.admin.get("/devices?address=127.0.46.1");
    let command = format!("explain ip 127.0.46.1 --sender {LEFT_OUT} --recipient a@partner.example");
    assert_eq!(page.has(200, &["VALUE_LEFT_OUT stands for a value"]).all_commands()[0], command);
    site.cluster.ctl.says(&command, 2, &["VALUE_LEFT_OUT is not a value"]);
}
