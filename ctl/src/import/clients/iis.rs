//! The log of the SMTP service of IIS, in the W3C extended format: a line for each command, with its reply code. It
//! names no session and no login. `cs-username` is the EHLO name, and `+` stands for a space.

use super::bounds::{Bound, Open, key, short};
use super::damage::Damage;
use super::exchange_log::Columns;
use super::inventory::{Inventory, LogKind};
use super::message::{Access, Message, Recipients, Source, address};
use super::protocol::path;

/// The columns that are needed. IIS writes no others by default.
pub(super) const COLUMNS: [&str; 4] = ["time", "c-ip", "cs-method", "sc-status"];

/// Sender and recipients, by client. Sessions that a client has at once share them.
#[derive(Default)]
pub(super) struct IisLog(Open<(String, Recipients)>);

impl IisLog {
    /// `day` is that of the last line `#Date`, for a log without the column `date`.
    pub(super) fn read(
        &mut self,
        columns: &Columns,
        day: &str,
        line: &str,
        inventory: &mut Inventory,
    ) -> Result<(), Damage> {
        if line.contains(" OutboundConnection") {
            return Ok(());
        }
        let record = columns.words(line)?;
        let field = |name| Some(record.field(name)).filter(|text| *text != "-").unwrap_or_default();
        let (verb, argument) = (field("cs-method").to_ascii_uppercase(), field("cs-uri-query"));
        // The logs of web sites have the same columns.
        if !["EHLO", "HELO", "MAIL", "RCPT", "DATA", "BDAT"].contains(&verb.as_str()) {
            return Ok(());
        }
        let time = format!("{}T{}Z", if field("date").is_empty() { day } else { field("date") }, field("time"));
        let at = time.parse().map_err(|_| Damage::Time(short(&time)))?;
        inventory.add_line(LogKind::Iis, at);
        if field("sc-status") != "250" {
            return Ok(());
        }
        address(field("s-ip")).into_iter().for_each(|server| inventory.add_server(server));
        let source = Source {
            helo: short(field("cs-username")),
            connector: short(field("s-sitename")),
            ..Source::new(address(field("c-ip"))?, Access::Unknown { has_login: false })
        };
        if columns.lacks(&["cs-uri-query"]).is_some() {
            if matches!(verb.as_str(), "DATA" | "BDAT") {
                inventory.add_bare_message(&source, at);
            }
            return Ok(());
        }
        let (client, mailbox) = (key((source.address, &source.helo)), path(argument).trim_matches('+').to_owned());
        match (verb.as_str(), self.0.get(client)) {
            ("MAIL", Some((sender, _))) => *sender = mailbox,
            ("MAIL", None) => inventory
                .bounds
                .reached
                .extend(self.0.begin(client, (mailbox, Recipients::default())).first().map(|_| Bound::Open)),
            ("RCPT", Some((_, recipients))) => recipients.add(&mailbox, &inventory.scope.domains),
            ("DATA" | "BDAT", Some((sender, recipients))) => {
                let (sender, recipients, size) =
                    (sender.clone(), std::mem::take(recipients), field("cs-bytes").parse().unwrap_or_default());
                inventory.add_message(&Message { source, at, key: key((at, argument)), sender, recipients, size });
            }
            // The log may begin within the transaction.
            ("DATA" | "BDAT", None) => _ = inventory.add_use(&source, at),
            _ => {}
        }
        Ok(())
    }
}
