//! Reports to senders and to `dsn_copy_to`.

use posthouse_outbound::fake::unused_address;
use posthouse_policy::route::RouteAuth;
use posthouse_smtp::mail::Ret;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn sender_gets_one_delay_and_one_failure_report() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let busy =
        FakeNextHop::start(&scope, FakeReplies { after_dot: "451 4.7.1 greylisted", ..FakeReplies::default() }).await;
    let home = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let back = only_for("corp.example", &home);
    let mut away = route(&[busy.addr], SendTls::Off);
    let test =
        TestQueue::start_with(dir.path(), vec![away.clone(), back.clone()], outbound(None), |settings, state| {
            settings.delay_notification_timeout = Duration::from_millis(300);
            let copy = "admins@corp.example".parse().unwrap();
            state.dsn_copy_to = vec![copy];
        })
        .await;
    test.put("printer@corp.example", &["x@x.example", "y@y.example"], MESSAGE).await;
    // A report that cannot be delivered causes no other report.
    test.put_report("z@x.example", "dsn", "<one@corp.example>").await;
    wait("the delay is reported", || !home.taken().is_empty()).await;
    away.retry.message_expiration_timeout_secs = Some(1);
    test.change_routes([away, back]);
    test.emptied().await;
    let reported: Vec<(String, Vec<String>)> = home
        .taken()
        .iter()
        .map(|taken| {
            let text = String::from_utf8(taken.data.clone()).unwrap();
            let subject = text.lines().find(|line| line.starts_with("Subject: ")).unwrap_or_default().to_owned();
            assert!(text.contains("greylisted") && taken.from.is_empty(), "{text}");
            assert!(text.contains("x@x.example") && text.contains("y@y.example"), "one report names both: {text}");
            (subject, taken.to.clone())
        })
        .collect();
    let printer = "printer@corp.example".to_owned();
    assert_eq!(reported.len(), 2, "{reported:?}");
    assert!(reported[0].0.contains("Delayed") && reported[0].1 == [printer.clone()], "{reported:?}");
    assert!(reported[1].0.contains("Undeliverable"), "{reported:?}");
    assert_eq!(reported[1].1, [printer, "admins@corp.example".to_owned()]);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_report_is_never_reported() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let routes = vec![route(&[hop.addr], SendTls::Off)];
    let test = TestQueue::start_with(dir.path(), routes, outbound(None), |_, state| {
        // The next hop rejects the second address. That failed report is not reported either.
        let copies = ["admins@corp.example", "refuse@corp.example"];
        state.dsn_copy_to = copies.iter().map(|copy| copy.parse().unwrap()).collect();
    })
    .await;
    // A report of this cluster, one that came back from outside, and one of another cluster.
    test.put_report("refuse@x.example", "dsn", "<one@corp.example>").await;
    for host in ["Relay.example", "relay.partner.example"] {
        test.put_report("refuse@x.example", "printers", &format!("<dsn.06EHP6V6Q4R5Y.1.0@{host}>")).await;
    }
    // A report of another cluster that was submitted with a login, and therefore has a sender.
    let sender = ReversePath::try_from("it@partner.example".to_owned()).unwrap();
    let to = ForwardPath::try_from("refuse@x.example".to_owned()).unwrap();
    let message_id = "<dsn.06EHP6V6Q4R5Y.2.0@relay.partner.example>".to_owned();
    let user = Some("relay".to_owned());
    test.put_new(MESSAGE, NewMessage { message_id, user, ..new_message(Envelope::new(sender, [to])) }).await;
    test.put("<>", &["refuse-too@x.example"], MESSAGE).await;
    wait("the message of a device is reported", || !hop.taken().is_empty()).await;
    test.emptied().await;
    let reported = hop.taken();
    assert_eq!(reported.iter().map(|taken| taken.to.clone()).collect::<Vec<_>>(), [["admins@corp.example"]]);
    let report = String::from_utf8(reported[0].data.clone()).unwrap();
    assert!(report.contains("refuse-too@x.example") && report.contains("has no sender"), "{report}");
    assert!(reported[0].from.is_empty(), "a report has no sender");
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn smart_host_with_login_gets_reports_from_postmaster() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let ehlo = "250-sink\r\n250-AUTH SCRAM-SHA-256\r\n250 8BITMIME";
    let service =
        FakeNextHop::start(&scope, FakeReplies { ehlo, password: Some("secret"), ..FakeReplies::default() }).await;
    let open = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let mut login = route(&[service.addr], SendTls::Off);
    login.auth = Some(RouteAuth {
        user: "relay".to_owned(),
        sealed_password: posthouse_policy::secret::SealedSecret("sealed".to_owned()),
        oauth: None,
    });
    let routes = vec![login, only_for("open.example", &open)];
    let test = TestQueue::start_with(dir.path(), routes, outbound(None), |_, state| {
        state.postmaster = Some("it@corp.example".parse().unwrap());
    })
    .await;
    for (hop, from, sender) in [(&service, "a@corp.example", "it@corp.example"), (&open, "a@open.example", "")] {
        test.put(from, &["refuse@x.example"], MESSAGE).await;
        wait("the report arrives", || !hop.taken().is_empty()).await;
        let report = hop.taken().remove(0);
        assert_eq!((&*report.from, &*report.to[0]), (sender, from));
        let text = String::from_utf8_lossy(&report.data);
        assert!(text.contains("From: Mail Delivery System <it@corp.example>\r\n"), "{text}");
    }
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_recipient_is_in_exactly_one_report() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let test = TestQueue::start(dir.path(), vec![route(&[hop.addr], SendTls::Off)], outbound(None)).await;
    let refused: Vec<String> = (0..300).map(|number| format!("refuse-{number:03}@x.example")).collect();
    let to = refused.iter().map(|path| ForwardPath::try_from(path.clone()).unwrap());
    let sender = ReversePath::try_from("printer@corp.example".to_owned()).unwrap();
    let envelope = Envelope { ret: Some(Ret::Full), ..Envelope::new(sender, to) };
    test.put_new(MESSAGE, new_message(envelope)).await;
    test.emptied().await;
    let reports: Vec<String> = hop.taken().into_iter().map(|taken| String::from_utf8(taken.data).unwrap()).collect();
    let lines = reports.iter().flat_map(|report| report.lines());
    let mut named: Vec<&str> = lines.filter_map(|line| line.strip_prefix("Final-Recipient: rfc822; ")).collect();
    named.sort_unstable();
    assert_eq!(named, refused);
    assert_eq!(reports.len(), 2);
    assert!(reports.iter().all(|report| report.contains("\r\nSubject: x\r\n")), "{reports:?}");
    let whole = reports.iter().filter(|report| report.contains("\r\nhello\r\n"));
    assert_eq!(whole.count(), 1, "only one report has the whole message");
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn success_is_reported_if_the_next_hop_will_not() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let telling = FakeNextHop::start(
        &scope,
        FakeReplies { ehlo: "250-sink\r\n250-8BITMIME\r\n250 DSN", ..FakeReplies::default() },
    )
    .await;
    let silent = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let home = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let routes = vec![
        only_for("telling.example", &telling),
        only_for("silent.example", &silent),
        only_for("corp.example", &home),
    ];
    let test = TestQueue::start(dir.path(), routes, outbound(None)).await;
    for (from, notify, to) in [
        ("tell@corp.example", Some("SUCCESS"), "x@telling.example"),
        ("tell@corp.example", Some("SUCCESS,FAILURE"), "x@silent.example"),
        ("ask-not@corp.example", None, "x@silent.example"),
        ("never@corp.example", Some("NEVER"), "refuse@silent.example"),
        ("delay@corp.example", Some("DELAY"), "refuse@silent.example"),
        ("tell@corp.example", Some("FAILURE"), "refuse@silent.example"),
    ] {
        let path = ForwardPath::try_from(to.to_owned()).unwrap();
        let mut envelope = Envelope::new(ReversePath::try_from(from.to_owned()).unwrap(), [path]);
        envelope.recipients[0].notify = notify.map(|words| words.parse().unwrap());
        test.put_new(MESSAGE, new_message(envelope)).await;
    }
    test.emptied().await;
    assert_eq!((telling.taken().len(), silent.taken().len()), (1, 2));
    let mut reported: Vec<(String, String)> = home
        .taken()
        .iter()
        .map(|taken| {
            let text = String::from_utf8(taken.data.clone()).unwrap();
            let action = text.lines().find(|line| line.starts_with("Action: ")).unwrap_or_default();
            (taken.to[0].clone(), action.to_owned())
        })
        .collect();
    reported.sort();
    let tell = |action: &str| ("tell@corp.example".to_owned(), action.to_owned());
    assert_eq!(reported, [tell("Action: failed"), tell("Action: relayed")]);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_smtputf8_is_reported_to_the_sender() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let test = TestQueue::start(dir.path(), vec![route(&[hop.addr], SendTls::Off)], outbound(None)).await;
    test.put("printer@corp.example", &["ü@x.example"], MESSAGE).await;
    wait("the report arrives", || !hop.taken().is_empty()).await;
    let taken = hop.taken();
    assert_eq!(taken[0].to, ["printer@corp.example"]);
    let report = String::from_utf8(taken[0].data.clone()).unwrap();
    assert!(report.contains("<ü@x.example>") && report.contains("does not offer SMTPUTF8"), "{report}");
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn delay_report_is_on_time_and_quotes_no_server() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let home = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let addr = unused_address();
    let mut dead = route(&[addr], SendTls::Off);
    dead.name = "internal-name".to_owned();
    (dead.retry.glitch_retry_interval_secs, dead.retry.delay_notification_timeout_secs) = (Some(3600), Some(1));
    let test = TestQueue::start(dir.path(), vec![dead, only_for("corp.example", &home)], outbound(None)).await;
    let id = test.put("printer@corp.example", &["x@x.example"], MESSAGE).await;
    wait("the delay is reported", || !home.taken().is_empty()).await;
    let report = String::from_utf8(home.taken()[0].data.clone()).unwrap();
    for words in
        ["\r\n    Reason:     connection refused\r\n", "\r\nDiagnostic-Code: X-Posthouse; connection refused\r\n"]
    {
        assert!(report.contains(words), "{words} is missing in\n{report}");
    }
    for internal in ["Remote-MTA", "127.0.0.1", "internal-name", " 451 ", "os error"] {
        assert!(!report.contains(internal), "{internal} is in\n{report}");
    }
    let waits = test.queue.show(id, false).await.unwrap().unwrap().listed;
    assert_eq!(waits.last_error, format!("{addr}: connection refused"));
    test.stop().await;
    scope.end();
}
