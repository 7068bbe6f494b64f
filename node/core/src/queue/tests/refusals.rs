//! Refusals that are not about a message: none of them fails one, or uses up its retries.

use posthouse_policy::route::RouteAuth;
use posthouse_storage::spool::TrackingEventKind;

use super::*;

/// A route whose messages have a connection each, and would be retried after an hour.
fn separate(hop: &FakeNextHop) -> SendConnector {
    let mut separate = hourly(hop);
    separate.max_messages_per_connection = 1;
    separate
}

/// Waits until so many messages were refused, and so many others are kept back.
async fn settles(test: &TestQueue, refused: u64, kept_back: u64) {
    let counts = || {
        let index = test.queue.index();
        [MessageState::Retry, MessageState::Ready, MessageState::Active].map(|state| index.count(state))
    };
    wait("the messages wait", || counts() == [refused, kept_back, 0]).await;
}

async fn listed(test: &TestQueue) -> Vec<QueuedMessage> {
    test.queue.list(&QueueFilter { all: true, ..QueueFilter::default() }, 1000).await.unwrap().messages
}

#[tokio::test(flavor = "multi_thread")]
async fn a_next_hop_with_room_for_three_gets_all_soon() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let replies = FakeReplies { at_once: 3, message_delay: Duration::from_millis(10), ..FakeReplies::default() };
    let hop = FakeNextHop::start(&scope, replies).await;
    let test = TestQueue::start(dir.path(), vec![hourly(&hop)], outbound(None)).await;
    test.put_each("a@corp.example", (0..200).map(|index| format!("r{index}@x{index}.example"))).await;
    test.emptied().await;
    let received = hop.received.load(Ordering::SeqCst);
    assert!(received > 200, "the next hop refused nothing, the test shows nothing");
    assert!(received < 300, "{received} attempts for 200 messages");
    for message in
        test.spool.tracking().search(TrackingFilter { limit: 300, ..TrackingFilter::default() }).await.unwrap()
    {
        assert!(message.events.iter().all(|event| event.event != TrackingEventKind::Deferred), "{message:?}");
    }
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_used_quota_fails_no_message() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let after_dot = "554 5.2.0 STOREDRV.Submission.Exception:SubmissionQuotaExceededException";
    let hop = FakeNextHop::start(&scope, FakeReplies { after_dot, ..FakeReplies::default() }).await;
    let mut one_by_one = separate(&hop);
    one_by_one.max_connections = 1;
    let test = TestQueue::start(dir.path(), vec![one_by_one], outbound(None)).await;
    let first = test.put("a@corp.example", &["first@x.example"], MESSAGE).await;
    wait("the first one is refused", || test.queue.index().count(MessageState::Retry) == 1).await;
    test.put_each("b@corp.example", (0..20).map(|index| format!("r{index}@x.example"))).await;
    settles(&test, 2, 19).await;
    assert_eq!(hop.received.load(Ordering::SeqCst), 2, "one message shows that the other sender is refused too");
    let waiting = listed(&test).await;
    assert!(
        waiting.iter().all(|one| one.last_error.contains("the provider's daily quota is used up; ")),
        "{waiting:?}"
    );
    assert!(waiting.iter().all(|one| one.attempts == 0), "{waiting:?}");
    let traced = test.spool.tracking().search(TrackingFilter { id: Some(first), ..Default::default() }).await.unwrap();
    assert_eq!(traced[0].status, TrackingStatus::Deferred);

    // One message is tried at the request of an administrator, and the others follow.
    hop.replies.lock().unwrap().after_dot = "250 2.0.0 taken";
    assert_eq!(test.queue.retry(&[first], Run::Real), [first]);
    test.emptied().await;
    assert_eq!(hop.taken().len(), 21);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_that_is_told_at_the_login_fails_no_message() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let (ehlo, to_login) =
        ("250-sink\r\n250 AUTH SCRAM-SHA-256", "451 Authentication failed: Maximum credits exceeded");
    let replies = FakeReplies { ehlo, to_login, password: Some("another"), ..FakeReplies::default() };
    let hop = FakeNextHop::start(&scope, replies).await;
    let mut login = separate(&hop);
    login.max_connections = 1;
    login.auth = Some(RouteAuth {
        user: "relay".to_owned(),
        sealed_password: posthouse_policy::secret::SealedSecret("sealed".to_owned()),
        oauth: None,
    });
    let test = TestQueue::start(dir.path(), vec![login], outbound(None)).await;
    test.put("a@corp.example", &["first@x.example"], MESSAGE).await;
    wait("the login is refused", || test.queue.index().count(MessageState::Retry) == 1).await;
    test.put_each("b@corp.example", (0..5).map(|index| format!("r{index}@x.example"))).await;
    wait("the others wait", || test.queue.index().count(MessageState::Ready) == 5).await;
    let waiting = listed(&test).await;
    assert!(waiting.iter().all(|one| one.last_error.contains("the provider's credits are used up; ")), "{waiting:?}");
    assert!(waiting.iter().all(|one| !one.last_error.contains("--auth-user") && one.attempts == 0), "{waiting:?}");
    assert_eq!(hop.connections.load(Ordering::SeqCst), 1);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_sender_holds_only_its_own_messages() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let mut one_by_one = separate(&hop);
    one_by_one.max_connections = 1;
    let test = TestQueue::start(dir.path(), vec![one_by_one.clone()], outbound(None)).await;
    test.put("foreign@corp.example", &["first@x.example"], MESSAGE).await;
    wait("it is refused", || test.queue.index().count(MessageState::Retry) == 1).await;
    test.put_each("foreign@corp.example", (0..20).map(|index| format!("f{index}@x.example"))).await;
    test.put_each("right@corp.example", (0..20).map(|index| format!("r{index}@x.example"))).await;
    wait("the other sender's messages arrive", || hop.taken().len() == 20).await;
    wait("they leave the queue", || test.queue.len() == 21).await;
    settles(&test, 2, 19).await;
    assert_eq!(hop.received.load(Ordering::SeqCst), 22, "the provider would block the account");
    let waiting = listed(&test).await;
    assert_eq!(waiting.len(), 21);
    assert!(
        waiting.iter().all(|one| one.last_error.contains("the account may not send as this sender; ")),
        "{waiting:?}"
    );

    // A changed route is tried at once, as sparingly.
    one_by_one.comment = "corrected".to_owned();
    test.change_routes([one_by_one.clone()]);
    wait("two are tried", || hop.received.load(Ordering::SeqCst) >= 24).await;
    settles(&test, 2, 19).await;
    assert_eq!(hop.received.load(Ordering::SeqCst), 24);

    // With a sender that the account may use, they leave.
    one_by_one.rewrite_from = Some("right@corp.example".parse().unwrap());
    test.change_routes([one_by_one]);
    test.emptied().await;
    assert_eq!(hop.taken().iter().filter(|taken| taken.from == "right@corp.example").count(), 41);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_author_of_the_route_holds_all_after_two_senders() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let after_dot = "554 5.2.252 SendAsDenied; the login is not allowed to send as relay@corp.example";
    let hop = FakeNextHop::start(&scope, FakeReplies { after_dot, ..FakeReplies::default() }).await;
    let mut rewriting = separate(&hop);
    (rewriting.max_connections, rewriting.rewrite_from) = (1, Some("relay@corp.example".parse().unwrap()));
    let test = TestQueue::start(dir.path(), vec![rewriting], outbound(None)).await;
    let refused = || test.queue.index().count(MessageState::Retry);
    let first = test.put("a@corp.example", &["first@x.example"], MESSAGE).await;
    wait("the first sender is refused", || refused() == 1).await;
    test.put_each("a@corp.example", (0..5).map(|index| format!("a{index}@x.example"))).await;
    settles(&test, 2, 4).await;
    // It may be something in that message: another sender is tried.
    let second = test.put("b@corp.example", &["second@x.example"], MESSAGE).await;
    wait("the second sender is refused", || refused() == 3).await;
    test.put_each("c@corp.example", (0..5).map(|index| format!("c{index}@x.example"))).await;
    settles(&test, 3, 9).await;
    assert_eq!(hop.received.load(Ordering::SeqCst), 3, "the provider would block the account");

    hop.replies.lock().unwrap().after_dot = "250 2.0.0 taken";
    assert_eq!(test.queue.retry(&[first, second], Run::Real), [first, second]);
    test.emptied().await;
    assert_eq!(hop.taken().len(), 12);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_report_holds_no_other_message() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies { refuses_reports: true, ..FakeReplies::default() }).await;
    let mut rewriting = separate(&hop);
    rewriting.rewrite_from = Some("relay@corp.example".parse().unwrap());
    let test = TestQueue::start(dir.path(), vec![rewriting], outbound(None)).await;
    for number in 1..=2 {
        test.put_report("x@x.example", "dsn", &format!("<dsn.{number}@relay.example>")).await;
    }
    wait("a report is refused", || test.queue.index().count(MessageState::Retry) > 0).await;
    test.put_each("a@corp.example", (0..5).map(|index| format!("a{index}@x.example"))).await;
    wait("the others leave", || hop.taken().len() == 5).await;
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_goes_to_as_many_recipients_as_the_route_allows() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let ehlo = "250-sink\r\n250-8BITMIME\r\n250 LIMITS RCPTMAX=20";
    let hop = FakeNextHop::start(&scope, FakeReplies { ehlo, ..FakeReplies::default() }).await;
    let mut fifty = hourly(&hop);
    fifty.max_recipients_per_message = Some(50);
    let test = TestQueue::start(dir.path(), vec![fifty], outbound(None)).await;
    let to: Vec<String> = (0..130).map(|index| format!("r{index}@x.example")).collect();
    let to: Vec<&str> = to.iter().map(String::as_str).collect();
    test.put("a@corp.example", &to, MESSAGE).await;
    test.emptied().await;
    // The next hop's own limit is known after the first connection.
    assert_eq!(hop.taken().iter().map(|taken| taken.to.len()).collect::<Vec<_>>(), [50, 20, 20, 20, 20]);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sending_limit_fails_no_message() {
    const LIMIT: &str = "550 User has exceeded outgoing email quota";
    let usual = FakeReplies::default;
    for replies in [
        FakeReplies { greeting: LIMIT, ..usual() },
        FakeReplies { to_mail: LIMIT, ..usual() },
        FakeReplies { after_dot: LIMIT, ..usual() },
    ] {
        let (dir, scope) = (tempfile::tempdir().unwrap(), Scope::new());
        let hop = FakeNextHop::start(&scope, replies).await;
        let test = TestQueue::start(dir.path(), vec![separate(&hop)], outbound(None)).await;
        test.put_each("a@corp.example", (0..8).map(|index| format!("r{index}@x.example"))).await;
        while listed(&test)
            .await
            .iter()
            .filter(|one| one.state == MessageState::Retry && !one.last_error.is_empty())
            .count()
            < 8
        {
            assert_eq!(test.chosen(&QueueFilter { connector: Some("dsn".into()), ..Default::default() }).await, []);
            assert_eq!(test.spool.stats().messages, 8);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        *hop.replies.lock().unwrap() = usual();
        test.queue.outbound().health.forget();
        test.put("a@corp.example", &["new@x.example"], MESSAGE).await;
        test.emptied().await;
        assert_eq!(hop.taken().len(), 9);
        test.stop().await;
        scope.end();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_named_message_is_the_probe() {
    for after_dot in ["550 Daily user sending limit exceeded", "554 5.2.252 SendAsDenied"] {
        let (dir, scope) = (tempfile::tempdir().unwrap(), Scope::new());
        let hop = FakeNextHop::start(&scope, FakeReplies { after_dot, ..FakeReplies::default() }).await;
        let one_by_one = SendConnector { max_connections: 1, ..separate(&hop) };
        let test = TestQueue::start(dir.path(), vec![one_by_one], outbound(None)).await;
        test.put("a@corp.example", &["first@x.example"], MESSAGE).await;
        wait("it is refused", || test.queue.index().count(MessageState::Retry) == 1).await;
        test.put_each("a@corp.example", (0..5).map(|index| format!("r{index}@x.example"))).await;
        settles(&test, 2, 4).await;
        let named = test.put("a@corp.example", &["named@x.example"], MESSAGE).await;
        settles(&test, 2, 5).await;
        hop.replies.lock().unwrap().after_dot = "250 2.0.0 taken";
        test.queue.retry(&[named], Run::Real);
        wait("a probe arrives", || !hop.taken().is_empty()).await;
        assert_eq!(hop.taken()[0].to, ["named@x.example"], "{after_dot}");
        test.stop().await;
        scope.end();
    }
}
