//! A smart host inside the test that treats each node as the test says. It knows a node by its name in `EHLO`, because
//! all nodes of a test cluster connect from one address.

use std::collections::BTreeMap;
use std::io::Result;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use crate::servers::tls_server::Talk as _;

/// It takes mail for this domain from each node.
pub const OWN_DOMAIN: &str = "corp.example";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    Serves,
    /// It closes the connection after `EHLO`.
    Closes,
    DeniesRelay,
    /// It refuses each message after its mail data.
    RefusesData,
    /// It never replies to this command, or to `.`.
    HangsAt(&'static str),
}

/// Runs until the process ends.
#[derive(Clone)]
pub struct PickyHost {
    pub addr: SocketAddr,
    notes: Arc<Mutex<Notes>>,
}

#[derive(Default)]
struct Notes {
    treatments: BTreeMap<String, Treatment>,
    /// For each recipient, the nodes that have sent its message.
    arrivals: BTreeMap<String, Vec<String>>,
    /// The recipients of transactions that hang.
    unanswered: Vec<String>,
}

impl PickyHost {
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let host = Self { addr: listener.local_addr().unwrap(), notes: Arc::default() };
        let running = host.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let host = running.clone();
                std::thread::spawn(move || host.serve(stream));
            }
        });
        host
    }

    pub fn treat(&self, node: &str, treatment: Treatment) {
        self.notes.lock().unwrap().treatments.insert(node.to_owned(), treatment);
    }

    /// The nodes from whose connections it has taken a message for `recipient`.
    pub fn senders_of(&self, recipient: &str) -> Vec<String> {
        self.notes.lock().unwrap().arrivals.get(recipient).cloned().unwrap_or_default()
    }

    /// The recipients of the transactions that hang.
    pub fn unanswered(&self) -> Vec<String> {
        self.notes.lock().unwrap().unanswered.clone()
    }

    fn serve(&self, mut stream: TcpStream) -> Result<()> {
        stream.set_nodelay(true)?;
        stream.say("220 hub.corp.example ESMTP")?;
        let (mut node, mut recipients) = (String::new(), Vec::new());
        loop {
            let line = stream.line()?;
            let mut words = line.split([' ', '<', '>']).filter(|word| !word.is_empty());
            let mut verb = words.next().unwrap_or_default();
            let argument = words.next_back().unwrap_or_default();
            if verb == "EHLO" {
                argument.split('.').next().unwrap_or_default().clone_into(&mut node);
            } else if verb == "DATA" && !recipients.is_empty() {
                stream.say("354 go ahead")?;
                while stream.line()? != "." {}
                verb = ".";
            }

            let mut notes = self.notes.lock().unwrap();
            let reply = match (verb, notes.treatments.get(&node).copied().unwrap_or(Treatment::Serves)) {
                (_, Treatment::Closes) => return Ok(()),
                (_, Treatment::HangsAt(step)) if step == verb => {
                    notes.unanswered.append(&mut recipients);
                    drop(notes);
                    return std::io::copy(&mut stream, &mut std::io::sink()).map(drop);
                }
                ("EHLO", _) => "250-hub.corp.example\r\n250 PIPELINING",
                ("RCPT", Treatment::DeniesRelay) if !argument.ends_with(OWN_DOMAIN) => {
                    "550 5.7.54 SMTP; Unable to relay recipient in non-accepted domain"
                }
                ("RCPT", _) => {
                    recipients.push(argument.to_owned());
                    "250 2.1.5 ok"
                }
                ("DATA", _) => "554 5.5.1 No valid recipients",
                (".", Treatment::RefusesData) => "550 5.7.26 This mail is unauthenticated",
                (".", _) => {
                    recipients.drain(..).for_each(|one| notes.arrivals.entry(one).or_default().push(node.clone()));
                    "250 2.0.0 taken"
                }
                ("QUIT", _) => return stream.say("221 2.0.0 bye"),
                _ => {
                    recipients.clear();
                    "250 2.0.0 ok"
                }
            };
            drop(notes);
            stream.say(reply)?;
        }
    }
}
