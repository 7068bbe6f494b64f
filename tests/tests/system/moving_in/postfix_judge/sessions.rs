//! Random sessions of sloppy devices. Some go on after a refused recipient and some give up, and none tries again.

use std::io::Result;
use std::net::{Ipv4Addr, Shutdown, SocketAddr};

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::dice::Dice;

/// The beginnings of the rows in the manual's table of differences.
pub(super) const DIFFERENCES: [&str; 6] = [ROUTE, NO_NAME, LONG_NAME, NUL, EARLY_DATA, LF_END];
/// The row of the only recipients that Postfix refuses and Posthouse accepts.
pub(super) const INWARD_ALIAS: &str = "to an alias in a domain that is not accepted";
/// The row of the only sender that Postfix refuses and Posthouse accepts.
pub(super) const EMPTY_SENDER: &str = "with the empty sender";
/// Messages of a slow session. The clock moves between them.
pub(super) const SLOW_MESSAGES: usize = 4;
const ROUTE: &str = "a recipient that hides a route";
const NO_NAME: &str = "an address without a name";
const LONG_NAME: &str = "a name of more than 315 bytes";
const NUL: &str = "a NUL character";
const EARLY_DATA: &str = "mail data before the reply to `DATA`";
const LF_END: &str = "a message that ends with LF, dot, LF";

#[derive(Clone, Debug)]
pub(super) struct Session {
    pub(super) client: Ipv4Addr,
    greeting: &'static str,
    mail: String,
    pub(super) recipients: Vec<String>,
    command_end: &'static str,
    data_end: &'static str,
    body: Body,
    /// Connections that are open at once, and messages on each.
    connections: usize,
    messages: usize,
    /// It keeps its connection open, and pauses between its messages.
    pub(super) is_slow: bool,
    /// It sends no message after a refused recipient, as most libraries do.
    gives_up: bool,
    /// It does something that Posthouse refuses on purpose.
    pub(super) difference: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Body {
    Plain,
    EightBit,
    LongLine,
    Large,
    Dots,
    NoEmptyLine,
}

/// The replies to one message.
#[derive(Debug, Default)]
pub(super) struct Replies {
    pub(super) mail: String,
    pub(super) recipients: Vec<String>,
    pub(super) data: String,
}

const GREETINGS: &[&str] = &[
    "",
    "HELO",
    "EHLO",
    "HELO printer",
    "helo 10.20.31.7",
    "EHLO [10.20.31.7]",
    "EHLO Copier Floor 3",
    "EHLO (none)",
    "EHLO drucker-büro",
    "EHLO practice-.corp.example.",
];
/// `NAME` and `DOMAIN` stand for the parts of an address.
const PATHS: &[&str] = &[
    " <NAME@DOMAIN>",
    "NAME@DOMAIN",
    " NAME@DOMAIN ",
    "<NAME@DOMAIN.>",
    "<NAME.@DOMAIN>",
    "<.NAME@DOMAIN>",
    "<NAME..2@DOMAIN>",
    "<NAME>",
    "NAME",
    "<NAME.>",
    "<\"NAME 2\">",
    "<\"NAME 2\"@DOMAIN>",
    "<\"NAME\".2@DOMAIN>",
    "<\"NAME@DOMAIN\">",
    "\"NAME@DOMAIN\"",
    "<<NAME@DOMAIN>>",
    "<Scanner <NAME@DOMAIN>>",
    "Scanner <NAME@DOMAIN>",
    "< NAME@DOMAIN >",
    "<NAME @ DOMAIN>",
    "<NAME@DOMAIN (floor 3)>",
    "<NAME@DOMAIN;>",
    "<NAME@DOMAIN,>",
    "NAME@DOMAIN>",
    "<mailto:NAME@DOMAIN>",
    "<CORP\\NAME@DOMAIN>",
    "<NAME+tag@DOMAIN>",
    "<NAMEü@DOMAIN>",
    "<NAME@[198.51.100.9]>",
    "<NAME@10.20.31.9>",
    "<NAME@host_1.DOMAIN>",
    "<NAME@host.(none)>",
    "<NAME@>",
    "<NAME 2@DOMAIN>",
    "<NAME@DOMAIN,b@DOMAIN>",
    "<@partner.example:NAME@DOMAIN>",
];
const ROUTES: &[&str] = &[
    "<NAME%partner.example@DOMAIN>",
    "<partner.example!NAME@DOMAIN>",
    "<\"NAME@partner.example\"@DOMAIN>",
    "<NAME@partner.example@DOMAIN>",
    "<NAME%partner.example>",
    "<partner.example!NAME>",
];
const NAMES: &[&str] = &["a", "anna", "Sales", "all", "jdoe", "root"];
const DOMAINS: &[&str] = &[
    "corp.example",
    "corp.example",
    "Corp.Example",
    "lab.corp.example",
    "branch.example",
    "partner.example",
    "sub.partner.example",
    "former.example",
    "closed.example",
];
const MAIL_PARAMETERS: &[&str] =
    &[" SIZE=100", " BODY=8BITMIME", " AUTH=<>", "\tSIZE=100", " RET=HDRS ENVID=7", " X=1"];
const BODIES: &[Body] = &[Body::EightBit, Body::LongLine, Body::Large, Body::Dots, Body::NoEmptyLine];

/// One of `odd` in one of so many cases, and otherwise `usual`.
fn sometimes<T: Copy>(dice: &mut Dice, cases: u64, odd: &[T], usual: T) -> T {
    if dice.roll(cases) == 0 { *dice.one_of(odd) } else { usual }
}

fn address(dice: &mut Dice, form: &str) -> String {
    form.replace("NAME", dice.one_of::<&str>(NAMES)).replace("DOMAIN", dice.one_of::<&str>(DOMAINS))
}

fn path(dice: &mut Dice) -> String {
    let form = sometimes(dice, 3, PATHS, "<NAME@DOMAIN>");
    address(dice, form)
}

impl Session {
    pub(super) fn roll(dice: &mut Dice, client: Ipv4Addr) -> Self {
        let sender = if dice.roll(20) == 0 { "<>".to_owned() } else { path(dice) };
        let command_end = sometimes(dice, 8, &["\n", "\r\r\n"], "\r\n");
        let mut session = Self {
            client,
            greeting: sometimes(dice, 3, GREETINGS, "EHLO device.example"),
            mail: format!("{sender}{}", sometimes(dice, 4, MAIL_PARAMETERS, "")),
            recipients: (0..=dice.roll(3)).map(|_| path(dice)).collect(),
            command_end,
            data_end: sometimes(dice, 8, &["\n", "\r\r\n"], "\r\n"),
            body: sometimes(dice, 4, BODIES, Body::Plain),
            connections: 1,
            messages: 1,
            is_slow: false,
            gives_up: dice.roll(3) == 0,
            difference: sometimes(dice, 16, &DIFFERENCES.map(Some), None),
        };
        match dice.roll(60) {
            0 => session.connections = 30,
            1 => session.messages = 25,
            2 => session.recipients = (0..250).map(|number| format!("<r{number}@corp.example>")).collect(),
            3..=6 => (session.messages, session.is_slow) = (SLOW_MESSAGES, true),
            _ => {}
        }
        let odd = match session.difference {
            Some(ROUTE) => (*dice.one_of(ROUTES)).to_owned(),
            Some(NO_NAME) => "<@DOMAIN>".to_owned(),
            Some(LONG_NAME) => format!("<{}@DOMAIN>", "a".repeat(320)),
            _ => return session,
        };
        session.recipients.push(address(dice, &odd));
        session
    }

    /// Whether it can use up the client's messages of a minute.
    pub(super) fn is_burst(&self) -> bool {
        self.connections * self.messages > 1
    }

    pub(super) fn has_empty_sender(&self) -> bool {
        self.mail.starts_with("<>")
    }

    pub(super) fn subject(&self, number: usize) -> String {
        format!("{} {number}", self.client)
    }

    /// Sends the messages. They end with the first connection that breaks.
    pub(super) fn send(&self, server: SocketAddr) -> Vec<Replies> {
        let dialogs: Vec<Option<Dialog>> = (0..self.connections).map(|_| self.open(server)).collect();
        let mut all = Vec::new();
        for mut dialog in dialogs {
            for _ in 0..self.messages {
                all.push(self.send_message(&mut dialog, all.len()));
            }
        }
        all
    }

    /// Connects and greets. `None` if the server refuses the connection.
    pub(super) fn open(&self, server: SocketAddr) -> Option<Dialog> {
        let mut dialog = Dialog::connect(self.client.into(), server).unwrap();
        if !dialog.reply().is_ok_and(|greeting| greeting.starts_with("220")) {
            return None;
        }
        if !self.greeting.is_empty() {
            _ = self.say(&mut dialog, self.greeting);
        }
        Some(dialog)
    }

    pub(super) fn send_message(&self, dialog: &mut Option<Dialog>, number: usize) -> Replies {
        let mut replies = Replies::default();
        if let Some(dialog) = dialog {
            _ = self.transact(dialog, number, &mut replies);
        }
        replies
    }

    fn say(&self, dialog: &mut Dialog, line: &str) -> Result<String> {
        dialog.send(format!("{line}{}", self.command_end).as_bytes())?;
        dialog.reply()
    }

    fn transact(&self, dialog: &mut Dialog, number: usize, replies: &mut Replies) -> Result<()> {
        replies.mail = self.say(dialog, &format!("MAIL FROM:{}", self.mail))?;
        if !replies.mail.starts_with('2') {
            return Ok(());
        }
        for recipient in &self.recipients {
            let reply = self.say(dialog, &format!("RCPT TO:{recipient}"))?;
            let is_refused = !reply.starts_with('2');
            replies.recipients.push(reply);
            if is_refused && self.gives_up {
                return self.say(dialog, "RSET").map(drop);
            }
        }

        let message = self.message(number);
        if self.difference == Some(EARLY_DATA) {
            dialog.send(format!("DATA\r\n{message}").as_bytes())?;
            dialog.stream.shutdown(Shutdown::Write)?;
            dialog.reply()?;
        } else {
            replies.data = self.say(dialog, "DATA")?;
            if !replies.data.starts_with('3') {
                return self.say(dialog, "RSET").map(drop);
            }
            dialog.send(message.as_bytes())?;
        }
        if self.difference == Some(LF_END) {
            dialog.stream.shutdown(Shutdown::Write)?;
        }
        replies.data = dialog.reply()?;
        Ok(())
    }

    /// With its end.
    fn message(&self, number: usize) -> String {
        let body = match self.body {
            _ if self.difference == Some(NUL) => "\na\0b".to_owned(),
            Body::Plain => "\nPage one.".to_owned(),
            Body::EightBit => "\nGröße".to_owned(),
            Body::LongLine => format!("\n{}", "x".repeat(3000)),
            Body::Large => "\nA line of a large message.".repeat(1500),
            Body::Dots => "\n..\n..a\nend".to_owned(),
            Body::NoEmptyLine => "Paper jam in tray two".to_owned(),
        };
        let lines = format!("Subject: {}\n{body}", self.subject(number)).replace('\n', self.data_end);
        format!("{lines}{}", if self.difference == Some(LF_END) { "\n.\n" } else { "\r\n.\r\n" })
    }
}
