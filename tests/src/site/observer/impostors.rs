//! Servers of the office to which a broken connection is diverted. Each fails in one way.

use std::io::Write as _;
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::sync::{Arc, Mutex};

use super::mailbox::Mailbox;
use super::table::{Failure, Step};
use crate::servers::tls_server::{Talk as _, TestAuthority, TlsServer};

/// Accepts connections, and sends nothing.
pub(super) const SILENT: u16 = 9001;
/// Answers each connection with an error of HTTP, and each datagram with `SERVFAIL`.
pub(super) const ERROR: u16 = 9002;
/// TLS with a certificate that no authority has signed.
pub(super) const UNTRUSTED_TLS: u16 = 9003;
/// The first of the ports at which the mailbox fails in the ways of [`smtp_failures`].
const FIRST_SMTP: u16 = 9010;

/// They run until the process ends.
pub(super) struct Impostors {
    silent: Arc<Mutex<Vec<TcpStream>>>,
}

impl Impostors {
    /// `trusted` is a certificate of `authority` for `name`.
    pub(super) fn start(
        dir: &Path,
        name: &str,
        trusted: &TlsServer,
        authority: &TestAuthority,
        mailbox: &Mailbox,
    ) -> Self {
        let untrusted = TlsServer::named(dir, &["untrusted", name], None);
        let expired = TlsServer::ending_in(-3600, dir, &["expired", name], authority);
        for (port, failure) in smtp_failures() {
            let tls = match failure {
                Failure::BadCertificate => &untrusted,
                Failure::Expired => &expired,
                _ => trusted,
            };
            mailbox.add_port(port, tls, failure);
        }

        let silent = Arc::<Mutex<Vec<TcpStream>>>::default();
        let open = Arc::clone(&silent);
        listen(SILENT, move |stream| open.lock().unwrap().push(stream));
        listen(ERROR, |mut stream| _ = stream.write_all(b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n"));
        listen(UNTRUSTED_TLS, move |stream| _ = untrusted.accept(stream).line());
        fail_questions();
        Self { silent }
    }

    /// Closes the connections of [`SILENT`], as the restart of a hung server does.
    pub(super) fn hang_up(&self) {
        self.silent.lock().unwrap().clear();
    }
}

/// The port of the mail server that fails in this way.
pub(super) fn smtp_port(failure: Failure) -> u16 {
    smtp_failures().find(|(_, one)| *one == failure).unwrap().0
}

fn smtp_failures() -> impl Iterator<Item = (u16, Failure)> {
    use Failure::{BadCertificate, DefersData, DeniesRelay, Error, Expired, HangsAt, Slow};
    let whole = [BadCertificate, Expired, Error, Slow, DeniesRelay, DefersData];
    (FIRST_SMTP..).zip(whole.into_iter().chain(Step::ALL.map(HangsAt)))
}

fn listen(port: u16, serve: impl Fn(TcpStream) + Clone + Send + 'static) {
    let listener = TcpListener::bind(("0.0.0.0", port)).unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = serve.clone();
            std::thread::spawn(move || serve(stream));
        }
    });
}

fn fail_questions() {
    let socket = UdpSocket::bind(("0.0.0.0", ERROR)).unwrap();
    std::thread::spawn(move || {
        let mut packet = [0; 1500];
        while let Ok((length, from)) = socket.recv_from(&mut packet) {
            // RFC 1035 §4.1.1: the question, as a response with the code 2.
            packet[2..4].copy_from_slice(&[0x81, 0x82]);
            _ = socket.send_to(&packet[..length], from);
        }
    });
}
