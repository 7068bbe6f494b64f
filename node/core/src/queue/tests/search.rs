//! Searches by filter and page, also while the queue is loading.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn each_filter_selects_exactly_its_messages() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop =
        FakeNextHop::start(&scope, FakeReplies { after_dot: "451 4.7.1 Greylisted for now", ..FakeReplies::default() })
            .await;
    let test = TestQueue::start(dir.path(), vec![hourly(&hop)], outbound(None)).await;
    let now = posthouse_runtime::clock::now_ms();
    let mut ids = Vec::new();
    for (index, (source, user)) in
        [("10.1.2.3", None), ("10.1.2.9", Some("erp")), ("10.9.9.9", None)].iter().enumerate()
    {
        let path = ForwardPath::try_from(format!("r{index}@x{index}.example")).unwrap();
        let envelope = Envelope::new(ReversePath::try_from(format!("s{index}@corp.example")).unwrap(), [path]);
        let mut new = new_message(envelope);
        new.original_sender = (index == 1).then(|| "root@printer17".parse().unwrap());
        (new.source_addr, new.user) = (source.parse().unwrap(), user.map(str::to_owned));
        new.connector = format!("c{index}");
        new.subject = ["Scan", "=?utf-8?Q?Pr=C3=BCfung?=", "Invoice"][index].to_owned();
        new.message_id = format!("<m{index}@corp.example>");
        ids.push(test.put_new(MESSAGE, new).await);
    }
    wait("all wait", || test.queue.index().count(MessageState::Retry) == 3).await;
    let none = QueueFilter::default;
    let text = |text: &str| Some(text.to_owned());
    let (from, to) = (|text: &str| AddressFilter::sender(text).ok(), |text: &str| AddressFilter::recipient(text).ok());
    let (a, b, c) = (ids[0], ids[1], ids[2]);
    let cases = [
        (QueueFilter { all: true, ..none() }, vec![a, b, c]),
        (QueueFilter { ids: vec![c, a, c, MessageId(1)], ..none() }, vec![a, c]),
        (QueueFilter { domain: Some(Domain::parse("x1.example").unwrap()), ..none() }, vec![b]),
        (QueueFilter { sender: from("S2@corp.example"), ..none() }, vec![c]),
        (QueueFilter { sender: from("@Corp.example"), ..none() }, vec![a, b, c]),
        (QueueFilter { sender: from("root@printer17"), ..none() }, vec![b]),
        (QueueFilter { sender: from("<>"), ..none() }, vec![]),
        (QueueFilter { recipient: to("R0@x0.example"), ..none() }, vec![a]),
        (QueueFilter { recipient: to("R1@x0.example"), ..none() }, vec![]),
        (QueueFilter { recipient: to("@X2.example"), ..none() }, vec![c]),
        (QueueFilter { recipient: to("@x2.example"), error: text("greylisted"), ..none() }, vec![c]),
        (
            QueueFilter { recipient: to("@x2.example"), domain: Some(Domain::parse("x1.example").unwrap()), ..none() },
            vec![],
        ),
        (QueueFilter { connector: text("C1"), ..none() }, vec![b]),
        (QueueFilter { client: Some("10.1.2.0/24".parse().unwrap()), ..none() }, vec![a, b]),
        (QueueFilter { client: Some("10.9.9.9".parse().unwrap()), ..none() }, vec![c]),
        (QueueFilter { credential: text("ERP"), ..none() }, vec![b]),
        (QueueFilter { accepted_before_ms: Some(now), ..none() }, vec![]),
        (QueueFilter { accepted_before_ms: Some(now + 60_000), ..none() }, vec![a, b, c]),
        (QueueFilter { accepted_since_ms: Some(now), ..none() }, vec![a, b, c]),
        (QueueFilter { accepted_since_ms: Some(now + 60_000), ..none() }, vec![]),
        (QueueFilter { state: Some(MessageState::Held), ..none() }, vec![]),
        (QueueFilter { state: Some(MessageState::Retry), ..none() }, vec![a, b, c]),
        (QueueFilter { error: text("greylisted"), ..none() }, vec![a, b, c]),
        (QueueFilter { error: text("no such user"), ..none() }, vec![]),
        (QueueFilter { subject: text("PRÜF"), ..none() }, vec![b]),
        (QueueFilter { subject: text("voice"), error: text("GREYLISTED"), ..none() }, vec![c]),
        (QueueFilter { message_id: text("m0@corp.example"), ..none() }, vec![a]),
        (QueueFilter { status: Some(TrackingStatus::Deferred), ..none() }, vec![a, b, c]),
        (QueueFilter { status: Some(TrackingStatus::Queued), error: text("greylisted"), ..none() }, vec![]),
        (
            QueueFilter {
                error: text("greylisted"),
                client: Some("10.1.2.0/24".parse().unwrap()),
                sender: from("s1@corp.example"),
                ..none()
            },
            vec![b],
        ),
    ];
    for (filter, wanted) in cases {
        assert_eq!(test.chosen(&filter).await, wanted, "{filter:?}");
        let listed = test.queue.list(&filter, 10).await.unwrap();
        let ids: Vec<_> = listed.messages.iter().map(|message| message.id).collect();
        assert_eq!((ids, listed.matched), (wanted.clone(), wanted.len() as u64), "{filter:?}");
        let (summary, _) = test.queue.summary(&filter, QueueSpan::WHOLE).await.unwrap();
        assert_eq!(summary.messages, wanted.len() as u64, "{filter:?}");
        // Pages of one message give the same result.
        let (mut after, mut singly) = (None, Vec::new());
        loop {
            let (chosen, next) = test.queue.choose(&filter, after, 1).await.unwrap();
            singly.extend(chosen);
            after = next;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(singly, wanted, "{filter:?}");
    }
    assert_eq!(test.queue.choose(&none(), None, 1).await, Err(QueueError::NothingChosen));
    let all = QueueFilter { all: true, ..none() };
    let (rows, ..) = test.queue.shape(&all, ShapeBy::Error, QueueSpan::WHOLE, 9).await.unwrap();
    assert_eq!((rows.len(), rows[0].total), (1, 3));
    assert!(rows[0].key.contains("Greylisted"), "{rows:?}");
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn filter_conditions_apply_to_one_recipient() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop =
        FakeNextHop::start(&scope, FakeReplies { after_dot: "451 4.7.1 Greylisted for now", ..FakeReplies::default() })
            .await;
    let test = TestQueue::start(dir.path(), vec![hourly(&hop)], outbound(None)).await;
    // The first recipient is deferred by name, the second with the message.
    let id = test.put("a@corp.example", &["defer@x.example", "b@y.example"], MESSAGE).await;
    wait("it waits", || test.queue.index().count(MessageState::Retry) == 1).await;
    for (recipient, domain, error, is_meant) in [
        ("@x.example", "", "busy", true),
        ("@x.example", "", "greylisted", false),
        ("defer@x.example", "", "greylisted", false),
        ("b@y.example", "", "greylisted", true),
        ("", "y.example", "busy", false),
        ("b@y.example", "x.example", "", false),
        ("postmaster", "", "", false),
    ] {
        let filter = QueueFilter {
            recipient: AddressFilter::recipient(recipient).ok(),
            domain: Domain::parse(domain).ok(),
            error: (!error.is_empty()).then(|| error.to_owned()),
            ..QueueFilter::default()
        };
        let wanted = if is_meant { vec![id] } else { Vec::new() };
        assert_eq!(test.chosen(&filter).await, wanted, "{filter:?}");
    }
    // A change by error text applies to recipients with that error only.
    let busy = QueueFilter { error: Some("busy".to_owned()), ..QueueFilter::default() };
    assert_eq!(test.queue.delete(&[id], &busy, "admin", Run::Real).await.unwrap(), [id]);
    assert_eq!(test.queue.show(id, false).await.unwrap().unwrap().listed.recipients, ["b@y.example"]);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn loading_queue_answers_only_for_what_it_has() {
    let dir = tempfile::tempdir().unwrap();
    let test = TestQueue::start(dir.path(), Vec::new(), outbound(None)).await;
    let mut ids = Vec::new();
    for to in ["a@x.example", "b@x.example", "c@x.example"] {
        ids.push(test.put("a@corp.example", &[to], MESSAGE).await);
    }
    wait("all are known", || test.queue.len() == 3).await;
    // Stop loading, and pretend that the second message is the next one to be read.
    test.scope.end();
    assert!(test.scope.join(Duration::from_secs(30)).await);
    let known_before = &test.queue.shared().known_before;
    known_before.store(ids[1].0, Ordering::SeqCst);
    let all = QueueFilter { all: true, ..QueueFilter::default() };
    let first = QueueFilter { ids: vec![ids[0]], ..QueueFilter::default() };
    assert_eq!(test.queue.summary(&all, QueueSpan::WHOLE).await, Err(QueueError::StillReading));
    assert_eq!(test.queue.summary(&first, QueueSpan::WHOLE).await.unwrap().0.messages, 1);
    assert_eq!(test.queue.choose(&first, None, 9).await, Ok((vec![ids[0]], None)));
    let (chosen, next) = test.queue.choose(&all, None, 9).await.unwrap();
    assert_eq!(chosen, [ids[0]]);
    // No progress while loading stands still, then the rest.
    assert_eq!(test.queue.choose(&all, next, 9).await, Ok((vec![], next)));
    known_before.store(u64::MAX, Ordering::SeqCst);
    assert_eq!(test.queue.choose(&all, next, 9).await, Ok((ids[1..].to_vec(), None)));
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_cover_messages_from_a_fast_clock() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let lost = TestQueue::start(dirs[0].path(), Vec::new(), outbound(None)).await;
    let successor = TestQueue::start(dirs[1].path(), Vec::new(), outbound(None)).await;
    let tomorrow_ms = posthouse_runtime::clock::now_ms() + 86_400_000;
    lost.spool.pass_id(MessageId::first_at(tomorrow_ms));
    let id = lost.put("a@corp.example", &["x@x.example"], MESSAGE).await;

    let copies = successor.spool.copies();
    let store = |part| async move { copies.store_part(part, "n2", Some(1)).await.is_ok() };
    assert!(lost.spool.copies().read(id, None, store).await.unwrap());
    wait("the successor has queued it", || successor.queue.len() == 1).await;

    let until_now = QueueFilter { all: true, before: Some(successor.queue.now()), ..QueueFilter::default() };
    assert_eq!(successor.chosen(&until_now).await, [id]);
    lost.stop().await;
    successor.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_search_is_answered_in_parts() {
    let dir = tempfile::tempdir().unwrap();
    let test = TestQueue::start(dir.path(), Vec::new(), outbound(None)).await;
    let to: Vec<String> = (0..600).map(|index| format!("r{index}@x.example")).collect();
    let ids = join_all(to.iter().map(|to| {
        let test = &test;
        async move { test.put("a@corp.example", &[to], MESSAGE).await }
    }));
    let last = ids.await.into_iter().max().unwrap();
    wait("the queue knows all", || test.queue.len() == 600).await;
    let record = test.spool.records(vec![last]).await.unwrap().pop().unwrap();
    let recipient = AddressFilter::recipient(&record.recipients[0].path.text()).ok();
    let filter = QueueFilter { recipient, ..QueueFilter::default() };
    let (none, more) = test.queue.choose_for(Duration::ZERO, &filter, None, 10).await.unwrap();
    assert!(none.is_empty() && more.is_some(), "{none:?} {more:?}");
    assert_eq!(test.queue.choose_for(Duration::ZERO, &filter, more, 10).await.unwrap(), (vec![last], None));

    let all = QueueFilter { all: true, ..QueueFilter::default() };
    let span = |after| QueueSpan { time: Duration::ZERO, ..QueueSpan::after(after) };
    let (mut after, mut counted) = (None, Vec::new());
    loop {
        let (summary, next) = test.queue.summary(&all, span(after)).await.unwrap();
        let (rows, messages, same) = test.queue.shape(&all, ShapeBy::Domain, span(after), 9).await.unwrap();
        assert_eq!((rows.len(), rows[0].total, messages, same), (1, summary.messages, summary.messages, next));
        counted.push(summary.messages);
        after = next;
        if after.is_none() {
            break;
        }
    }
    assert!(counted.len() > 1 && counted.iter().sum::<u64>() == 600, "{counted:?}");
    let (listed, next) = test.queue.list_span(&all, QueueSpan::after(None), 599).await.unwrap();
    assert_eq!((listed.len(), next), (599, listed.last().map(|message| message.id)));
    let (listed, next) = test.queue.list_span(&all, QueueSpan::after(next), 599).await.unwrap();
    assert_eq!((listed.len(), listed[0].id, next), (1, last, None));
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_for_a_recipient_reads_only_records_that_can_match() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies { after_dot: "451 4.7.1 Later", ..FakeReplies::default() }).await;
    let test = TestQueue::start(dir.path(), vec![hourly(&hop)], outbound(None)).await;
    let mut ids = Vec::new();
    for (to, alias) in
        [("a@x.example", None), ("b@y.example", Some("all@Y.example")), ("c@z.example", Some("all@x.example"))]
    {
        let mut envelope = Envelope::new(ReversePath::Null, [ForwardPath::try_from(to.to_owned()).unwrap()]);
        envelope.recipients[0].originals.extend(alias.map(str::to_owned));
        let mut new = new_message(envelope);
        new.original_recipients.extend(alias.map(str::to_owned));
        ids.push(test.put_new(MESSAGE, new).await);
    }
    wait("all wait", || test.queue.index().count(MessageState::Retry) == 3).await;
    let (a, b, c) = (ids[0], ids[1], ids[2]);
    for (text, read, found) in [
        ("a@x.example", vec![a, c], vec![a]),
        ("all@x.example", vec![a, c], vec![c]),
        ("all@y.example", vec![b, c], vec![b]),
        ("@w.example", vec![c], vec![]),
        ("all@*", vec![a, b, c], vec![b, c]),
    ] {
        let recipient = AddressFilter::pattern(text).or_else(|| AddressFilter::recipient(text).ok());
        let filter = QueueFilter { recipient, ..QueueFilter::default() };
        let (page, _) = test.queue.index().page(&filter, None, 10, 10);
        assert_eq!(page.iter().map(|message| message.id).collect::<Vec<_>>(), read, "{text}");
        assert_eq!(test.chosen(&filter).await, found, "{text}");
    }
}
