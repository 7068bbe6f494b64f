//! Smart hosts that refuse by a rule which their replies do not reveal. Whatever they say, acceptable mail leaves within
//! a minute, and no message is destroyed.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeMap;
use std::io::Result;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use posthouse_tests::dice::{Dice, is_full};
use posthouse_tests::servers::scripted_host::ScriptedHost;
use posthouse_tests::servers::tls_server::Talk;
use posthouse_tests::{Harm, TestCluster, Wire, claims, until};

const MINUTE: Duration = Duration::from_secs(60);
const MESSAGES: usize = 24;

/// Replies of providers that Posthouse knows.
const KNOWN: [&str; 8] = [
    "550 5.4.5 Daily SMTP relay limit exceeded for user.",
    "550 5.7.233 Your tenant has exceeded its daily limit for sending email to external recipients",
    "550 5.1.8 Access denied, bad outbound sender",
    "554 5.2.252 SendAsDenied",
    "550 5.7.705 Access denied, tenant has exceeded threshold",
    "454 Throttling failure: Daily message quota exceeded.",
    "450 4.5.127 Message rejected. Excessive message rate from sender.",
    "554 Message rejected: Sending paused for this account",
];
const CODES: [&str; 9] = ["450", "451", "501", "525", "550", "551", "552", "553", "554"];
const ENHANCED: [&str; 11] = ["", ".0.0", ".1.0", ".1.1", ".1.8", ".2.2", ".3.4", ".4.6", ".6.0", ".7.1", ".7.511"];
const WORDS: [&str; 9] = [
    "User unknown",
    "Kontingent aufgebraucht",
    "Hourly sending limit exceeded",
    "Relay access denied",
    "Message too large",
    "Sender address rejected",
    "Mailbox full",
    "You have reached your daily limit",
    "Go away",
];

#[test]
#[ignore = "extended: unit tests cover its subject"]
fn evidence_decides_what_a_refusal_holds() {
    let mut cluster = TestCluster::one_node();
    claims! {
        cluster;
        waiting_mail_follows_a_new_rewrite,
        missing_users_fail_whatever_the_code,
        no_reply_holds_acceptable_mail,
    }
}

#[derive(Clone, Debug)]
struct Mail {
    client: String,
    sender: String,
    recipients: Vec<String>,
}

/// What a smart host refuses: addresses that begin or end so.
#[derive(Clone, Copy, Debug)]
enum Rule {
    Recipient(&'static str),
    Sender(&'static str),
    Domain(&'static str),
    Account,
}

#[derive(Debug)]
struct Host {
    rule: Rule,
    /// `MAIL`, `RCPT`, or `.` for the end of mail data.
    refuses_at: &'static str,
    reply: String,
    is_lifted: AtomicBool,
    /// By subject and recipient.
    arrivals: Mutex<BTreeMap<(String, String), Vec<Instant>>>,
}

impl Host {
    fn roll(dice: &mut Dice) -> Self {
        let rule = *dice.one_of(&[Rule::Recipient("r0@a."), Rule::Sender("s0@"), Rule::Domain("@a."), Rule::Account]);
        let knows_at_mail = matches!(rule, Rule::Sender(_) | Rule::Account);
        let refuses_at = *dice.one_of(&["RCPT", ".", "MAIL"][..2 + usize::from(knows_at_mail)]);
        let (code, enhanced, words) = (*dice.one_of(&CODES), *dice.one_of(&ENHANCED), *dice.one_of(&WORDS));
        let reply = match dice.roll(2) {
            0 => (*dice.one_of(&KNOWN)).to_owned(),
            _ if enhanced.is_empty() => format!("{code} {words}"),
            _ => format!("{code} {}{enhanced} {words}", &code[..1]),
        };
        Self { rule, refuses_at, reply, is_lifted: AtomicBool::new(false), arrivals: Mutex::default() }
    }

    fn refuses(&self, sender: &str, recipient: &str) -> bool {
        let matches = match self.rule {
            Rule::Recipient(part) | Rule::Domain(part) => recipient.contains(part),
            Rule::Sender(part) => sender.contains(part),
            Rule::Account => true,
        };
        matches && !self.is_lifted.load(Ordering::SeqCst)
    }

    fn start(self: &Arc<Self>) -> SocketAddr {
        let (listener, host) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::clone(self));
        let addr = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let host = Arc::clone(&host);
                std::thread::spawn(move || host.serve(stream));
            }
        });
        addr
    }

    fn serve(&self, mut stream: TcpStream) -> Result<()> {
        let (mut sender, mut recipients) = (String::new(), Vec::new());
        stream.say("220 hop.example")?;
        loop {
            let line = stream.line()?;
            let address = line.split(['<', '>']).nth(1).unwrap_or_default().to_owned();
            let is_refused = match line.get(..4).unwrap_or_default() {
                "MAIL" => {
                    (sender, recipients) = (address, Vec::new());
                    self.refuses_at == "MAIL" && self.refuses(&sender, "")
                }
                "RCPT" if self.refuses_at == "RCPT" && self.refuses(&sender, &address) => true,
                "RCPT" => {
                    recipients.push(address);
                    false
                }
                "DATA" => {
                    stream.say("354 go ahead")?;
                    !self.take(&mut stream, &sender, &recipients)?
                }
                "QUIT" => return stream.say("221 bye"),
                _ => false,
            };
            stream.say(if is_refused { &self.reply } else { "250 ok" })?;
        }
    }

    /// Reads the mail data. Returns whether it is accepted.
    fn take(&self, stream: &mut TcpStream, sender: &str, recipients: &[String]) -> Result<bool> {
        let mut subject = None;
        loop {
            match stream.line()?.as_str() {
                "." => break,
                line => subject = subject.or_else(|| line.strip_prefix("Subject: ").map(str::to_owned)),
            }
        }
        if recipients.iter().any(|recipient| self.refuses(sender, recipient)) {
            return Ok(false);
        }
        let mut arrivals = self.arrivals.lock().unwrap();
        for recipient in recipients {
            arrivals.entry((subject.clone().unwrap_or_default(), recipient.clone())).or_default().push(Instant::now());
        }
        Ok(true)
    }

    /// The recipients that can get a message at once.
    fn acceptable<'a>(&self, mail: &'a Mail) -> Vec<&'a String> {
        let (refused, others): (Vec<_>, Vec<_>) = mail.recipients.iter().partition(|to| self.refuses(&mail.sender, to));
        if refused.is_empty() || self.refuses_at == "RCPT" { others } else { Vec::new() }
    }

    fn arrived(&self, number: usize, recipient: &str) -> Vec<Instant> {
        self.arrivals.lock().unwrap().get(&(number.to_string(), recipient.to_owned())).cloned().unwrap_or_default()
    }
}

fn roll_mail(dice: &mut Dice, site: &str) -> Mail {
    let recipient = |dice: &mut Dice| format!("r{}@{}.{site}", dice.roll(3), dice.one_of(&["a", "a", "b", "own"]));
    let mut recipients = vec![recipient(dice)];
    if dice.roll(4) == 0 {
        recipients.push(recipient(dice));
    }
    recipients.dedup();
    Mail {
        client: format!("127.0.31.{}", 1 + dice.roll(3)),
        sender: format!("s{}@own.{site}", dice.roll(3)),
        recipients,
    }
}

fn send(cluster: &TestCluster, mail: &Mail, subject: &str) {
    let mut wire = Wire::greeted(&mail.client, cluster.nodes[0].smtp).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    wire.expect_to(&format!("MAIL FROM:<{}>", mail.sender), "250").unwrap();
    for recipient in &mail.recipients {
        wire.expect_to(&format!("RCPT TO:<{recipient}>"), "250").unwrap();
    }
    wire.expect_to("DATA", "354").unwrap();
    wire.expect_to(&format!("From: <{}>\r\nSubject: {subject}\r\n\r\nhello\r\n.", mail.sender), "250").unwrap();
}

fn no_reply_holds_acceptable_mail(cluster: &TestCluster) {
    let mut dice = Dice::seeded("hidden rules");
    let mut sites = Vec::new();
    for number in 0..if is_full() { 200 } else { 12 } {
        let (host, site) = (Arc::new(Host::roll(&mut dice)), format!("site{number}.example"));
        cluster.ctl.ok(&["route", "add", &format!("*.{site}"), "--to", &host.start().to_string()]);
        let mut sent = Vec::new();
        for number in 0..MESSAGES {
            let mail = roll_mail(&mut dice, &site);
            sent.push((mail.clone(), Instant::now()));
            send(cluster, &mail, &number.to_string());
        }
        sites.push((host, sent));
    }

    let mut longest = Duration::ZERO;
    for (host, sent) in &sites {
        for (number, (mail, at)) in sent.iter().enumerate() {
            for recipient in host.acceptable(mail) {
                let what = format!("{mail:?} passes {:?} with {} at {}", host.rule, host.reply, host.refuses_at);
                let waited = until(MINUTE, &what, || host.arrived(number, recipient).pop()) - *at;
                assert!(waited < MINUTE, "{what} after {waited:?}");
                longest = longest.max(waited);
            }
        }
    }
    println!("HIDDEN RULES {} smart hosts; acceptable mail waited {longest:.1?} at most", sites.len());

    for (host, _) in &sites {
        host.is_lifted.store(true, Ordering::SeqCst);
    }
    let arrivals = || {
        let of_site = sites.iter().flat_map(|(host, sent)| sent.iter().enumerate().map(move |one| (host, one)));
        of_site.flat_map(|(host, (number, (mail, _)))| {
            mail.recipients.iter().map(move |to| host.arrived(number, to).len())
        })
    };
    until(2 * MINUTE, "the commands of status deliver each message", || {
        cluster.ctl.line("queue retry --all");
        cluster.ctl.line("message resend --status kept --yes");
        arrivals().all(|count| count > 0).then_some(())
    });
    Harm::Repeated.rule_out(|| assert!(arrivals().all(|count| count == 1)));
}

fn from(sender: &str, recipient: String) -> Mail {
    Mail { client: "127.0.31.7".to_owned(), sender: sender.to_owned(), recipients: vec![recipient] }
}

fn waiting_mail_follows_a_new_rewrite(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    let script = |line: &str| line.starts_with("MAIL FROM:<admin@nas2>").then_some("550 5.1.8 Domain not found");
    let host = ScriptedHost::start(([127, 0, 0, 1], 0).into(), script);
    ctl.says(&format!("route add nas.example --to {}", host.addr), 0, &[]);
    for number in 0..6 {
        send(cluster, &from("admin@nas2", format!("r{number}@nas.example")), "nas");
    }
    ctl.until_it_says("status", "4 messages wait");

    // The route of the new sender ends at the cluster's own next hop, which files whole messages.
    ctl.says(
        &format!("route add nas.example --name new --senders nas@corp.example --to {}", cluster.sink_addr),
        0,
        &[],
    );
    ctl.says(
        &format!("route add nas.example --name other --connectors default --senders x@nas3 --to {}", host.addr),
        0,
        &[],
    );
    ctl.says("route list", 0, &["nas.example from nas@corp.example", "nas.example from x@nas3 via default"]);
    ctl.says("rewrite add @nas2 --to nas@corp.example --from-line", 0, &[]);
    ctl.says("message resend --status kept --yes", 0, &["2 messages"]);
    let filed =
        until(MINUTE / 2, "all arrive", || cluster.filed_by_subject().remove("nas").filter(|all| all.len() == 6));
    for one in filed {
        assert!(one.from == "nas@corp.example" && one.field("From").unwrap().ends_with("<nas@corp.example>"));
    }
}

fn missing_users_fail_whatever_the_code(cluster: &TestCluster) {
    let refusal = "554 5.7.1 <r@left.example>: Recipient address rejected: Invalid-Recipient.";
    let host = Arc::new(Host {
        rule: Rule::Account,
        refuses_at: "RCPT",
        reply: refusal.to_owned(),
        ..Host::roll(&mut Dice::new(1))
    });
    cluster.ctl.says(&format!("route add left.example --to {}", host.start()), 0, &[]);
    for number in 0..6 {
        send(cluster, &from("erp@corp.example", format!("r{number}@left.example")), "left");
    }
    cluster.ctl.until_it_says("status", "6 messages failed and are kept");
    cluster.ctl.says("message purge --subject left --yes", 0, &["6 messages"]);
}
