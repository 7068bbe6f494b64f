//! Smart hosts that greet and take no mail. The timeouts are the defaults, so only the watch can help in time.

use posthouse_outbound::Deadlines;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};

use super::*;

const HANG: Duration = Duration::from_millis(800);
const CONNECTIONS: usize = 3;

async fn start(dir: &Path, route: SendConnector) -> TestQueue {
    let mut out = outbound(None);
    out.deadlines = Deadlines { hang: HANG, with_alternative: HANG * 3 / 2, ..Deadlines::default() };
    TestQueue::start(dir, vec![route], out).await
}

/// It retries after an hour.
fn route_to(hosts: &[std::net::SocketAddr]) -> SendConnector {
    let mut route = route(hosts, SendTls::Off);
    route.max_connections = u32::try_from(CONNECTIONS).unwrap();
    route.retry.glitch_retry_interval_secs = Some(3600);
    route
}

fn recipients(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("m{number}@far.example"))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_standby_gets_the_mail_of_a_host_that_takes_none() {
    let usual = FakeReplies::default;
    let hanging = ["EHLO", "MAIL", "RCPT", "DATA"].map(|stall_at| FakeReplies { stall_at, ..usual() });
    let deferring = FakeReplies { after_dot: "451 4.3.0 the scanner does not answer", ..usual() };
    let cases = hanging.into_iter().chain([deferring]).map(async |replies| {
        let (dir, scope) = (tempfile::tempdir().unwrap(), Scope::new());
        let (sick, well) = (FakeNextHop::start(&scope, replies).await, FakeNextHop::start(&scope, usual()).await);
        let test = start(dir.path(), route_to(&[sick.addr, well.addr])).await;
        test.put_each("scan@corp.example", recipients(2)).await;
        test.emptied().await;
        assert_eq!(well.taken().len(), 2);
        test.stop().await;
        scope.end();
    });
    join_all(cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_lasts_while_the_standby_takes_the_mail() {
    let (dir, scope) = (tempfile::tempdir().unwrap(), Scope::new());
    let blocking = FakeReplies { after_dot: "550 5.7.26 this mail is unauthenticated", ..FakeReplies::default() };
    let sick = FakeNextHop::start(&scope, blocking).await;
    // A block holds for all ports of a host.
    let well = FakeNextHop::start_on(&scope, "127.0.0.2:0".parse().unwrap(), FakeReplies::default()).await;
    let test = start(dir.path(), route_to(&[sick.addr, well.addr])).await;
    for recipient in recipients(9) {
        let envelope = Envelope::new(
            ReversePath::try_from("scan@corp.example".to_owned()).unwrap(),
            [ForwardPath::try_from(recipient).unwrap()],
        );
        test.put_new(MESSAGE, NewMessage { user: Some("scanner".to_owned()), ..new_message(envelope) }).await;
        test.emptied().await;
    }
    // The first messages are taken for bad messages.
    assert!(well.taken().iter().filter(|taken| taken.from == "scan@corp.example").count() >= 7);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_messages_that_await_their_reply_stay_with_a_host_that_hangs() {
    for changes_route in [false, true] {
        let (dir, scope) = (tempfile::tempdir().unwrap(), Scope::new());
        let sick = FakeNextHop::start(&scope, FakeReplies { stall_at: "dot", ..FakeReplies::default() }).await;
        let well = FakeNextHop::start(&scope, FakeReplies::default()).await;
        let hosts = if changes_route { vec![sick.addr] } else { vec![sick.addr, well.addr] };
        let test = start(dir.path(), route_to(&hosts)).await;
        test.put_each("scan@corp.example", recipients(30)).await;
        wait("all connections hang", || sick.received.load(Ordering::SeqCst) == CONNECTIONS).await;
        if changes_route {
            test.change_routes([route_to(&[well.addr])]);
        }

        wait("the other messages leave", || test.queue.len() == CONNECTIONS).await;
        assert_eq!((well.taken().len(), sick.received.load(Ordering::SeqCst)), (30 - CONNECTIONS, CONNECTIONS));
        assert!(well.most_open.load(Ordering::SeqCst) <= CONNECTIONS + 1);
        scope.end();
        test.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_passed_test_does_not_make_a_host_well() {
    let (dir, scope) = (tempfile::tempdir().unwrap(), Scope::new());
    let sick = FakeNextHop::start(&scope, FakeReplies { stall_at: "dot", ..FakeReplies::default() }).await;
    let route = route_to(&[sick.addr]);
    let test = start(dir.path(), route.clone()).await;
    test.put_each("scan@corp.example", recipients(1)).await;
    let is_avoided = || test.queue.outbound().health.hangs.is_avoided("out", sick.addr, tokio::time::Instant::now());
    wait("it hangs", is_avoided).await;

    let mut connection = test.queue.outbound().connect(&route, None).await.unwrap();
    let outcome = connection.test_recipient(String::new(), "a@far.example".to_owned()).await.unwrap();
    assert!(outcome.reply().code.is_positive() && is_avoided());
    scope.end();
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_link_with_a_large_message_is_no_hang() {
    let (dir, scope) = (tempfile::tempdir().unwrap(), Scope::new());
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(64 << 10).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(4).unwrap();
    let standby = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let slow = listener.local_addr().unwrap();
    let test = start(dir.path(), route_to(&[slow, standby.addr])).await;

    let message = [MESSAGE, &[&[b'x'; 998][..], b"\r\n"].concat().repeat(16_000)].concat();
    test.put("scan@corp.example", &["a@far.example"], &message).await;
    let began = tokio::time::Instant::now();
    let has_hung = || test.queue.outbound().health.hangs.is_avoided("out", slow, tokio::time::Instant::now());
    read_slowly(listener.accept().await.unwrap().0, || assert!(!has_hung())).await;
    test.emptied().await;
    assert!(began.elapsed() > 2 * HANG && !has_hung() && standby.taken().is_empty());
    test.stop().await;
    scope.end();
}

/// Takes one message, at 6 MB a second at most.
async fn read_slowly(stream: TcpStream, meanwhile: impl Fn()) {
    let mut stream = BufReader::new(stream);
    for reply in ["220 slow", "250 slow", "250 ok", "250 ok"] {
        stream.write_all(format!("{reply}\r\n").as_bytes()).await.unwrap();
        stream.read_line(&mut String::new()).await.unwrap();
    }
    stream.write_all(b"354 go on\r\n").await.unwrap();
    let (mut data, mut buffer) = (Vec::new(), vec![0; 60_000]);
    while !data.ends_with(b"\r\n.\r\n") {
        let count = stream.read(&mut buffer).await.unwrap();
        assert_ne!(count, 0, "the node has given up");
        data.extend_from_slice(&buffer[..count]);
        meanwhile();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    stream.write_all(b"250 taken\r\n").await.unwrap();
}
