//! What a next hop sees: the number of connections, the times of attempts, and the commands.

use posthouse_smtp::mail::dsn_parameters::{OriginalRecipient, Ret, parse_envid};
use posthouse_storage::spool::TrackingEventKind;
use tokio::time::Instant;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn successive_messages_share_a_connection() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let mut single = route(&[hop.addr], SendTls::Off);
    // Otherwise a second connection could be opened while the last result is stored.
    single.max_connections = 1;
    assert_eq!(single.max_messages_per_connection, 20);
    let test = TestQueue::start(dir.path(), vec![single], outbound(None)).await;
    // If the test machine pauses for longer than connections stay idle, one more is needed.
    let (rests, mut stood_still, mut last) = (Duration::from_secs(2), 0, Instant::now());
    for index in 1..=21_usize {
        let began = Instant::now();
        test.put("a@corp.example", &[&format!("r{index}@x.example")], MESSAGE).await;
        wait("it arrives", || hop.taken().len() == index).await;
        stood_still += usize::from(last.elapsed() >= rests);
        last = began;
        let (connections, needed) = (hop.connections.load(Ordering::SeqCst), index.div_ceil(20));
        assert!((needed..=needed + stood_still).contains(&connections), "{connections} after {index} messages");
    }
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn route_limits_concurrent_connections() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop =
        FakeNextHop::start(&scope, FakeReplies { message_delay: Duration::from_millis(50), ..FakeReplies::default() })
            .await;
    let mut narrow = route(&[hop.addr], SendTls::Off);
    // No connection is replaced, because the next hop could see the new one before the end of the old one.
    (narrow.max_connections, narrow.max_messages_per_connection) = (3, 1000);
    let test = TestQueue::start(dir.path(), vec![narrow], outbound(None)).await;
    test.put_each("a@corp.example", (0..60).map(|index| format!("r{index}@x{index}.example"))).await;
    test.emptied().await;
    assert_eq!((hop.taken().len(), hop.most_open.load(Ordering::SeqCst)), (60, 3));
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_messages_go_when_a_next_hop_is_back() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies { greeting: "421 4.3.2 closed", ..FakeReplies::default() }).await;
    let mut out = outbound(None);
    out.health = NextHopHealth::new(Duration::ZERO, Duration::ZERO);
    let test = TestQueue::start(dir.path(), vec![hourly(&hop)], out).await;
    for recipient in ["x@x.example", "y@y.example"] {
        test.put("a@corp.example", &[recipient], MESSAGE).await;
    }
    wait("both wait for an hour", || test.queue.index().count(MessageState::Retry) == 2).await;
    hop.replies.lock().unwrap().greeting = "220 open again";
    test.put("a@corp.example", &["z@z.example"], MESSAGE).await;
    test.emptied().await;
    let mut taken: Vec<String> = hop.taken().into_iter().flat_map(|taken| taken.to).collect();
    taken.sort();
    assert_eq!(taken, ["x@x.example", "y@y.example", "z@z.example"]);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_backlog_waits_longer_and_still_leaves() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies { greeting: "421 4.3.2 closed", ..FakeReplies::default() }).await;
    let mut out = outbound(None);
    out.health = NextHopHealth::new(Duration::ZERO, Duration::ZERO);
    let mut route = hourly(&hop);
    route.retry.outbound_connection_failure_retry_interval_secs = Some(3 * 3600);
    let test = TestQueue::start(dir.path(), vec![route], out).await;
    test.put("a@corp.example", &["x@x.example"], MESSAGE).await;
    wait("the first waits", || test.queue.index().unreached_on(0) == 1).await;
    // Two hours' worth of retries. Real messages would take minutes to write.
    test.queue.index().pretend_unreached(0, 721_000);
    test.put("a@corp.example", &["y@y.example"], MESSAGE).await;
    wait("the second waits", || test.queue.index().unreached_on(0) == 721_002).await;
    let all = test.queue.list(&QueueFilter { all: true, ..QueueFilter::default() }, 2).await.unwrap().messages;
    let hours = all.iter().map(|message| (message.next_attempt_at_ms - message.received_at_ms + 1_800_000) / 3_600_000);
    assert_eq!(hours.collect::<Vec<_>>(), [1, 2]);
    hop.replies.lock().unwrap().greeting = "220 open again";
    test.put("a@corp.example", &["z@z.example"], MESSAGE).await;
    test.emptied().await;
    assert_eq!(hop.taken().len(), 3);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_of_deferred_messages_are_spread() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop =
        FakeNextHop::start(&scope, FakeReplies { after_dot: "451 4.7.1 not yet", ..FakeReplies::default() }).await;
    let test = TestQueue::start(dir.path(), vec![hourly(&hop)], outbound(None)).await;
    test.put_each("a@corp.example", (0..10).map(|index| format!("r{index}@x.example"))).await;
    wait("all wait", || test.queue.index().count(MessageState::Retry) == 10).await;
    let all = test.queue.list(&QueueFilter { all: true, ..QueueFilter::default() }, 10).await.unwrap().messages;
    let waits = || all.iter().map(|message| message.next_attempt_at_ms - message.received_at_ms);
    // The jitter is six minutes to either side, so ten times within one minute are practically impossible.
    assert!(waits().max() > waits().min().map(|least| least + 60_000), "{:?}", waits().collect::<Vec<_>>());
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn deferred_domains_are_retried_together() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop =
        FakeNextHop::start(&scope, FakeReplies { after_dot: "451 4.7.1 not yet", ..FakeReplies::default() }).await;
    let mut soon = route(&[hop.addr], SendTls::Off);
    // If each domain had its own jitter, the domains would be tried at different times.
    soon.retry.glitch_retry_interval_secs = Some(2);
    let test = TestQueue::start(dir.path(), vec![soon], outbound(None)).await;
    let to: Vec<String> = (0..10).map(|index| format!("r@x{index}.example")).collect();
    test.put("a@corp.example", &to.iter().map(String::as_str).collect::<Vec<_>>(), MESSAGE).await;
    wait("it waits", || test.queue.index().count(MessageState::Retry) == 1).await;
    hop.replies.lock().unwrap().after_dot = "250 2.0.0 taken";
    test.emptied().await;
    assert_eq!(hop.taken().into_iter().map(|taken| taken.to).collect::<Vec<_>>(), [to]);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_messages_go_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies { greeting: "450 4.3.2 closed", ..FakeReplies::default() }).await;
    let routes = || vec![hourly(&hop)];
    let test = TestQueue::start(dir.path(), routes(), outbound(None)).await;
    for recipient in ["x@x.example", "y@y.example", "z@z.example"] {
        test.put("a@corp.example", &[recipient], MESSAGE).await;
    }
    wait("all wait for an hour", || test.queue.index().count(MessageState::Retry) == 3).await;
    test.stop().await;
    hop.replies.lock().unwrap().greeting = "220 open again";
    let test = TestQueue::start(dir.path(), routes(), outbound(None)).await;
    test.emptied().await;
    assert_eq!(hop.taken().len(), 3);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn dsn_parameters_are_passed_on_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let ehlo = "250-sink\r\n250-8BITMIME\r\n250 DSN";
    let telling = FakeNextHop::start(&scope, FakeReplies { ehlo, ..FakeReplies::default() }).await;
    let silent = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let mut without = route(&[silent.addr], SendTls::Off);
    (without.name, without.address_spaces) = ("silent".to_owned(), vec!["silent.example".parse().unwrap()]);
    let test = TestQueue::start(dir.path(), vec![route(&[telling.addr], SendTls::Off), without], outbound(None)).await;
    let path = |text: &str| ForwardPath::try_from(text.to_owned()).unwrap();
    let to = [path("x@x.example"), path("y@x.example"), path("z@silent.example")];
    let mut envelope = Envelope::new(ReversePath::try_from("a@corp.example".to_owned()).unwrap(), to);
    (envelope.ret, envelope.envid) = (Some(Ret::Headers), Some(parse_envid("QQ+20314+2B1").unwrap()));
    envelope.recipients[0].notify = Some("FAILURE,DELAY".parse().unwrap());
    envelope.recipients[0].orcpt = Some(OriginalRecipient::parse("rfc822;list+2Bnews@corp.example", false).unwrap());
    envelope.recipients[1].notify = Some("NEVER".parse().unwrap());
    test.put_new(MESSAGE, new_message(envelope)).await;
    test.emptied().await;
    assert_eq!(
        *telling.commands.lock().unwrap(),
        [
            "MAIL FROM:<a@corp.example> RET=HDRS ENVID=QQ+20314+2B1",
            "RCPT TO:<x@x.example> NOTIFY=FAILURE,DELAY ORCPT=rfc822;list+2Bnews@corp.example",
            "RCPT TO:<y@x.example> NOTIFY=NEVER",
        ]
    );
    // RFC 3461 §4: only a next hop that offers DSN gets the parameters.
    assert_eq!(*silent.commands.lock().unwrap(), ["MAIL FROM:<a@corp.example>", "RCPT TO:<z@silent.example>"]);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_limit_of_a_next_hop_defers_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let replies =
        FakeReplies { connections_max: 2, message_delay: Duration::from_millis(10), ..FakeReplies::default() };
    let hop = FakeNextHop::start(&scope, replies).await;
    let mut wide = route(&[hop.addr], SendTls::Off);
    wide.max_connections = 10;
    wide.retry.glitch_retry_interval_secs = Some(3600);
    let test = TestQueue::start(dir.path(), vec![wide], outbound(None)).await;
    test.put_each("a@corp.example", (0..100).map(|index| format!("r{index}@x{index}.example"))).await;
    test.emptied().await;
    assert!(hop.connections.load(Ordering::SeqCst) > 2, "no connection was refused");
    for message in
        test.spool.tracking().search(TrackingFilter { limit: 200, ..TrackingFilter::default() }).await.unwrap()
    {
        assert!(message.events.iter().all(|event| event.event != TrackingEventKind::Deferred), "{message:?}");
    }
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn cut_off_recipients_get_the_message_alone() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies { errors_max: 3, ..FakeReplies::default() }).await;
    let test = TestQueue::start(dir.path(), vec![route(&[hop.addr], SendTls::Off)], outbound(None)).await;
    let to: Vec<String> = (0..5)
        .map(|index| format!("defer{index}@x.example"))
        .chain((0..20).map(|index| format!("r{index}@x.example")))
        .collect();
    test.put("a@corp.example", &to.iter().map(String::as_str).collect::<Vec<_>>(), MESSAGE).await;
    wait("twenty have it", || hop.taken().iter().map(|taken| taken.to.len()).sum::<usize>() == 20).await;
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn recipients_over_the_limit_follow_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies { recipients_max: 10, ..FakeReplies::default() }).await;
    // A second attempt would come after an hour.
    let test = TestQueue::start(dir.path(), vec![hourly(&hop)], outbound(None)).await;
    let mut to: Vec<String> = (0..35).map(|index| format!("r{index}@x.example")).collect();
    to.insert(3, "defer@x.example".to_owned());
    let id = test.put("a@corp.example", &to.iter().map(String::as_str).collect::<Vec<_>>(), MESSAGE).await;
    let sizes = || hop.taken().iter().map(|taken| taken.to.len()).collect::<Vec<_>>();
    wait("all but one have it", || sizes().iter().sum::<usize>() == 35).await;
    assert_eq!(sizes(), [10, 10, 10, 5]);
    wait("the other waits", || test.queue.index().count(MessageState::Retry) == 1).await;
    let attempts = hop.commands.lock().unwrap().iter().filter(|line| line.contains("defer@")).count();
    assert_eq!(attempts, 1, "a deferred recipient keeps the normal schedule");
    let trace = test
        .spool
        .tracking()
        .search(TrackingFilter { id: Some(id), limit: 1, ..TrackingFilter::default() })
        .await
        .unwrap();
    let deferred = trace[0].events.iter().filter(|event| event.event == TrackingEventKind::Deferred).count();
    assert_eq!(deferred, 1, "recipients over the limit are not tracked as deferred");
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_has_at_most_1000_recipients() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let test = TestQueue::start(dir.path(), vec![hourly(&hop)], outbound(None)).await;
    let to: Vec<String> = (0..2500).map(|index| format!("r{index}@x.example")).collect();
    test.put("a@corp.example", &to.iter().map(String::as_str).collect::<Vec<_>>(), MESSAGE).await;
    test.emptied().await;
    let taken = hop.taken();
    assert_eq!(taken.iter().map(|taken| taken.to.len()).collect::<Vec<_>>(), [1000, 1000, 500]);
    assert_eq!(taken.into_iter().flat_map(|taken| taken.to).collect::<Vec<_>>(), to);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_cut_at_101st_recipient_sends_100() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies { cut_after: 100, ..FakeReplies::default() }).await;
    let test = TestQueue::start(dir.path(), vec![route(&[hop.addr], SendTls::Off)], outbound(None)).await;
    let to: Vec<String> = (0..150).map(|index| format!("r{index}@x.example")).collect();
    test.put("a@corp.example", &to.iter().map(String::as_str).collect::<Vec<_>>(), MESSAGE).await;
    test.emptied().await;
    assert_eq!(hop.taken().iter().map(|taken| taken.to.len()).collect::<Vec<_>>(), [100, 50]);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_cannot_pose_as_a_cut_connection() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let after_dot = "451 4.4.2 connection lost during the reply to RCPT: closed by the next hop";
    let hop = FakeNextHop::start(&scope, FakeReplies { after_dot, ..FakeReplies::default() }).await;
    // The next hop changes its replies only for a new connection.
    let route = SendConnector { max_messages_per_connection: 1, ..hourly(&hop) };
    let test = TestQueue::start(dir.path(), vec![route], outbound(None)).await;
    let to: Vec<String> = (0..150).map(|index| format!("r{index}@x.example")).collect();
    let id = test.put("a@corp.example", &to.iter().map(String::as_str).collect::<Vec<_>>(), MESSAGE).await;
    wait("it is deferred", || test.queue.index().count(MessageState::Retry) == 1).await;
    hop.replies.lock().unwrap().after_dot = "250 2.0.0 taken";
    assert_eq!(test.queue.retry(&[id], Run::Real), [id]);
    test.emptied().await;
    assert_eq!(hop.taken().iter().map(|taken| taken.to.len()).collect::<Vec<_>>(), [150]);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_next_hop_delays_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let dead = FakeNextHop::start(&scope, FakeReplies { stall_at: "MAIL", ..FakeReplies::default() }).await;
    let well = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let mut silent = route(&[dead.addr], SendTls::Off);
    (silent.name, silent.address_spaces) = ("silent".to_owned(), vec!["*.dead.example".parse().unwrap()]);
    let test = TestQueue::start(dir.path(), vec![silent, route(&[well.addr], SendTls::Off)], outbound(None)).await;
    let to = (0..600).map(|index| format!("r{index}@x{}.dead.example", index % 40));
    test.put_each("a@corp.example", to).await;
    wait("an attempt is running", || dead.connections.load(Ordering::SeqCst) > 0).await;
    // Behind a message to the silent next hop each of these would wait for minutes.
    let sent = async {
        for index in 1..=20 {
            test.put("a@corp.example", &["x@well.example"], MESSAGE).await;
            wait("it arrives", || well.taken().len() == index).await;
        }
    };
    assert!(tokio::time::timeout(Duration::from_secs(60), sent).await.is_ok(), "a dead next hop delays the others");
    wait("the others stay", || test.queue.len() == 600).await;
    assert!(dead.taken().is_empty());
    // Stop the next hop first, because its connections would keep workers waiting.
    scope.end();
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn flooding_device_delays_only_itself() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop =
        FakeNextHop::start(&scope, FakeReplies { message_delay: Duration::from_millis(20), ..FakeReplies::default() })
            .await;
    let mut narrow = route(&[hop.addr], SendTls::Off);
    (narrow.max_connections, narrow.max_messages_per_connection) = (1, 10_000);
    let test = TestQueue::start(dir.path(), vec![narrow], outbound(None)).await;
    test.put_each("flood@corp.example", (0..1000).map(|index| format!("r{index}@x.example"))).await;
    let to = ForwardPath::try_from("quiet@x.example".to_owned()).unwrap();
    let envelope = Envelope::new(ReversePath::Null, [to]);
    let quiet = NewMessage { source_addr: "10.1.2.4".parse().unwrap(), ..new_message(envelope) };
    test.put_new(MESSAGE, quiet).await;
    let before = hop.taken().len();
    let place = || hop.taken().iter().position(|taken| taken.to == ["quiet@x.example"]);
    wait("it arrives", || place().is_some()).await;
    let behind = place().unwrap().saturating_sub(before);
    assert!(before < 800, "the flood was over too early, the test shows nothing");
    assert!(behind < 100, "it waited for {behind} messages of another device");
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn delay_report_respects_notify() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let busy =
        FakeNextHop::start(&scope, FakeReplies { after_dot: "451 4.7.1 greylisted", ..FakeReplies::default() }).await;
    let home = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let back = only_for("corp.example", &home);
    let routes = vec![route(&[busy.addr], SendTls::Off), back];
    let test = TestQueue::start_with(dir.path(), routes, outbound(None), |settings, _| {
        settings.delay_notification_timeout = Duration::from_millis(200);
    });
    let test = test.await;
    for notify in ["", "NEVER", "FAILURE", "SUCCESS,FAILURE", "DELAY", "FAILURE,DELAY"] {
        let from = format!("{}@corp.example", notify.replace(',', "-").to_lowercase());
        let from = if notify.is_empty() { "nothing@corp.example".to_owned() } else { from };
        let to = ForwardPath::try_from("x@x.example".to_owned()).unwrap();
        let mut envelope = Envelope::new(ReversePath::try_from(from).unwrap(), [to]);
        envelope.recipients[0].notify =
            Some(notify).filter(|words| !words.is_empty()).map(|words| words.parse().unwrap());
        test.put_new(MESSAGE, new_message(envelope)).await;
    }
    wait("the notifications arrive", || home.taken().len() >= 3).await;
    let is_reported = |message: &QueuedMessage| message.attempts > 60;
    for _ in 0..2000 {
        let all = test.queue.list(&QueueFilter { all: true, ..QueueFilter::default() }, 10).await.unwrap().messages;
        if all.len() == 6 && all.iter().all(is_reported) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let mut reported: Vec<String> = home.taken().into_iter().flat_map(|taken| taken.to).collect();
    reported.sort();
    assert_eq!(reported, ["delay@corp.example", "failure-delay@corp.example", "nothing@corp.example"]);
    busy.replies.lock().unwrap().after_dot = "250 2.0.0 taken";
    test.emptied().await;
    test.stop().await;
    scope.end();
}
