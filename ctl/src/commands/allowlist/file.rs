//! `allowlist add --from-file`: a list of ranges, or a spreadsheet with a column of them.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use posthouse_client::{parse, range_list};
use posthouse_policy::connector::check_entry_text;
use posthouse_policy::state::ALLOWLIST_ENTRIES_MAX;
use posthouse_proto::v1::{AllowlistEntry, ListAllowlistEntriesRequest};

use crate::client::Client;
use crate::commands::shared::ranges::pages;
use crate::commands::shared::sheet::{self, ENABLED, Layout, Row, Sheet, SheetFlags};
use crate::error::{Exit, Failure, code};
use crate::output;

/// About a million lines.
const FILE_BYTES_MAX: u64 = 32 << 20;
/// A column of `import clients --out`.
const BALANCER: &str = "is_likely_balancer";
/// The ranges as the console exports them.
const CONSOLE_COLUMNS: [&str; 8] = ["Range", "Note", "Owner", "Ticket", "Added", "Added by", "Last used", "Ends"];
/// The properties of Exchange's `RemoteIPRanges`.
const EXCHANGE_COLUMNS: [&str; 7] =
    ["RangeFormat", "LowerBound", "UpperBound", "Netmask", "CIDRLength", "Expression", "Size"];

pub(super) struct RangeFile {
    pub(super) ranges: Vec<String>,
    sheet: Sheet,
    /// Of a spreadsheet: its rows, and the place of each range among them.
    rows: Vec<Row>,
    places: BTreeMap<String, usize>,
}

impl RangeFile {
    pub(super) fn read(path: &str, connector: &str, flags: &SheetFlags) -> Result<Self, Failure> {
        let sheet = Sheet::open(Path::new(path), FILE_BYTES_MAX)?;
        let wrong = match range_list::parse(&sheet.text) {
            Ok(ranges) => return Ok(Self { ranges, sheet, rows: Vec::new(), places: BTreeMap::new() }),
            Err(wrong) => wrong,
        };
        let columns = vec![
            vec!["range", "address", "ip", "ip address", "client ip"],
            vec!["note", "notes", "comment", "description"],
            vec!["owner"],
            vec!["ticket"],
            vec!["expires", "expires_at", "ends"],
            vec![ENABLED],
            vec!["connector"],
            vec![BALANCER],
            vec!["logins", "login"],
        ];
        let own_lists = vec![
            output::csv::columns("allowlist-list"),
            output::csv::columns("import-clients"),
            CONSOLE_COLUMNS.to_vec(),
            EXCHANGE_COLUMNS.to_vec(),
        ];
        let mut layout = Layout { columns, needed: 1, own_lists, rows_max: ALLOWLIST_ENTRIES_MAX };
        let mut rows = sheet.rows(&layout, flags)?;
        if rows.is_none() {
            // Beside a column of addresses, such a column has the network of each device, which must not be allowed.
            layout.columns[0].extend(["expression", "subnet", "cidr"]);
            rows = sheet.rows(&layout, flags)?;
        }
        let Some(mut rows) = rows else {
            let fix = "write one range on each line: an address, first-last or a CIDR block; in a spreadsheet, call their column address";
            return Err(Failure::new(
                Exit::Invalid,
                code::RANGE_INVALID,
                format!("no range of \"{path}\" was added"),
                wrong,
                fix,
            ));
        };
        sheet.check_enabled(&rows)?;
        for row in &rows {
            if let Some(cell) = row.text(ENABLED) {
                parse::boolean(&cell)
                    .map_err(|cause| sheet.wrong(row.line, format!("enabled is \"{cell}\"; {cause}")))?;
            }
        }
        let mut leave_out = |what: &str, is_meant: &dyn Fn(&Row) -> bool| {
            let lines: Vec<usize> = rows.extract_if(.., |row| is_meant(row)).map(|row| row.line).collect();
            lines.first().into_iter().for_each(|first| {
                sheet.note(&format!("rows of {what} are left out: {}, first line {first}", lines.len()))
            });
        };
        leave_out("disabled clients", &|row| row.text(ENABLED).is_some_and(|cell| parse::boolean(&cell) != Ok(true)));
        leave_out("other connectors", &|row| row.text("connector").is_some_and(|own| own != connector));
        leave_out("likely load balancers", &|row| {
            row.text(BALANCER).is_some_and(|text| parse::boolean(&text) != Ok(false))
        });
        leave_out("clients that always log in", &|row| {
            row.text("logins").is_some() && row.entries("logins").all(|login| login != "none")
        });
        let mut places = BTreeMap::new();
        for (place, row) in rows.iter().enumerate() {
            for column in ["note", "owner", "ticket"] {
                check_entry_text(&row.text(column).unwrap_or_default())
                    .map_err(|cause| sheet.wrong(row.line, format!("{column} is not valid: {cause}")))?;
            }
            if let Some(earlier) = places.insert(range_of(row).map_err(|cause| sheet.wrong(row.line, cause))?, place) {
                return Err(sheet.wrong(row.line, format!("line {} has the same range", rows[earlier].line)));
            }
        }
        Ok(Self { ranges: places.keys().cloned().collect(), sheet, rows, places })
    }

    pub(super) fn is_spreadsheet(&self) -> bool {
        !self.rows.is_empty()
    }

    /// The entries of a spreadsheet, by range. The command line, `typed`, fills empty cells, and then what is listed.
    pub(super) async fn entries(
        &self,
        client: &mut Client,
        typed: &AllowlistEntry,
    ) -> Result<BTreeMap<String, AllowlistEntry>, Failure> {
        let listed =
            pages(client, ListAllowlistEntriesRequest { connector: typed.connector.clone(), ..Default::default() })
                .await?;
        let mut listed: BTreeMap<_, _> = listed.entries.into_iter().map(|entry| (entry.range.clone(), entry)).collect();
        let entry = |(range, place): (&String, &usize)| {
            let (row, before) = (&self.rows[*place], listed.remove(range).unwrap_or_default());
            let text = |column, typed: &String, before| {
                row.text(column).unwrap_or_else(|| if typed.is_empty() { before } else { typed.clone() })
            };
            let expires = row
                .text("expires")
                .map(|cell| parse::expiry(&sheet::date(&cell)?).map_err(|cause| format!("{cell}: {cause}")));
            let expires_at = match expires.transpose().map_err(|cause| self.sheet.wrong(row.line, cause))? {
                Some(expires) => {
                    let at = expires.at(Timestamp::now()).filter(|_| expires != parse::Expiry::After(Duration::ZERO));
                    if at.is_some_and(|at| at < Timestamp::now()) {
                        self.sheet.note(&format!("by line {}, {range} has expired, and permits no relay", row.line));
                    }
                    at.map(|at| at.to_string())
                }
                None => typed.expires_at.clone().or(before.expires_at).filter(|at| !at.is_empty()),
            };
            Ok((
                range.clone(),
                AllowlistEntry {
                    range: range.clone(),
                    note: text("note", &typed.note, before.note),
                    owner: text("owner", &typed.owner, before.owner),
                    ticket: text("ticket", &typed.ticket, before.ticket),
                    expires_at,
                    ..AllowlistEntry::default()
                },
            ))
        };
        self.places.iter().map(entry).collect()
    }
}

/// As the cluster writes it.
fn range_of(row: &Row) -> Result<String, String> {
    let entries: Vec<&str> = row.entries("range").collect();
    match range_list::of_cell(&entries)?.as_slice() {
        [range] => Ok(range.to_string()),
        [] => Err("the address is missing".to_owned()),
        _ => Err("a row has one range; write first-last, or a row for each address".to_owned()),
    }
}
