//! Administrators' changes to queued messages, also after a restart.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn hold_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies { after_dot: "451 not yet", ..FakeReplies::default() }).await;
    let routes = || vec![route(&[hop.addr], SendTls::Off)];
    let test = TestQueue::start(dir.path(), routes(), outbound(None)).await;
    test.put("a@corp.example", &["x@x.example"], MESSAGE).await;
    wait("the message is there", || test.queue.len() == 1).await;
    let all = QueueFilter { all: true, ..QueueFilter::default() };
    let ids = test.chosen(&all).await;
    let held = test.queue.hold(&ids, true, "admin: checking", Run::Real).await.unwrap();
    assert_eq!((held.len(), test.queue.hold(&ids, true, "again", Run::Real).await.unwrap().len()), (1, 0));
    // A running attempt finishes first.
    wait("the message is held", || test.queue.index().count(MessageState::Held) == 1).await;
    hop.replies.lock().unwrap().after_dot = "250 ok";
    test.stop().await;
    let test = TestQueue::start(dir.path(), routes(), outbound(None)).await;
    wait("the message is there", || test.queue.len() == 1).await;
    let listed = test.queue.list(&all, 10).await.unwrap();
    assert_eq!(listed.messages[0].state, MessageState::Held);
    let (rows, messages, _) = test.queue.shape(&all, ShapeBy::Sender, QueueSpan::WHOLE, 9).await.unwrap();
    assert_eq!((rows[0].key.as_str(), rows[0].total, rows[0].by_age[0], messages), ("a@corp.example", 1, 1, 1));
    let shown = test.queue.show(held[0], true).await.unwrap().unwrap();
    assert_eq!((shown.record.held.unwrap().by.as_str(), &*shown.header), ("admin: checking", &b"Subject: x\r\n"[..]));
    assert!(test.queue.show(MessageId(1), false).await.unwrap().is_none());
    assert!(test.queue.retry(&held, Run::Real).is_empty() && hop.taken().is_empty(), "a retry is not a release");
    test.queue.hold(&held, false, "admin: fine", Run::Real).await.unwrap();
    test.emptied().await;
    assert_eq!(hop.taken().len(), 1);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_are_returned_only_by_id_or_null_sender() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies { after_dot: "451 not yet", ..FakeReplies::default() }).await;
    let test = TestQueue::start(dir.path(), vec![hourly(&hop)], outbound(None)).await;
    let id = test.put("a@corp.example", &["x@x.example"], MESSAGE).await;
    wait("it waits", || test.queue.index().count(MessageState::Retry) == 1).await;
    // The report about a returned message is deferred as the message was, and would match on the next page.
    let error = QueueFilter { error: Some("not yet".to_owned()), ..QueueFilter::default() };
    let begun = QueueFilter { before: Some(test.queue.now()), ..error.clone() };
    assert_eq!(test.queue.bounce(&test.chosen(&begun).await, &begun, "", "admin", Run::Real).await.unwrap(), [id]);
    wait("its report waits", || test.queue.index().count(MessageState::Retry) == 1).await;
    assert!(test.chosen(&begun).await.is_empty());
    let report = test.chosen(&error).await;
    assert!(report.len() == 1 && report[0] > id, "{report:?}");
    assert_eq!(test.queue.returnable(report.clone(), &error), (vec![], 1));
    for named in [
        QueueFilter { ids: report.clone(), ..QueueFilter::default() },
        QueueFilter { sender: AddressFilter::sender("<>").ok(), ..QueueFilter::default() },
    ] {
        assert_eq!(test.queue.returnable(report.clone(), &named), (report.clone(), 0));
    }
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_affects_matching_recipients_only() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies { after_dot: "451 not yet", ..FakeReplies::default() }).await;
    let test = TestQueue::start(dir.path(), vec![hourly(&hop)], outbound(None)).await;
    let id = test.put("a@corp.example", &["x@x.example", "y@x.example", "z@z.example"], MESSAGE).await;
    let other = test.put("a@corp.example", &["z@z.example"], MESSAGE).await;
    wait("both wait", || test.queue.index().count(MessageState::Retry) == 2).await;
    let x = QueueFilter { recipient: AddressFilter::recipient("X@x.example").ok(), ..QueueFilter::default() };
    let at_z = QueueFilter { domain: Some(Domain::parse("z.example").unwrap()), ..QueueFilter::default() };
    for (filter, changed) in [(x, vec![id]), (at_z.clone(), vec![id, other])] {
        let chosen = test.chosen(&filter).await;
        assert_eq!(test.queue.delete(&chosen, &filter, "admin: ticket 7", Run::Real).await.unwrap(), changed);
    }
    assert!(test.chosen(&at_z).await.is_empty());
    let record = test.queue.show(id, false).await.unwrap().unwrap().record;
    assert_eq!(record.recipients[0].last_reply, "deleted by admin: ticket 7");
    hop.replies.lock().unwrap().after_dot = "250 ok";
    assert_eq!(test.queue.retry(&[id], Run::Real), [id]);
    test.emptied().await;
    assert_eq!(hop.taken().into_iter().map(|taken| taken.to).collect::<Vec<_>>(), [["y@x.example"]]);
    let trace = test
        .spool
        .tracking()
        .search(TrackingFilter { id: Some(id), limit: 1, ..TrackingFilter::default() })
        .await
        .unwrap();
    let deleted = trace[0].events.iter().filter(|event| event.event.as_str() == "deleted");
    let deleted: Vec<_> = deleted.map(|event| (event.recipient.as_str(), event.detail.as_str())).collect();
    assert_eq!(deleted, [("x@x.example", "admin: ticket 7"), ("z@z.example", "admin: ticket 7")]);
    assert_eq!(trace[0].status, TrackingStatus::Partial);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn redirect_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let first = FakeNextHop::start(&scope, FakeReplies { after_dot: "451 not here", ..FakeReplies::default() }).await;
    let other = FakeNextHop::start(&scope, FakeReplies { after_dot: "451 not yet", ..FakeReplies::default() }).await;
    let routes = || vec![hourly(&first)];
    let test = TestQueue::start(dir.path(), routes(), outbound(None)).await;
    let id = test.put("a@corp.example", &["x@x.example", "y@y.example"], MESSAGE).await;
    wait("it waits", || test.queue.index().count(MessageState::Retry) == 1).await;
    let host = other.addr.to_string().parse().unwrap();
    let only_x = [Domain::parse("x.example").unwrap()];
    let by = "admin: first is down";
    assert_eq!(test.queue.redirect(&[id], Some(&host), &only_x, by, Run::Real).await.unwrap(), [id]);
    assert!(
        test.queue.redirect(&[id], Some(&host), &only_x, "again", Run::Real).await.unwrap().is_empty(),
        "it is redirected already"
    );
    let shown = test.queue.show(id, false).await.unwrap().unwrap().record.redirect.unwrap();
    assert_eq!((shown.to, shown.by.as_str()), (other.addr.to_string(), by));
    wait("it waits again", || test.queue.index().count(MessageState::Retry) == 1).await;
    test.stop().await;

    for hop in [&first, &other] {
        hop.replies.lock().unwrap().after_dot = "250 ok";
    }
    let test = TestQueue::start(dir.path(), routes(), outbound(None)).await;
    // The redirected recipient may be due at once, and a retry leaves a message alone during an attempt.
    wait("the other recipient is retried", || test.queue.retry(&[id], Run::Real) == [id] || !first.taken().is_empty())
        .await;
    test.emptied().await;
    assert_eq!((&other.taken()[0].to, other.taken().len()), (&vec!["x@x.example".to_owned()], 1));
    assert_eq!((&first.taken()[0].to, first.taken().len()), (&vec!["y@y.example".to_owned()], 1));
    let trace = test
        .spool
        .tracking()
        .search(TrackingFilter { id: Some(id), limit: 1, ..TrackingFilter::default() })
        .await
        .unwrap();
    let event = trace[0].events.iter().find(|event| event.event.as_str() == "redirected").unwrap();
    assert_eq!((&event.next_hop, event.detail.as_str()), (&other.addr.to_string(), by));
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn redirects_of_different_domains_are_independent() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let usual = FakeNextHop::start(&scope, FakeReplies { after_dot: "451 not yet", ..FakeReplies::default() }).await;
    let (one, two) = (
        FakeNextHop::start(&scope, FakeReplies::default()).await,
        FakeNextHop::start(&scope, FakeReplies::default()).await,
    );
    let test = TestQueue::start(dir.path(), vec![route(&[usual.addr], SendTls::Off)], outbound(None)).await;
    let id = test.put("a@corp.example", &["x@a.example", "x@b.example", "x@c.example"], MESSAGE).await;
    wait("the message is there", || test.queue.len() == 1).await;
    test.queue.hold(&[id], true, "admin", Run::Real).await.unwrap();
    wait("the message is held", || test.queue.index().count(MessageState::Held) == 1).await;
    usual.replies.lock().unwrap().after_dot = "250 ok";
    for (to, domain) in
        [(Some(&one), "a.example"), (Some(&two), "b.example"), (Some(&two), "c.example"), (None, "c.example")]
    {
        let (to, domains) = (to.map(|hop| hop.addr.to_string().parse().unwrap()), [Domain::parse(domain).unwrap()]);
        assert_eq!(test.queue.redirect(&[id], to.as_ref(), &domains, "admin", Run::Real).await.unwrap(), [id]);
    }
    test.queue.hold(&[id], false, "admin", Run::Real).await.unwrap();
    test.emptied().await;
    let to = |hop: &FakeNextHop| hop.taken().into_iter().flat_map(|taken| taken.to).collect::<Vec<_>>();
    assert_eq!([&one, &two, &usual].map(to), [["x@a.example"], ["x@b.example"], ["x@c.example"]]);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn bounce_affects_matching_recipients_only() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies { after_dot: "451 not yet", ..FakeReplies::default() }).await;
    let test = TestQueue::start(dir.path(), vec![hourly(&hop)], outbound(None)).await;
    let id = test.put("<>", &["x@x.example", "z@x.example", "y@y.example"], MESSAGE).await;
    wait("it waits", || test.queue.index().count(MessageState::Retry) == 1).await;
    let filter = QueueFilter { recipient: AddressFilter::recipient("z@x.example").ok(), ..QueueFilter::default() };
    assert_eq!(test.queue.bounce(&[id], &filter, "gone", "admin", Run::Real).await.unwrap(), [id]);
    hop.replies.lock().unwrap().after_dot = "250 ok";
    assert_eq!(test.queue.retry(&[id], Run::Real), [id]);
    test.emptied().await;
    let mut taken: Vec<String> = hop.taken().into_iter().flat_map(|taken| taken.to).collect();
    taken.sort();
    assert_eq!(taken, ["x@x.example", "y@y.example"]);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_return_is_reported_once_when_it_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let away = FakeNextHop::start(&scope, FakeReplies { after_dot: "451 not yet", ..FakeReplies::default() }).await;
    let home = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let routes = || vec![hourly(&away), only_for("corp.example", &home)];
    let test = TestQueue::start(dir.path(), routes(), outbound(None)).await;
    let id = test.put("printer@corp.example", &["x@x.example"], MESSAGE).await;
    wait("it waits", || test.queue.index().count(MessageState::Retry) == 1).await;
    let named = QueueFilter { ids: vec![id], ..QueueFilter::default() };
    test.spool.break_writes();
    // After the first failure the message must be back in the queue, where the second call finds it.
    for _ in 0..2 {
        let returned = test.queue.bounce(&[id], &named, "wrong printer", "admin", Run::Real).await;
        assert!(matches!(returned, Err(QueueError::Spool(_))), "{returned:?}");
    }
    // Nor does a message that is being tried hide that the disk has failed.
    assert!(test.queue.index().take_message(id).is_some());
    let returned = test.queue.bounce(&[id], &named, "wrong printer", "admin", Run::Real).await;
    assert!(matches!(returned, Err(QueueError::Spool(_))), "{returned:?}");
    test.stop().await;

    let test = TestQueue::start(dir.path(), routes(), outbound(None)).await;
    wait("the message is there", || test.queue.len() == 1).await;
    assert_eq!(test.queue.bounce(&[id], &named, "wrong printer", "admin", Run::Real).await.unwrap(), [id]);
    test.emptied().await;
    let reported: Vec<_> = home.taken().into_iter().map(|taken| taken.to).collect();
    assert_eq!(reported, [["printer@corp.example"]], "one report, of the return that was written down");
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redirected_message_is_due_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let away = FakeNextHop::start(&scope, FakeReplies { after_dot: "451 not yet", ..FakeReplies::default() }).await;
    let other = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let test = TestQueue::start(dir.path(), vec![hourly(&away)], outbound(None)).await;
    let id = test.put("a@corp.example", &["x@x.example"], MESSAGE).await;
    wait("it waits", || test.queue.index().count(MessageState::Retry) == 1).await;
    // The node ends before the new next hop is tried.
    test.queue.stop_new_attempts(Duration::ZERO).await;
    let to: posthouse_policy::route::SmartHost = other.addr.to_string().parse().unwrap();
    assert_eq!(test.queue.redirect(&[id], Some(&to), &[], "admin", Run::Real).await.unwrap(), [id]);
    test.stop().await;
    let test = TestQueue::start(dir.path(), vec![hourly(&away)], outbound(None)).await;
    test.emptied().await;
    assert_eq!(other.taken().len(), 1);
    test.stop().await;
    scope.end();
}
