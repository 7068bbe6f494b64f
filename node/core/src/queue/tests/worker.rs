//! Deliveries: routes, conversions, crashes and disk errors.

use posthouse_outbound::fake::unused_address;
use posthouse_policy::route::RouteAuth;
use posthouse_runtime::clock::now_ms;
use posthouse_storage::spool::QuarantineReason;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn message_that_crashes_twice_is_quarantined() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let mut poison = route(&[hop.addr], SendTls::Off);
    poison.name = "poison".to_owned();
    poison.address_spaces = vec!["poison.example".parse().unwrap()];
    poison.auth = Some(RouteAuth {
        user: "u".to_owned(),
        sealed_password: posthouse_policy::secret::SealedSecret("x".to_owned()),
        oauth: None,
    });
    let mut out = outbound(None);
    out.open_secret = Arc::new(|_| panic!("a message that no worker survives"));
    let test = TestQueue::start(dir.path(), vec![route(&[hop.addr], SendTls::Off), poison], out).await;
    let bad = test.put("a@corp.example", &["x@poison.example"], MESSAGE).await;
    for index in 0..10 {
        test.put("a@corp.example", &[&format!("r{index}@x.example")], MESSAGE).await;
    }
    test.emptied().await;
    assert_eq!(hop.taken().len(), 10);
    let aside = test.spool.quarantine().entries().await.unwrap();
    assert_eq!(aside.len(), 1);
    assert_eq!(aside[0].reason, QuarantineReason::Crashed { times: 2 });
    let trace = test
        .spool
        .tracking()
        .search(TrackingFilter { id: Some(bad), limit: 1, ..TrackingFilter::default() })
        .await
        .unwrap();
    assert!(trace[0].events.iter().any(|event| event.event.as_str() == "quarantined"));
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_returns_from_quarantine_during_its_attempt_is_sent_once() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let slow = FakeReplies { message_delay: Duration::from_secs(1), ..FakeReplies::default() };
    let hop = FakeNextHop::start(&scope, slow).await;
    let test = TestQueue::start(dir.path(), vec![route(&[hop.addr], SendTls::Off)], outbound(None)).await;
    let id = test.put("a@corp.example", &["x@x.example"], MESSAGE).await;
    wait("the next hop has the message", || test.queue.awaits_replies()).await;
    test.spool.quarantine().add(id, now_ms(), "the checksum is wrong").await.unwrap();
    test.queue.forget([id]);
    test.spool.quarantine().resolve(id, now_ms(), true, "admin").await.unwrap();
    wait("the next hop has replied", || !test.queue.awaits_replies()).await;
    test.emptied().await;
    test.stop().await;
    assert_eq!(hop.taken().len(), 1);
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_takeover_stops_each_attempt_of_a_message() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let late = |secs| FakeReplies { greeting_delay: Duration::from_secs(secs), ..FakeReplies::default() };
    let (first, second) = (FakeNextHop::start(&scope, late(2)).await, FakeNextHop::start(&scope, late(3)).await);
    let routes = vec![only_for("a.example", &first), only_for("b.example", &second)];
    let test = TestQueue::start(dir.path(), routes, outbound(None)).await;
    let id = test.put("a@corp.example", &["x@a.example", "x@b.example"], MESSAGE).await;
    wait("both attempts run", || test.queue.index().active() == 2).await;
    assert_eq!(test.queue.give_up(vec![id], true), [id]);
    wait("both attempts end", || test.queue.index().active() == 0).await;
    assert_eq!((first.taken().len(), second.taken().len()), (0, 0));
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_stores_the_results_of_a_mailing() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let routes = vec![only_for("a.example", &hop), only_for("b.example", &hop)];
    let test = TestQueue::start(dir.path(), routes, outbound(None)).await;
    // The result of a very long list takes all turns.
    let unrouted = test.put("a@corp.example", &["x@unrouted.example"], MESSAGE).await;
    let mut list = test.spool.records(vec![unrouted]).await.unwrap().remove(0);
    list.recipients = vec![list.recipients[0].clone(); 10_000];
    let turns = test.queue.shared.workload.rewrite(&list, 1).await.unwrap();

    let to = Vec::from_iter((0..20).map(|number| format!("r{number}@{}.example", ["a", "b"][number % 2])));
    let id = test.put("a@corp.example", &Vec::from_iter(to.iter().map(String::as_str)), MESSAGE).await;
    wait("both domains have the mailing", || hop.taken().len() == 2).await;
    assert!(test.queue.stop_new_attempts(Duration::from_secs(10)).await);
    assert!(test.spool.records(vec![id]).await.unwrap().is_empty());
    drop(turns);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn deferred_message_is_offered_to_a_standby() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let full =
        FakeNextHop::start(&scope, FakeReplies { to_mail: "452 4.3.1 disk full", ..FakeReplies::default() }).await;
    let standby = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let mut both = hourly(&full);
    both.smart_hosts.extend(route(&[standby.addr], SendTls::Off).smart_hosts);
    let test = TestQueue::start(dir.path(), vec![both], outbound(None)).await;
    test.put("a@corp.example", &["x@x.example"], MESSAGE).await;
    test.emptied().await;
    assert_eq!(standby.taken()[0].to, ["x@x.example"]);
    // A recipient that the standby rejects may be known to the first.
    let id = test.put("a@corp.example", &["refuse@x.example"], MESSAGE).await;
    wait("it waits", || test.queue.index().count(MessageState::Retry) == 1).await;
    let waits = test.queue.show(id, false).await.unwrap().unwrap().listed;
    assert!(waits.last_error.contains("452 4.3.1 disk full"), "{}", waits.last_error);
    // If the standby takes the message for others its reply counts, as a temporary one.
    let id = test.put("a@corp.example", &["refuse@x.example", "y@x.example"], MESSAGE).await;
    wait("one waits", || test.queue.index().count(MessageState::Retry) == 2).await;
    assert_eq!(standby.taken()[1].to, ["y@x.example"]);
    let waits = test.queue.show(id, false).await.unwrap().unwrap().listed;
    assert!(waits.last_error.contains("550 5.1.1 no such user"), "{}", waits.last_error);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_route_applies_to_the_next_message() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    // So long that a pause of the test machine lets few more pass.
    let message_delay = Duration::from_millis(500);
    let old = FakeNextHop::start(&scope, FakeReplies { message_delay, ..FakeReplies::default() }).await;
    let new = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let mut single = route(&[old.addr], SendTls::Off);
    // One connection could carry them all, for longer than the test machine may pause.
    (single.max_connections, single.max_messages_per_connection) = (1, 1000);
    let test = TestQueue::start(dir.path(), vec![single.clone()], outbound(None)).await;
    test.put_each("a@corp.example", (0..100).map(|index| format!("r{index}@x.example"))).await;
    wait("the old next hop has some", || old.taken().len() >= 2).await;
    // The route keeps its name and gets another smart host.
    single.smart_hosts = route(&[new.addr], SendTls::Off).smart_hosts;
    let before = old.taken().len();
    test.change_routes([single]);
    test.emptied().await;
    let (there, here) = (old.taken().len(), new.taken().len());
    assert_eq!(there + here, 100, "each message was sent once");
    assert!(there <= before + 6, "{there} messages went the old way, and {before} had before it changed");
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn message_is_converted_for_a_7_bit_next_hop() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let wide = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let narrow =
        FakeNextHop::start(&scope, FakeReplies { ehlo: "250-sink\r\n250 PIPELINING", ..FakeReplies::default() }).await;
    let home = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let to = |name: &str, hop: &FakeNextHop| {
        let mut route = route(&[hop.addr], SendTls::Off);
        (route.name, route.address_spaces) = (name.to_owned(), vec![name.parse().unwrap()]);
        route
    };
    let routes = vec![to("wide.example", &wide), to("narrow.example", &narrow), to("corp.example", &home)];
    let test = TestQueue::start(dir.path(), routes, outbound(None)).await;
    let mime = "MIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Transfer-Encoding: 8bit\r\n";
    let message = format!("{mime}\r\ngrün\r\n");
    test.put("a@corp.example", &["x@wide.example", "x@narrow.example"], message.as_bytes()).await;
    test.emptied().await;
    assert_eq!(wide.taken()[0].data, message.as_bytes());
    let narrowed = String::from_utf8(narrow.taken()[0].data.clone()).unwrap();
    assert!(narrowed.ends_with("quoted-printable\r\n\r\ngr=C3=BCn\r\n"), "{narrowed}");
    let untrue = format!("{}\r\ngrün\r\n", mime.replace("8bit", "x-uuencode"));
    test.put("a@corp.example", &["x@narrow.example"], untrue.as_bytes()).await;
    test.emptied().await;
    // The queue is empty for a moment between the message and its report.
    wait("the report arrives", || !home.taken().is_empty()).await;
    let report = String::from_utf8(home.taken()[0].data.clone()).unwrap();
    assert!(report.contains("5.6.3") && report.contains("8BITMIME"), "{report}");
    // A header that was declared with SMTPUTF8.
    let to: ForwardPath = "x@narrow.example".parse().unwrap();
    let envelope = Envelope::new("a@corp.example".parse().unwrap(), [to]);
    test.put_new("Subject: grün\r\n\r\nx = y\r\n".as_bytes(), new_message(Envelope { smtp_utf8: true, ..envelope }))
        .await;
    test.emptied().await;
    assert_eq!(narrow.taken()[1].data, b"Subject: =?utf-8?b?Z3LDvG4=?=\r\n\r\nx = y\r\n");
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn postmaster_mail_is_delivered_and_messages_returned() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let home = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let back = only_for("corp.example", &home);
    let routes = vec![route(&[unused_address()], SendTls::Off), back];
    let test = TestQueue::start_with(dir.path(), routes, outbound(None), |_, state| {
        state.postmaster = Some("admins@corp.example".parse().unwrap());
    })
    .await;
    test.put("a@x.example", &["postmaster"], MESSAGE).await;
    test.emptied().await;
    assert_eq!(home.taken()[0].to, ["admins@corp.example"]);
    test.put("printer@corp.example", &["x@x.example"], MESSAGE).await;
    wait("the message waits", || test.queue.len() == 1).await;
    let to_x = QueueFilter { domain: Some(Domain::parse("x.example").unwrap()), ..QueueFilter::default() };
    // Messages with a running attempt are left alone.
    for _ in 0..1000 {
        let ids = test.chosen(&to_x).await;
        if !test.queue.bounce(&ids, &to_x, "wrong printer", "admin", Run::Real).await.unwrap().is_empty() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    test.emptied().await;
    let report = String::from_utf8(home.taken()[1].data.clone()).unwrap();
    assert!(report.contains(" returned by an administrator: wrong printer"), "{report}");
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_to_postmaster_waits_for_an_address() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let routes = vec![route(&[hop.addr], SendTls::Off)];
    let test = TestQueue::start_with(dir.path(), routes, outbound(None), |settings, _| {
        settings.glitch_retry_interval = Duration::from_secs(3600);
    })
    .await;
    let id = test.put("a@x.example", &["postmaster", "root@relay.example"], MESSAGE).await;
    wait("the other has it", || hop.taken().len() == 1).await;
    wait("it waits", || test.queue.index().count(MessageState::Retry) == 1).await;
    let waits = test.queue.show(id, false).await.unwrap().unwrap().listed;
    assert_eq!(waits.recipients, ["postmaster"]);
    assert!(waits.last_error.contains("settings set postmaster="), "{}", waits.last_error);
    let mut state = test.view.borrow().state.clone();
    state.settings = Arc::new(Settings {
        postmaster: Some("admin@corp.example".parse().unwrap()),
        ..Settings::clone(&state.settings)
    });
    test.view.send_replace(Arc::new(StateView::build(state, 2, None)));
    test.emptied().await;
    let to: Vec<String> = hop.taken().into_iter().flat_map(|taken| taken.to).collect();
    assert_eq!(to, ["root@relay.example", "admin@corp.example"]);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn new_postmaster_gets_a_new_connection() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let old =
        FakeNextHop::start(&scope, FakeReplies { message_delay: Duration::from_millis(200), ..FakeReplies::default() })
            .await;
    let new = FakeNextHop::start_on(&scope, ([127, 0, 0, 2], old.addr.port()).into(), FakeReplies::default()).await;
    let mut by_mx = route(&[], SendTls::Off);
    (by_mx.mx, by_mx.max_connections) = (true, 1);
    let mut out = outbound(None);
    out.mx = MxRules { port: old.addr.port(), loopback_allowed: true };
    let test = TestQueue::start_with(dir.path(), vec![by_mx], out, |_, state| {
        state.postmaster = Some("admin@[127.0.0.1]".parse().unwrap());
    })
    .await;
    test.put("a@x.example", &["postmaster"], MESSAGE).await;
    wait("the first is on its way", || old.received.load(Ordering::SeqCst) == 1).await;
    let mut state = test.view.borrow().state.clone();
    state.settings = Arc::new(Settings {
        postmaster: Some("admin@[127.0.0.2]".parse().unwrap()),
        ..Settings::clone(&state.settings)
    });
    test.view.send_replace(Arc::new(StateView::build(state, 2, None)));
    test.put("a@x.example", &["postmaster"], MESSAGE).await;
    test.emptied().await;
    let to = |hop: &FakeNextHop| hop.taken().into_iter().flat_map(|taken| taken.to).collect::<Vec<_>>();
    assert_eq!((to(&old), to(&new)), (vec!["admin@[127.0.0.1]".to_owned()], vec!["admin@[127.0.0.2]".to_owned()]));
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn long_replies_are_shortened() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let long = format!("{}550 5.7.1 end", format!("550-5.7.1 {}\r\n", "x".repeat(490)).repeat(100));
    let hop = FakeNextHop::start(&scope, FakeReplies { after_dot: long.leak(), ..FakeReplies::default() }).await;
    let test = TestQueue::start(dir.path(), vec![route(&[hop.addr], SendTls::Off)], outbound(None)).await;
    let id = test.put("", &["x@x.example", "y@x.example"], MESSAGE).await;
    test.emptied().await;
    let trace = test
        .spool
        .tracking()
        .search(TrackingFilter { id: Some(id), limit: 1, ..TrackingFilter::default() })
        .await
        .unwrap();
    let replies: Vec<_> = trace[0].events.iter().filter(|event| !event.reply.is_empty()).collect();
    assert_eq!(replies.len(), 2);
    for event in replies {
        assert!(event.reply.starts_with("550 5.7.1 xxx") && event.reply.len() <= 512, "{}", event.reply.len());
    }
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_times_from_a_fast_clock_are_limited() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop =
        FakeNextHop::start(&scope, FakeReplies { after_dot: "451 4.7.1 greylisted", ..FakeReplies::default() }).await;
    let routes = || vec![route(&[hop.addr], SendTls::Off)];
    // A message that was deferred while the clock was an hour ahead looks like this.
    let test = TestQueue::start_with(dir.path(), routes(), outbound(None), |settings, _| {
        settings.glitch_retry_interval = Duration::from_secs(3600);
    });
    let test = test.await;
    test.put("a@corp.example", &["x@x.example"], MESSAGE).await;
    wait("it waits", || test.queue.index().count(MessageState::Retry) == 1).await;
    test.stop().await;
    hop.replies.lock().unwrap().after_dot = "250 2.0.0 taken";
    let test = TestQueue::start(dir.path(), routes(), outbound(None)).await;
    test.emptied().await;
    assert_eq!(hop.taken().len(), 1);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn deliveries_stop_when_the_disk_fails() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies { after_dot: "452 4.3.1 full", ..FakeReplies::default() }).await;
    let routes = || vec![route(&[hop.addr], SendTls::Off)];
    let test = TestQueue::start_with(dir.path(), routes(), outbound(None), |settings, _| {
        settings.glitch_retry_interval = Duration::from_secs(6);
    });
    let test = test.await;
    test.put_each("a@corp.example", (0..50).map(|index| format!("r{index}@x.example"))).await;
    let waits = || test.queue.index().count(MessageState::Retry) == 50;
    wait("all wait for their second attempt", waits).await;
    test.spool.break_writes();
    assert!(test.spool.begin().commit(new_message(Envelope::new(ReversePath::Null, []))).await.is_err());
    hop.replies.lock().unwrap().after_dot = "250 2.0.0 taken";
    tokio::time::sleep(Duration::from_secs(9)).await;
    // At most the messages that were being sent are delivered. They are sent again after a restart.
    let taken = hop.taken().len();
    assert!(taken <= 20, "{taken} messages were delivered and will be again");
    test.stop().await;
    let test = TestQueue::start(dir.path(), routes(), outbound(None)).await;
    test.emptied().await;
    assert_eq!(hop.taken().len(), 50 + taken, "each once more after the disk works again");
    test.stop().await;
    scope.end();
}
