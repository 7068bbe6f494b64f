//! The next hops of both servers. Like a provider, they have the limits for which Postfix is set up, lack some
//! mailboxes, and refuse some recipients for a time.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Result, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(super) const ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
pub(super) const PORTS: [u16; 2] = [2525, 2526];
/// How long recipients named `root` are greylisted.
pub(super) const GREYLISTING: Duration = Duration::from_secs(3600);
/// How long one domain's mail server is down, if it is.
pub(super) const OUTAGE: Duration = Duration::from_secs(3 * 86_400);

/// By subject: each recipient, with the port at which it arrived.
pub(super) type Arrivals = BTreeMap<String, BTreeSet<(String, u16)>>;

/// What the next hops go by, and what they have seen.
#[derive(Default)]
pub(super) struct Hops {
    pub(super) recipients_max: usize,
    pub(super) has_outage: bool,
    /// How far the clock has moved since the first session.
    pub(super) passed: Duration,
    pub(super) arrivals: Arrivals,
    /// The most messages that one port has received at once.
    pub(super) most_at_once: usize,
    receiving: BTreeMap<u16, usize>,
}

impl Hops {
    fn answer(&self, recipient: &str) -> &'static str {
        if recipient.starts_with("all@partner") || recipient.starts_with("r7@") {
            "550 5.1.1 no such user\r\n"
        } else if recipient.starts_with("root@") && self.passed < GREYLISTING {
            "451 4.7.1 greylisted\r\n"
        } else if recipient.ends_with("@sub.partner.example") && self.has_outage && self.passed < OUTAGE {
            "451 4.4.1 the server of this domain is down\r\n"
        } else {
            "250 ok\r\n"
        }
    }

    fn begin_message(&mut self, port: u16) {
        let receiving = self.receiving.entry(port).or_default();
        *receiving += 1;
        self.most_at_once = self.most_at_once.max(*receiving);
    }

    fn end_message(&mut self, port: u16, subject: &str, recipients: Vec<(String, u16)>) -> &'static str {
        *self.receiving.entry(port).or_default() -= 1;
        if recipients.len() > self.recipients_max {
            return "554 Transaction failed: Recipient count exceeds the limit\r\n";
        }
        self.arrivals.entry(subject.to_owned()).or_default().extend(recipients);
        "250 ok\r\n"
    }
}

pub(super) fn start() -> Arc<Mutex<Hops>> {
    let hops = Arc::new(Mutex::default());
    for port in PORTS {
        let (listener, hops) = (TcpListener::bind((ADDRESS, port)).unwrap(), Arc::clone(&hops));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let hops = Arc::clone(&hops);
                std::thread::spawn(move || serve(&stream, port, &hops));
            }
        });
    }
    hops
}

fn serve(mut stream: &TcpStream, port: u16, hops: &Mutex<Hops>) -> Result<()> {
    stream.set_nodelay(true)?;
    let lines = BufReader::new(stream).split(b'\n').map_while(Result::ok);
    let mut lines = lines.map(|line| String::from_utf8_lossy(&line).trim_end().to_owned());
    let mut recipients = Vec::new();
    stream.write_all(b"220 hop.example\r\n")?;
    while let Some(line) = lines.next() {
        let mut reply = "250 ok\r\n";
        match line.get(..4).unwrap_or_default() {
            "EHLO" => reply = "250-hop.example\r\n250-8BITMIME\r\n250 SMTPUTF8\r\n",
            "MAIL" => recipients.clear(),
            "RCPT" => {
                let recipient = line.split(['<', '>']).nth(1).unwrap_or_default().to_lowercase();
                reply = hops.lock().unwrap().answer(&recipient);
                if reply.starts_with('2') {
                    recipients.push((recipient, port));
                }
            }
            "DATA" => {
                stream.write_all(b"354 go ahead\r\n")?;
                hops.lock().unwrap().begin_message(port);
                let message: Vec<String> = lines.by_ref().take_while(|line| line != ".").collect();
                // So that messages wait, and their server opens as many connections as it may.
                std::thread::sleep(Duration::from_millis(10));
                let subject = message.iter().find_map(|line| line.strip_prefix("Subject: ")).unwrap_or_default();
                reply = hops.lock().unwrap().end_message(port, subject, std::mem::take(&mut recipients));
            }
            "QUIT" => return stream.write_all(b"221 bye\r\n"),
            _ => {}
        }
        stream.write_all(reply.as_bytes())?;
    }
    Ok(())
}
