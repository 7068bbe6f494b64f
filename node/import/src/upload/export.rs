//! An uploaded export. Its files show which product wrote it.

use std::path::PathBuf;
use std::sync::Arc;

use posthouse_client::InputError;
use posthouse_client::address_rules::{message, stored};
use posthouse_policy::connector::RemoteIpRange;
use posthouse_proto::v1;
use serde::{Deserialize, Serialize};

use super::process::Files;
use crate::configuration::kinds::{Id, Objects};
use crate::configuration::{Fields, Object, RangeFacts};
use crate::exports::{self, ALL, Export, Product, Source, Summary};

/// A file with one of these parameters is `main.cf`, or the output of `postconf`.
const POSTFIX_PARAMETERS: [&str; 6] =
    ["compatibility_level", "inet_interfaces", "mydestination", "myhostname", "mynetworks", "relayhost"];

#[derive(Serialize, Deserialize)]
pub struct UploadedExport {
    pub summary: Summary,
    /// The arguments of `posthousectl import`.
    pub files: Vec<PathBuf>,
    /// What decided where the servers differ, as in `--prefer`.
    pub prefer: Vec<String>,
    objects: Vec<(Id, Fields, Vec<RemoteIpRange>, Vec<v1::AddressRule>)>,
}

impl UploadedExport {
    pub fn take_objects(&mut self) -> Objects {
        let objects = self.objects.drain(..).map(|(id, fields, ranges, rules)| {
            let ranges = ranges.into_iter().map(|range| (range, RangeFacts::default())).collect();
            (id, Object { fields, ranges, rules: rules.iter().filter_map(stored).collect(), ..Object::default() })
        });
        objects.collect()
    }
}

/// Without `prefer`, the ranges of all servers are kept. What `prefer` leaves open, the servers decide by the order of
/// their names.
pub(super) fn read(files: Files, mut prefer: Vec<String>) -> Result<UploadedExport, InputError> {
    let export = recognise(files);
    let (mut summary, mut objects) = exports::read(&export, &prefer)?;
    if !summary.decided {
        let has_choice = !prefer.is_empty();
        prefer.extend((!has_choice).then(|| ALL.to_owned()));
        let others: Vec<String> = summary.servers.into_iter().filter(|server| !prefer.contains(server)).collect();
        prefer.extend(others);
        (summary, objects) = exports::read(&export, &prefer)?;
    }
    if !summary.decided {
        let cause = "their ranges overlap in a way that no preference decides";
        return Err(InputError::usage("the servers differ", cause, "upload the export of one server"));
    }
    summary.to_do.retain(|task| !task.is_about_files);
    let objects = objects.into_iter().map(|(id, Object { fields, ranges, rules, .. })| {
        (id, fields, ranges.into_keys().collect(), rules.iter().map(|(key, rule)| message(key, rule)).collect())
    });
    Ok(UploadedExport { summary, files: export.files, prefer, objects: objects.collect() })
}

fn recognise(files: Files) -> Export {
    let names: Vec<PathBuf> = files.keys().cloned().collect();
    let source = Source::Uploaded(Arc::new(files));
    let (mut product, mut of_postfix) = (Product::Exchange, Vec::new());
    for name in &names {
        // The importer names a file that is no text, if it needs that file.
        let text = source.text_of(name).unwrap_or_default();
        let mut keys = text.lines().filter_map(|line| line.split_once('='));
        if keys.any(|(key, _)| POSTFIX_PARAMETERS.contains(&key.trim_end())) {
            of_postfix.push(name.clone());
        } else if text.contains("IIsSmtpServer") || text.contains("RelayIpList") {
            product = Product::Iis;
        }
    }
    let (product, files) = if of_postfix.is_empty() { (product, names) } else { (Product::Postfix, of_postfix) };
    Export { product, source, files, tables: None }
}
