//! Queued messages, delivered messages, and the SMTP sessions that brought them.

use posthouse_proto::v1::{
    LetterPart, ListQueueRulesReply, MessageExportReply, MessageTraceReply, QuarantineReply, QuarantinedMessage,
    QueueChangeReply, QueueListReply, QueueRule, QueueShowReply, QueueSummaryReply, QueuedMessage, RelayGain, RuleHold,
    SessionLine, TraceEvent, TracedMessage,
};
use serde_json::json;

use super::*;
use crate::fake::refusal;

#[test]
fn a_silent_node_may_have_changed_its_messages() {
    let bench = Bench::new();
    let partly =
        QueueChangeReply { changed: 2, left: 1, unreachable: vec!["n3".into()], ..QueueChangeReply::default() };
    bench.fake.says("queue_bounce", Ok(partly));
    let ran = bench.run("queue bounce --domain x.example -y").exits(5);
    assert!(ran.err.contains("n3 did not answer: its messages may have been changed"), "{}", ran.err);
    let told = "2 messages returned to their senders\n1 message without a sender left alone; ";
    assert!(ran.out.starts_with(told), "{}", ran.out);
    assert_eq!(bench.run("queue bounce --domain x.example -y -o json").exits(5).json()["left"], 1);
    let two = QueueChangeReply { unreachable: vec!["n2".into(), "n3".into()], ..QueueChangeReply::default() };
    bench.fake.says("queue_hold", Ok(two));
    let ran = bench.run("queue hold --domain x.example -y").exits(5);
    assert!(ran.err.contains("n2, n3 did not answer: their messages may"), "{}", ran.err);
    // The error of a node is quoted.
    let failed = QueueChangeReply {
        unreachable: vec!["n2".into(), "n3".into()],
        errors: [("n3".to_owned(), "its spool has failed".to_owned())].into(),
        ..QueueChangeReply::default()
    };
    bench.fake.says("queue_bounce", Ok(failed));
    let ran = bench.run("queue bounce --domain x.example -y").exits(5);
    assert!(ran.err.contains("\nWhy    n2: no answer\n       n3: its spool has failed\n"), "{}", ran.err);
}

#[test]
fn a_release_names_the_rule_that_holds() {
    let bench = Bench::new();
    let rule = Some(QueueRule { id: 57, what: "hold messages to x.example".into(), ..QueueRule::default() });
    let held_by_rules = vec![RuleHold { rule, messages: 8 }];
    bench.fake.says("queue_release", Ok(QueueChangeReply { held_by_rules, ..QueueChangeReply::default() }));
    let out = bench.run("queue release --domain x.example --dry-run").exits(0).out;
    for part in ["0 messages would be released", "rule 57 keeps holding 8 messages", "queue rules cancel 57"] {
        assert!(out.contains(part), "{out}");
    }
    let object = bench.run("queue release --domain x.example -o json").exits(0).json();
    assert_eq!(object["held_by_rules"][0]["messages"], 8);
}

/// Runs `line`, and answers `method` with `page` for longer than a command may work without progress output, then with
/// `last`.
fn run_long<T: Clone + Send + 'static>(bench: &Bench, line: &str, method: &'static str, page: T, last: T) -> Ran {
    bench.fake.says(method, Ok(page));
    let fake = bench.fake.clone();
    // Two more requests after two seconds leave time for progress output, even after a pause of the machine.
    let then = std::thread::spawn(move || {
        fake.until_asked(method, 1);
        std::thread::sleep(std::time::Duration::from_millis(2500));
        fake.until_asked(method, fake.asked(method).len() + 2);
        fake.says(method, Ok(last));
    });
    let ran = bench.run(line).exits(0);
    then.join().unwrap();
    ran
}

/// Checks progress output of a change to messages, for which `line` calls `method`.
fn change_says_how_far_it_is(line: &str, method: &'static str) {
    let bench = Bench::new();
    let last = QueueChangeReply { changed: 1000, ..QueueChangeReply::default() };
    let page = QueueChangeReply { more: [("n1".to_owned(), "01ABC".to_owned())].into(), ..last.clone() };
    let ran = run_long(&bench, line, method, page, last);
    assert!(ran.err.contains("000 messages so far"), "{}", ran.err);
    assert_eq!(bench.fake.asked(method).last().unwrap()["after"]["n1"], "01ABC");
}

#[test]
fn long_work_says_how_far_it_is() {
    change_says_how_far_it_is("queue hold --all", "queue_hold");
}

#[test]
fn who_sends_messages_again_hears_how_many_have_gone() {
    change_says_how_far_it_is("message resend --all --yes", "message_resend");
}

#[test]
fn an_export_says_how_far_it_is_beside_its_lines() {
    let bench = Bench::new();
    let message = TracedMessage { events: vec![TraceEvent::default()], ..TracedMessage::default() };
    let last = MessageExportReply { messages: vec![message], ..MessageExportReply::default() };
    let page = MessageExportReply { next: "01ABC".into(), ..last.clone() };
    let ran = run_long(&bench, "message export --all", "message_export", page, last);
    assert!(ran.err.contains(" lines so far") && !ran.out.contains("so far"), "{}", ran.err);
    assert_eq!(bench.fake.asked("message_export").last().unwrap()["after"], "01ABC");
}

#[test]
fn what_was_done_before_a_failure_is_said() {
    let bench = Bench::new();
    let more = [("n1".to_owned(), "01ABC".to_owned())].into();
    bench.fake.says("queue_hold", Ok(QueueChangeReply { changed: 1000, more, ..QueueChangeReply::default() }));
    let fake = bench.fake.clone();
    let then = std::thread::spawn(move || {
        // A second request shows that the first answer was received.
        fake.until_asked("queue_hold", 2);
        fake.says::<QueueChangeReply>("queue_hold", Err(refusal("PH-NODE-009", 9)));
    });
    let ran = bench.run("queue hold --all").exits(9);
    then.join().unwrap();
    assert!(ran.out.ends_with(",000 messages held\n") && ran.err.contains("PH-NODE-009"), "{}{}", ran.out, ran.err);

    // Here a repeated request would send the messages twice.
    let more = [("n1".to_owned(), "1.01ABC.2".to_owned())].into();
    bench.fake.says("message_resend", Ok(QueueChangeReply { changed: 1000, more, ..QueueChangeReply::default() }));
    let fake = bench.fake.clone();
    let then = std::thread::spawn(move || {
        fake.until_asked("message_resend", 2);
        fake.says::<QueueChangeReply>("message_resend", Err(refusal("PH-NODE-009", 9)));
    });
    let ran = bench.run("message resend --all --yes").exits(9);
    then.join().unwrap();
    assert!(ran.out.ends_with(",000 messages again\n"), "{}{}", ran.out, ran.err);
}

#[test]
fn deleting_messages_asks_first() {
    let bench = Bench::new();
    bench.fake.says("queue_delete", Ok(QueueChangeReply { changed: 2, ..QueueChangeReply::default() }));
    let ran = bench.run("queue delete --id 01ABC").exits(2);
    assert!(ran.err.contains("--yes"), "{}", ran.err);
    bench.run("queue delete --yes").exits(2);
    assert!(bench.fake.asked("queue_delete").is_empty());
    // `--node` is not a filter.
    let ran = bench.run("queue delete --domain partner.example --node n1 -y").exits(2);
    assert!(ran.err.contains("--on-node n1") && bench.fake.asked("queue_delete").is_empty(), "{}", ran.err);
    assert_eq!(bench.run("queue delete --id 01ABC -y").exits(0).out, "2 messages deleted\n");
    let gain = RelayGain {
        range: "10.1.0.0/16".into(),
        addresses: "65536".into(),
        before: "carve".into(),
        after: "wide".into(),
    };
    bench.fake.says("delete_connector", Ok(WriteReply { dry_run: true, gains: vec![gain], ..written() }));
    let ran = bench.run("connector delete scanners").exits(2);
    assert!(ran.err.contains("10.1.0.0/16") && ran.err.contains("may relay then"), "{}", ran.err);
    let asked = bench.fake.asked("delete_connector");
    assert!(asked.iter().all(|request| request["options"]["dry_run"] == json!(true)), "{asked:?}");
}

#[test]
fn part_of_the_cluster_is_printed_and_exits_five() {
    let bench = Bench::new();
    let mut reply =
        QueueSummaryReply { messages: 3, by_state: [("retry".to_owned(), 3)].into(), ..QueueSummaryReply::default() };
    bench.fake.says("queue_summary", Ok(reply.clone()));
    let value = bench.run("queue summary -o json").exits(0).json();
    assert_eq!((&value["messages"], &value["by_state"]), (&json!(3), &json!({"retry": 3})));
    reply.unreachable = vec!["n3".into()];
    bench.fake.says("queue_summary", Ok(reply));
    let ran = bench.run("queue summary -o json").exits(5);
    assert_eq!(ran.json()["messages"], json!(3));
    assert!(ran.problem()["message"].as_str().unwrap().contains("n3"));
}

#[test]
fn messages_that_move_to_another_node_are_not_called_gone() {
    let bench = Bench::new();
    let arriving = vec!["n3".to_owned()];
    let note = "messages of n3 may be missing: another node is taking them over";
    bench.fake.says("queue_summary", Ok(QueueSummaryReply { arriving: arriving.clone(), ..Default::default() }));
    assert!(bench.run("queue summary").exits(0).err.contains(note));
    assert_eq!(bench.run("queue summary -o json").exits(0).json()["arriving"], json!(["n3"]));
    bench.fake.says("queue_hold", Ok(QueueChangeReply { arriving: arriving.clone(), ..Default::default() }));
    let ran = bench.run("queue hold --domain partner.example").exits(0);
    assert!(ran.out.contains("0 messages held") && ran.err.contains(note), "{} {}", ran.out, ran.err);
    bench.fake.says("queue_list", Ok(QueueListReply { arriving: arriving.clone(), ..Default::default() }));
    let ran = bench.run("queue export --domain partner.example --to saved --dry-run").exits(5);
    assert!(ran.err.contains("messages of n3 may be missing"), "{}", ran.err);
    bench.fake.says("queue_show", Ok(QueueShowReply { arriving, ..Default::default() }));
    let ran = bench.run("queue show 0AXZCMJGR0C00").exits(3);
    assert!(
        ran.err.contains("perhaps it moves from n3 to another node") && !ran.err.contains("deleted"),
        "{}",
        ran.err
    );
}

/// A complete answer from all nodes.
fn traced_by_all(messages: Vec<TracedMessage>) -> MessageTraceReply {
    MessageTraceReply { messages, ..MessageTraceReply::default() }
}

#[test]
fn a_trace_without_a_match_exits_zero() {
    let bench = Bench::new();
    bench.fake.says("message_trace", Ok(MessageTraceReply::default()));
    let ran = bench.run("message trace --message-id x -o json").exits(0);
    assert_eq!(ran.json()["messages"], json!([]));
    assert_eq!(ran.err, "no message of the last day matches; --since looks further back\n");
    let message = TracedMessage {
        id: "01ABC".into(),
        client_ip: "127.0.31.7".into(),
        status: "delivered".into(),
        events: vec![TraceEvent { event: "accepted".into(), ..TraceEvent::default() }],
        ..TracedMessage::default()
    };
    bench.fake.says("message_trace", Ok(traced_by_all(vec![message])));
    let value = bench.run("message trace --since 2h -o json").exits(0).json();
    let message = &value["messages"][0];
    assert_eq!((&message["client_ip"], &message["events"][0]["event"]), (&json!("127.0.31.7"), &json!("accepted")));
    assert_eq!(bench.fake.asked("message_trace")[1]["since_secs"], json!(7200));
    // A message named by its id is found at any age.
    bench.run("message trace --id 01ABC").exits(0);
    let shown = bench.run("message show 01ABC").exits(0).out;
    assert!(shown.starts_with("01ABC  delivered\n") && shown.contains("127.0.31.7"), "{shown}");
    assert!(bench.fake.asked("message_trace")[2]["since_secs"].as_u64() > Some(30 * 86_400));
}

#[test]
fn each_message_is_one_json_line() {
    let bench = Bench::new();
    let message =
        |id: &str| TracedMessage { id: id.into(), subject: "one\r\n{two}".into(), ..TracedMessage::default() };
    let reply = traced_by_all(vec![message("01ABC"), message("01ABD")]);
    bench.fake.says("message_trace", Ok(MessageTraceReply { unreachable: vec!["n3".into()], ..reply }));
    let ran = bench.run("message trace -o jsonl").exits(5);
    let messages: Vec<Value> = ran.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((messages.len(), &messages[0]["id"], &messages[1]["id"]), (2, &json!("01ABC"), &json!("01ABD")));
    assert_eq!(messages[1]["subject"], "one\r\n{two}");
    assert!(ran.problem()["message"].as_str().unwrap().contains("n3"), "{}", ran.err);
}

#[test]
fn messages_beyond_the_limit_are_mentioned() {
    let bench = Bench::new();
    let queued = QueuedMessage { id: "01ABC".into(), ..QueuedMessage::default() };
    let listed = QueueListReply { messages: vec![queued], matched: 3, ..QueueListReply::default() };
    bench.fake.says("queue_list", Ok(listed));
    let traced = TracedMessage { id: "01ABC".into(), ..TracedMessage::default() };
    bench.fake.says("message_trace", Ok(traced_by_all(vec![traced])));
    for (line, note) in [("queue list", "1 of 3 shown; "), ("message trace", "the newest 1 shown; ")] {
        let ran = bench.run(&format!("{line} --limit 1 -o jsonl")).exits(0);
        assert_eq!(serde_json::from_str::<Value>(&ran.out).unwrap()["id"], "01ABC");
        assert!(ran.err.starts_with(note), "{}", ran.err);
    }
}

#[test]
fn a_long_queue_is_read_page_by_page() {
    let bench = Bench::new();
    let more = std::collections::HashMap::from([("n1".to_owned(), "01ABC".to_owned())]);
    let page = QueueSummaryReply { messages: 1000, more: more.clone(), ..QueueSummaryReply::default() };
    bench.fake.says("queue_summary", Ok(page.clone()));
    let fake = bench.fake.clone();
    let last = std::thread::spawn(move || {
        fake.until_asked("queue_summary", 2);
        fake.says("queue_summary", Ok(QueueSummaryReply { more: std::collections::HashMap::new(), ..page }));
    });
    let summary = bench.run("queue summary -o json").exits(0).json();
    last.join().unwrap();
    let asked = bench.fake.asked("queue_summary");
    assert_eq!(summary["messages"], json!(1000 * asked.len()));
    assert!(asked.iter().skip(1).all(|request| request["after"]["n1"] == "01ABC"), "{asked:?}");

    // The oldest message is first, whichever node has it, and messages that are not shown are counted.
    let message = |id: &str, node: &str, at: &str| QueuedMessage {
        id: id.into(),
        node: node.into(),
        received_at: at.into(),
        ..QueuedMessage::default()
    };
    let messages = vec![message("01ABD", "n2", "2026-08-02"), message("01ABC", "n1", "2026-08-01")];
    bench.fake.says("queue_list", Ok(QueueListReply { messages, matched: 2, more, ..QueueListReply::default() }));
    let ran = bench.run("queue list --limit 1 -o name").exits(0);
    assert_eq!((ran.out.as_str(), ran.err.as_str()), ("01ABC\n", "1 of 1,000 shown; --limit 1000 shows all\n"));
}

#[test]
fn tracking_is_read_until_no_newer_message_can_come() {
    let bench = Bench::new();
    let message = |id: &str| TracedMessage { id: id.into(), ..TracedMessage::default() };
    let page = |ids: &[&str], more: [(&str, &str); 2]| MessageTraceReply {
        more: more.map(|(node, place)| (node.to_owned(), place.to_owned())).into(),
        ..traced_by_all(ids.iter().map(|id| message(id)).collect())
    };
    // The first node has three messages already. The second is slower, and has searched a shorter period.
    let first = page(&["01AB5", "01AB8", "01AB9"], [("n1", "01AB5"), ("n2", "01AC0")]);
    bench.fake.says("message_trace", Ok(first));
    // Both nodes may have more messages, but none newer than the three.
    let second = page(&["01AB6", "01AB7"], [("n1", "01AB1"), ("n2", "01AB6")]);
    let fake = bench.fake.clone();
    let then = std::thread::spawn(move || {
        // A second request shows that the first answer was received.
        fake.until_asked("message_trace", 2);
        fake.says("message_trace", Ok(second));
    });
    let ran = bench.run("message trace --subject invoice --since 30d --limit 3 -o name").exits(0);
    then.join().unwrap();
    assert_eq!(ran.out, "01AB7\n01AB8\n01AB9\n");
    let asked = bench.fake.asked("message_trace");
    assert!(asked.iter().all(|request| request["in_pages"] == json!(true)), "{asked:?}");
    // The first node is not queried again.
    assert_eq!(asked[0]["after"], json!({}));
    assert!(asked.iter().skip(1).all(|request| request["after"] == json!({"n2": "01AC0"})), "{asked:?}");
}

#[test]
fn a_queue_rule_needs_a_filter() {
    let bench = Bench::new();
    let usage = bench.run("queue rules add hold").exits(2);
    assert!(usage.err.contains("the rule has no filter"), "{}", usage.err);
    bench.writes(&[]);
    bench.fake.says("queue_summary", Ok(QueueSummaryReply { messages: 12, ..QueueSummaryReply::default() }));
    bench.fake.says("add_queue_rule", Ok(written()));
    let made = bench.run("queue rules add hold --domain partner.example --for 2h --reason why -o json").exits(0).json();
    assert_eq!((&made["waiting"], &made["changed"]), (&json!(12), &json!(true)));
    let asked = &bench.fake.asked("add_queue_rule")[0];
    assert_eq!((&asked["action"], &asked["lasts_secs"]), (&json!("hold"), &json!(7200)));
    assert_eq!(asked["filter"]["domain"], json!("partner.example"));
    // Rules that return messages, or redirect or refuse all of them, ask for confirmation; a dry run does not.
    bench.run("queue rules add bounce --all").exits(2);
    bench.run("queue rules add redirect --all --to backup.example").exits(2);
    bench.run("queue rules add reject --all").exits(2);
    bench.run("queue redirect --all --to backup.example").exits(2);
    bench.run("queue rules add bounce --all --dry-run").exits(0);
    assert_eq!(bench.fake.asked("add_queue_rule").len(), 2);
    let rule = QueueRule { id: 41, ..QueueRule::default() };
    bench.fake.says("list_queue_rules", Ok(ListQueueRulesReply { rules: vec![rule], revision: 41 }));
    assert_eq!(bench.run("queue rules list -o name").exits(0).out, "41\n");
}

#[test]
fn messages_are_sent_again_page_by_page_and_only_on_purpose() {
    let bench = Bench::new();
    bench.run("message resend --yes").exits(2);
    bench.run("message resend --id 0123456789ABC").exits(2);
    assert!(bench.fake.asked("message_resend").is_empty(), "nobody said yes");
    let reply = QueueChangeReply { changed: 2, ids: vec!["a".into(), "b".into()], ..QueueChangeReply::default() };
    bench.fake.says("message_resend", Ok(reply));
    let sent = bench.run("message resend --to a@partner.example --since 2h --yes -o json").exits(0).json();
    assert_eq!(sent["changed"], json!(2));
    let asked = &bench.fake.asked("message_resend")[0];
    assert_eq!(asked["letters"]["recipient"], json!("a@partner.example"));
    let window = asked["until_ms"].as_i64().unwrap() - asked["since_ms"].as_i64().unwrap();
    assert!((7_199_000..=7_201_000).contains(&window), "{window}");
}

#[test]
fn changes_of_messages_take_no_revision_options() {
    let bench = Bench::new();
    let aside = QuarantinedMessage { id: "0123456789ABC".into(), ..Default::default() };
    bench.fake.says("queue_quarantine", Ok(QuarantineReply { messages: vec![aside], ..Default::default() }));
    for (command, method) in [
        ("queue retry --all", "queue_retry"),
        ("queue delete --all", "queue_delete"),
        ("queue bounce --all", "queue_bounce"),
        ("queue hold --all", "queue_hold"),
        ("queue release --all", "queue_release"),
        ("queue redirect --all --back", "queue_redirect"),
        ("queue quarantine release 0123456789ABC", "queue_quarantine"),
        ("message resend --all", "message_resend"),
    ] {
        for flag in ["--if-revision 7", "--wait", "--wait=5s", "--no-wait"] {
            let ran = bench.run(&format!("{command} --yes {flag}")).exits(2);
            assert!(ran.err.contains("unknown option"), "{command} {flag}: {}", ran.err);
        }
        if method != "queue_quarantine" {
            bench.fake.says(method, Ok(QueueChangeReply::default()));
        }
        bench.run(&format!("{command} --reason ticket-7 --dry-run --yes")).exits(0);
        let asked = bench.fake.asked(method);
        assert_eq!((asked.len(), &asked[0]["options"]["reason"]), (1, &json!("ticket-7")), "{command}");
        assert_eq!(asked[0]["options"]["dry_run"], json!(true), "{command}");
    }
}

#[test]
fn messages_are_looked_for_by_their_subject_and_by_how_far_they_came() {
    let bench = Bench::new();
    bench.fake.says("message_trace", Ok(MessageTraceReply::default()));
    bench.fake.says("message_export", Ok(MessageExportReply::default()));
    for (command, method) in [("message trace", "message_trace"), ("message export", "message_export")] {
        bench.run(&format!("{command} --from @corp.example --subject MFP-3 --status partial")).exits(0);
        let asked = bench.fake.asked(method);
        let messages = &asked[0]["letters"];
        assert_eq!((&messages["sender"], &messages["subject"]), (&json!("@corp.example"), &json!("MFP-3")));
        assert_eq!(messages["status"], json!("partial"));
        let ran = bench.run(&format!("{command} --status gone")).exits(2);
        assert!(ran.err.contains("deferred"), "{}", ran.err);
    }
}

#[test]
fn the_export_format_follows_the_output_format() {
    let bench = Bench::new();
    let events = vec![TraceEvent { event: "accepted".into(), ..TraceEvent::default() }];
    let message = TracedMessage { id: "01ABC".into(), events, ..TracedMessage::default() };
    let reply = MessageExportReply { messages: vec![message], ..MessageExportReply::default() };
    bench.fake.says("message_export", Ok(reply));
    for format in ["json", "jsonl"] {
        let line = bench.run(&format!("message export --all -o {format}")).exits(0).json();
        assert_eq!((line.as_object().unwrap().len(), &line["network-message-id"]), (30, &json!("01ABC")), "{format}");
    }
    for flags in ["", "-o jsonl --format csv"] {
        let log = bench.run(&format!("message export --all {flags}")).exits(0).out;
        assert!(log.starts_with("#Software: Posthouse\r\n"), "{flags}: {log}");
    }
}

#[test]
fn queue_show_has_attempts_and_content_on_request() {
    let bench = Bench::new();
    let message = QueuedMessage { id: "01ABC".into(), node: "n2".into(), ..QueuedMessage::default() };
    let shown = QueueShowReply { found: true, message: Some(message), ..QueueShowReply::default() };
    bench.fake.says("queue_show", Ok(shown.clone()));
    bench.run("queue show 01ABC").exits(0);
    let event = TraceEvent { event: "deferred".into(), reply: "451 greylisted".into(), ..TraceEvent::default() };
    let traced = TracedMessage { events: vec![event], ..TracedMessage::default() };
    bench.fake.says("message_trace", Ok(traced_by_all(vec![traced])));
    let message = b"Subject: x\r\n\r\nhello\r\n";
    let first = LetterPart { size: message.len() as u64, ..LetterPart::default() };
    bench.fake.says("queue_read", Ok(vec![first, LetterPart { data: message.to_vec(), ..LetterPart::default() }]));
    let ran = bench.run("queue show 01ABC --attempts --body").exits(0);
    assert!(ran.out.contains("451 greylisted") && ran.out.contains("\nSubject: x\n\nhello\n"), "{}", ran.out);
    assert_eq!((bench.fake.asked("queue_read")[0]["node"].as_str(), ran.err.as_str()), (Some("n2"), ""));
    let value = bench.run("queue show 01ABC --attempts --body -o json").exits(0).json();
    assert_eq!((&value["events"][0]["event"], &value["found"]), (&json!("deferred"), &json!(true)));
    assert!(value["letter"].as_str().unwrap().ends_with("hello\r\n"), "{value}");
    // The node finds the end of the header; the message itself is read only for `--body`.
    bench.fake.says("queue_show", Ok(QueueShowReply { header: "Subject: x\r\n".into(), ..shown }));
    let ran = bench.run("queue show 01ABC --headers").exits(0);
    assert!(ran.out.ends_with("\n\nSubject: x\n") && !ran.out.contains("hello"), "{}", ran.out);
    let asked: Vec<Value> = bench.fake.asked("queue_show").iter().map(|request| request["header"].clone()).collect();
    assert_eq!(asked, [false, false, false, true]);
}

#[test]
fn a_message_that_is_not_in_quarantine_is_named() {
    let bench = Bench::new();
    let message = QuarantinedMessage { id: "0123456789ABC".into(), reason: "it crashed".into(), ..Default::default() };
    bench.fake.says("queue_quarantine", Ok(QuarantineReply { messages: vec![message], ..Default::default() }));
    assert!(bench.run("queue quarantine list").exits(0).out.contains("it crashed"));
    bench.run("queue quarantine release 0123456789ABC").exits(0);
    let ran = bench.run("queue quarantine delete 0123456789ABC 0123456789ABD --yes").exits(3);
    assert!(ran.err.contains("not in quarantine: 0123456789ABD"), "{}", ran.err);
    assert_eq!(bench.fake.asked("queue_quarantine")[1]["verb"], json!("release"));
    // An id as people type it, which the cluster accepts.
    bench.run("queue quarantine release o123-456789abc").exits(0);
}

#[test]
fn a_dialogue_is_printed_line_by_line_and_one_session_ends_it() {
    let bench = Bench::new();
    let line = |session: &str, event: &str, data: &str| SessionLine {
        time: "2026-08-02T10:11:12.123Z".into(),
        node: "n2".into(),
        session_id: session.into(),
        event: event.into(),
        data: data.into(),
        ..SessionLine::default()
    };
    let lost = SessionLine { node: "n2".into(), lost: 7, ..SessionLine::default() };
    let lines = vec![
        line("A1", "<", "EHLO device\u{1b}[2J"),
        lost,
        line("B2", "<", "other"),
        line("A1", "-", ""),
        line("C3", "<", "later"),
    ];
    bench.fake.says("log_session", Ok(lines));
    let ran = bench.run("log session --source 10.0.0.0/8 --only-one --terse").exits(0);
    assert_eq!(ran.out, "< EHLO device\u{fffd}[2J\n-\n");
    assert!(ran.err.contains("7 lines of n2 are missing"), "{}", ran.err);
    assert_eq!(bench.fake.asked("log_session")[0]["source"], "10.0.0.0/8");
    // Without `--only-one` the command runs until the node ends.
    let ran = bench.run("log session --source 10.0.0.0/8 -o json").exits(5);
    let events: Vec<Value> = ran.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((events.len(), &events[1]["lost"], &events[2]["data"]), (5, &json!(7), &json!("other")));
    bench.run("log session").exits(2);
}
