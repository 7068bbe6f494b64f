//! Messages that are due for a long time without an attempt.

use super::*;
use crate::queue::results::delays::report_delays;

/// Checks for delays until `home` has received `reports` reports.
async fn check_until_reported(test: &TestQueue, home: &FakeNextHop, reports: usize) {
    let reported = async {
        while home.taken().len() < reports {
            report_delays(test.queue.shared()).await;
        }
    };
    assert!(tokio::time::timeout(Duration::from_secs(30), reported).await.is_ok(), "report {reports} does not come");
}

#[tokio::test(flavor = "multi_thread")]
async fn untried_message_is_reported_delayed_then_failed() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let home = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let (mut narrow, back) = (route(&[hop.addr], SendTls::Off), only_for("corp.example", &home));
    // One message is sent at once, the next one after a minute.
    narrow.rate_per_minute = 1;
    let routes = vec![narrow.clone(), back.clone()];
    let test = TestQueue::start_with(dir.path(), routes, outbound(None), |settings, _| {
        settings.delay_notification_timeout = Duration::from_millis(1);
    });
    let test = test.await;
    test.put("first@corp.example", &["x@x.example"], MESSAGE).await;
    test.emptied().await;
    test.put("printer@corp.example", &["y@y.example", "z@z.example"], MESSAGE).await;
    check_until_reported(&test, &home, 1).await;
    for _ in 0..10 {
        report_delays(test.queue.shared()).await;
    }

    narrow.retry.message_expiration_timeout_secs = Some(1);
    test.change_routes([narrow, back]);
    check_until_reported(&test, &home, 2).await;
    test.emptied().await;
    let reports = home.taken();
    assert_eq!(reports.len(), 2);
    for (report, words) in
        reports.iter().zip([["Action: delayed", "Status: 4.4.7"], ["Action: failed", "Status: 5.4.7"]])
    {
        let text = String::from_utf8(report.data.clone()).unwrap();
        let all = words.into_iter().chain(["y@y.example", "z@z.example", "the message waited too long in the queue"]);
        all.for_each(|words| assert!(text.contains(words), "{words} is missing in\n{text}"));
        assert_eq!(report.to, ["printer@corp.example"]);
    }
    assert_eq!(hop.taken().len(), 1, "the returned message is not sent");
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn message_of_a_held_sender_is_reported_delayed() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let home = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let routes = vec![hourly(&hop), only_for("corp.example", &home)];
    let test = TestQueue::start_with(dir.path(), routes, outbound(None), |settings, _| {
        settings.delay_notification_timeout = Duration::from_millis(1);
    });
    let test = test.await;
    test.put("foreign@corp.example", &["first@x.example"], MESSAGE).await;
    check_until_reported(&test, &home, 1).await;
    let second = test.put("foreign@corp.example", &["first@x.example"], MESSAGE).await;
    check_until_reported(&test, &home, 2).await;
    let text = String::from_utf8(home.taken()[1].data.clone()).unwrap();
    assert!(text.contains("Action: delayed") && text.contains(&second.to_string()), "{text}");
    assert_eq!(hop.received.load(Ordering::SeqCst), 1, "the second one was never tried");
    test.stop().await;
    scope.end();
}
