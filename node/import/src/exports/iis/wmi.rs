//! Virtual servers of IIS 6 from WMI (namespace `root/MicrosoftIISv2`). `IIsSmtpServerSetting` has the settings and the
//! relay list. Which computers may connect is in another class, `IIsIPSecuritySetting`.

use posthouse_client::InputError;
use posthouse_policy::connector::RemoteIpRange;

use super::relay_list::RelayList;
use super::server::VirtualServer;
use crate::exports::record::Record;

/// The values that are used, beside `ServerBindings`.
const VALUES: &[&str] = &[
    "RelayIpList",
    "RelayForAuth",
    "ServerComment",
    "SmartHost",
    "SmartHostType",
    "RemoteSmtpPort",
    "RouteAction",
    "RouteUserName",
    "AlwaysUseSsl",
    "AccessSSL",
    "AccessSSLFlags",
    "MaxMessageSize",
    "MaxRecipients",
    "FullyQualifiedDomainName",
    "AuthFlags",
    "AuthAnonymous",
    "MasqueradeDomain",
    "SendBadTo",
    "SendNdrTo",
];

/// The virtual servers among the objects of an export.
///
/// # Errors
/// When a value is cut off or not valid.
pub(in crate::exports) fn servers(records: &[Record]) -> Result<Vec<VirtualServer>, InputError> {
    let mut servers = Vec::new();
    for record in records.iter().filter(|record| record.has("RelayIpList") || record.has("RelayForAuth")) {
        let path = record.text("Name")?.unwrap_or_else(|| "SmtpSvc/1".to_owned());
        // The service and the domains have these values too.
        let Some((_, number)) = path.split_once('/').filter(|(_, number)| !number.contains('/')) else { continue };
        let mut server = VirtualServer {
            place: record.place.clone(),
            number: number.to_owned(),
            values: record
                .texts()
                .filter(|(name, _)| {
                    *name != "serverbindings" && !VALUES.iter().any(|own| own.eq_ignore_ascii_case(name))
                })
                .map(|(name, text)| (name.clone(), text))
                .collect(),
            asked: Default::default(),
            may_connect: may_connect(records, &path)?,
        };
        for name in VALUES {
            server.values.extend(record.text(name)?.map(|text| (name.to_ascii_lowercase(), text)));
        }
        // Bindings are objects, of which some forms of an export have the type only.
        let bindings = record.text("ServerBindings").ok().flatten();
        server.values.extend(bindings.map(|text| ("serverbindings".to_owned(), text)));
        servers.push(server);
    }
    Ok(servers)
}

/// The computers that may connect to a virtual server, or why that is not known.
fn may_connect(records: &[Record], path: &str) -> Result<Result<RelayList, &'static str>, InputError> {
    let is_own = |record: &&Record| {
        let name = record.text("Name").ok().flatten();
        record.has("GrantByDefault") && name.is_some_and(|name| name.eq_ignore_ascii_case(path))
    };
    let Some(record) = records.iter().find(is_own) else {
        return Ok(Err("the export has no IIsIPSecuritySetting for this server; MetaBase.xml has everything"));
    };
    let is_open = record.flag("GrantByDefault")? == Some(true);
    let (addresses, names) = if is_open { ("IPDeny", "DomainDeny") } else { ("IPGrant", "DomainGrant") };
    // An entry is `ADDRESS` or `ADDRESS, MASK`. On the screen, the same comma separates two entries.
    let mut entries: Vec<String> = Vec::new();
    for item in record.list(addresses, |c| c == ',')?.iter().flat_map(|item| item.split(',')).map(str::trim) {
        match entries.last_mut() {
            Some(address) if RemoteIpRange::parse(&format!("{address}/{item}")).is_ok() => {
                *address = format!("{address}/{item}");
            }
            _ => entries.push(item.to_owned()),
        }
    }
    let ranges: Option<Vec<RemoteIpRange>> = entries.iter().map(|entry| entry.parse().ok()).collect();
    let has_names = record.text(names)?.is_some();
    Ok(match ranges {
        None => Err("an entry is no address with a netmask"),
        Some(refused) if is_open => Ok(RelayList { refused, has_names, ..RelayList::default() }),
        Some(permitted) if permitted.is_empty() => Err("the list has no address that may connect"),
        Some(permitted) => Ok(RelayList { permitted, has_names, ..RelayList::default() }),
    })
}
