//! The searches in a directory, and what their answers mean: for Active Directory by MS-ADTS, and for other servers by
//! RFC 4519 and the attributes of OpenLDAP's password policy.

use posthouse_outbound::{Depth, LdapConnection, LdapEntry, LdapError, ldap_escape};
use posthouse_policy::credential::{Account, Directory, DirectoryKind, DomainFacts, LoginName, USER_IN_FILTER};
use posthouse_runtime::clock::now_ms;

/// Groups of an account, and its addresses.
const GROUPS_MAX: i32 = 2000;
const OWN_ADDRESSES_MAX: usize = 500;
/// `userAccountControl` and `msDS-User-Account-Control-Computed`.
const DISABLED: i64 = 0x2;
const LOCKED: i64 = 0x10;
const PASSWORD_EXPIRED: i64 = 0x80_0000;
/// `groupType`.
const SECURITY: i64 = 0x8000_0000;
/// Milliseconds from 1601 to 1970.
const WINDOWS_EPOCH_MS: i64 = 11_644_473_600_000;
/// Members of a group whose policies `directory test` reads.
pub(super) const MEMBERS_MAX: u16 = 500;
const POLICY: &str = "msDS-ResultantPSO";
const ALL: &str = "(objectClass=*)";
pub(super) const UNREADABLE: &str = "came without tokenGroups, userAccountControl or pwdLastSet: the controller \
    reaches no global catalog, or the account for searches is not in Pre-Windows 2000 Compatible Access";

/// An account, and what holds for it at the moment.
#[derive(Clone, Debug, Default)]
pub(super) struct Found {
    pub(super) account: Account,
    pub(super) dn: String,
    /// Why it cannot log in with any password.
    pub(super) unusable: Option<&'static str>,
    pub(super) is_locked: bool,
    /// It was locked, and only a bind tells whether that has ended.
    pub(super) may_be_locked: bool,
    /// Wrong passwords on this server, and the time of the last one; `None` if they cannot be read.
    pub(super) failures: Option<(u32, i64)>,
    /// The DN of its fine-grained password policy.
    pub(super) policy: Option<String>,
    /// When the password was set, if the one before it may still work.
    pub(super) password_set_ms: Option<i64>,
}

impl Found {
    /// The answer says nothing about the account.
    pub(super) fn is_unread(&self) -> bool {
        self.unusable == Some(UNREADABLE)
    }
}

#[derive(Clone, Debug)]
pub struct Group {
    /// Its SID or `entryUUID`.
    pub id: String,
    pub name: String,
    /// Only security groups are in `tokenGroups`.
    pub is_distribution: bool,
    dn: String,
}

impl Group {
    /// Whether it is Domain Users, Domain Computers or the built-in Users, in whatever language.
    #[must_use]
    pub fn has_everyone(&self) -> bool {
        self.id == "S-1-5-32-545"
            || self.id.starts_with("S-1-5-21-") && (self.id.ends_with("-513") || self.id.ends_with("-515"))
    }
}

pub(super) async fn entry(
    connection: &mut LdapConnection,
    dn: &str,
    attributes: &[&str],
) -> Result<Option<LdapEntry>, LdapError> {
    Ok(connection.search(dn, Depth::Entry, ALL, attributes).await?.pop())
}

fn fault<T>(text: impl Into<String>) -> Result<T, LdapError> {
    Err(LdapError::Failed(text.into()))
}

/// Reads the names of the domain, and checks the base.
pub(super) async fn domain(connection: &mut LdapConnection, directory: &Directory) -> Result<DomainFacts, LdapError> {
    let base = &directory.base;
    if !base.is_empty() && entry(connection, base, &["1.1"]).await?.is_none() {
        return fault(format!("it has no entry {base}"));
    }
    let root = entry(connection, "", &["defaultNamingContext", "configurationNamingContext", "namingContexts"]).await?;
    let root = root.unwrap_or_default();
    if directory.kind == DirectoryKind::Ldap {
        // A filter that cannot be parsed fails here.
        account(connection, directory, &LoginName { short: Some("posthouse".to_owned()), principal: None }).await?;
        let plain = |dn: &str| dn.replace(", ", ",").to_lowercase();
        let dn = root.texts("namingContexts").find(|context| plain(base).ends_with(&plain(context))).unwrap_or(base);
        return Ok(DomainFacts { dn: dn.to_owned(), short_name: directory.name.clone(), suffixes: Vec::new() });
    }
    let (Some(dn), Some(configuration)) = (root.text("defaultNamingContext"), root.text("configurationNamingContext"))
    else {
        return fault("it is no Active Directory; other servers need --kind ldap");
    };
    let (partitions, filter) = (format!("CN=Partitions,{configuration}"), format!("(nCName={})", ldap_escape(dn)));
    let own = connection
        .search(&partitions, Depth::Below(1), &filter, &["nETBIOSName", "dnsRoot"])
        .await?
        .pop()
        .unwrap_or_default();
    let Some((short_name, dns_name)) = own.text("nETBIOSName").zip(own.text("dnsRoot")) else {
        return fault("the names of its domain cannot be read");
    };
    let forest = entry(connection, &partitions, &["uPNSuffixes"]).await?.unwrap_or_default();
    let suffixes = std::iter::once(dns_name).chain(forest.texts("uPNSuffixes")).map(str::to_lowercase).collect();
    Ok(DomainFacts { dn: dn.to_owned(), short_name: short_name.to_lowercase(), suffixes })
}

/// The account with this name; `None` unless there is exactly one.
pub(super) async fn account(
    connection: &mut LdapConnection,
    directory: &Directory,
    name: &LoginName,
) -> Result<Option<Found>, LdapError> {
    let term = |attribute: &str, value: &Option<String>| {
        value.as_deref().map(|value| format!("({attribute}={})", ldap_escape(value))).unwrap_or_default()
    };
    let short = name.short.as_deref().unwrap_or_default();
    let filter = match directory.kind {
        DirectoryKind::Ldap => directory.user_filter.replace(USER_IN_FILTER, &ldap_escape(short)),
        DirectoryKind::Ad => {
            format!(
                "(&(objectClass=user)(|{}{}))",
                term("sAMAccountName", &name.short),
                term("userPrincipalName", &name.principal)
            )
        }
    };
    let base = if directory.base.is_empty() { &directory.domain.dn } else { &directory.base };
    let mut entries = connection.search(base, Depth::Below(3), &filter, &["userPrincipalName"]).await?;
    // MS-ADTS §5.1.1.1.1: the UPN comes before the name of another account at the domain.
    if entries.len() > 1 {
        entries.retain(|one| one.texts("userPrincipalName").any(|own| name.principal == Some(own.to_lowercase())));
    }
    // A server that is being restored has no entries at all.
    if entries.is_empty() && directory.kind == DirectoryKind::Ldap && entry(connection, base, &["1.1"]).await?.is_none()
    {
        return fault(format!("it has no entry {base}"));
    }
    let [LdapEntry { dn, .. }] = entries.as_slice() else { return Ok(None) };
    let found = match directory.kind {
        DirectoryKind::Ad => of_windows(connection, dn).await?,
        DirectoryKind::Ldap => of_ldap(connection, directory, dn, short).await?,
    };
    Ok(found.filter(|found| !found.account.id.is_empty()).map(|mut found| {
        found.account.user =
            format!("{}\\{}", directory.domain.short_name, found.account.user).replace(char::is_control, "");
        found.account.directory.clone_from(&directory.name);
        found.dn.clone_from(dn);
        found
    }))
}

async fn of_windows(connection: &mut LdapConnection, dn: &str) -> Result<Option<Found>, LdapError> {
    const COMPUTED: &str = "msDS-User-Account-Control-Computed";
    let attributes = [
        "objectGUID",
        "sAMAccountName",
        "userPrincipalName",
        "tokenGroups",
        "mail",
        "proxyAddresses",
        "pwdLastSet",
        "userAccountControl",
        COMPUTED,
        "userWorkstations",
        "logonHours",
        "accountExpires",
        "badPwdCount",
        "badPasswordTime",
        POLICY,
    ];
    let Some(entry) = entry(connection, dn, &attributes).await? else { return Ok(None) };
    let (control, password_set) = (entry.number("userAccountControl"), entry.number("pwdLastSet"));
    // Without these, a disabled account would go on with its cached password.
    let is_readable = control.is_some() && password_set.is_some() && !entry.values("tokenGroups").is_empty();
    let (control, password_set) = (control.unwrap_or_default(), password_set.unwrap_or_default());
    let computed = entry.number(COMPUTED).unwrap_or_default();
    let time = |ticks: i64| ticks / 10_000 - WINDOWS_EPOCH_MS;
    let expires_at_ms = entry.number("accountExpires").filter(|ticks| ![0, i64::MAX].contains(ticks)).map(time);
    let causes = [
        (control & DISABLED != 0, "is disabled"),
        (expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms()), "has expired"),
        (password_set == 0 && computed & PASSWORD_EXPIRED != 0, "must change its password"),
        (computed & PASSWORD_EXPIRED != 0, "has an expired password"),
        (!is_readable, UNREADABLE),
    ];
    let lower = |attribute| entry.text(attribute).unwrap_or_default().to_lowercase();
    let proxies = entry.texts("proxyAddresses").filter_map(|text| text.split_once(':'));
    let proxies = proxies.filter_map(|(kind, address)| kind.eq_ignore_ascii_case("smtp").then_some(address));
    let account = Account {
        id: entry.values("objectGUID").iter().flatten().map(|byte| format!("{byte:02x}")).collect(),
        user: lower("sAMAccountName"),
        short: lower("sAMAccountName"),
        principal: lower("userPrincipalName"),
        groups: entry.values("tokenGroups").iter().filter_map(|bytes| sid(bytes)).collect(),
        addresses: addresses(entry.texts("mail").chain(proxies)),
        password_set: password_set.to_string(),
        is_restricted: entry.text("userWorkstations").is_some()
            || entry.values("logonHours").iter().flatten().any(|hours| *hours != u8::MAX),
        expires_at_ms,
        ..Account::default()
    };
    let failures = entry.number("badPwdCount").and_then(|count| count.try_into().ok());
    Ok(Some(Found {
        account,
        unusable: causes.into_iter().find_map(|(holds, cause)| holds.then_some(cause)),
        is_locked: computed & LOCKED != 0,
        failures: failures.map(|count| (count, entry.number("badPasswordTime").map_or_else(now_ms, time))),
        password_set_ms: Some(time(password_set)),
        policy: entry.text(POLICY).map(str::to_owned),
        ..Found::default()
    }))
}

async fn of_ldap(
    connection: &mut LdapConnection,
    directory: &Directory,
    dn: &str,
    short: &str,
) -> Result<Option<Found>, LdapError> {
    let attributes = [
        "entryUUID",
        "uid",
        name_attribute(directory),
        "mail",
        "pwdChangedTime",
        "modifyTimestamp",
        "pwdAccountLockedTime",
        "nsAccountLock",
    ];
    let Some(entry) = entry(connection, dn, &attributes).await? else { return Ok(None) };
    let by_uid: String = entry.texts("uid").map(|uid| format!("(memberUid={})", ldap_escape(uid))).collect();
    let filter = format!("(|(member={0})(uniqueMember={0}){by_uid})", ldap_escape(dn));
    let groups = connection.search(&directory.domain.dn, Depth::Below(GROUPS_MAX), &filter, &["entryUUID"]).await?;
    let locked_at = entry.text("pwdAccountLockedTime");
    // That time means: until an administrator ends it.
    let is_disabled = locked_at == Some("000001010000Z")
        || entry.texts("nsAccountLock").any(|text| text.eq_ignore_ascii_case("true"));
    let account = Account {
        id: id_of(&entry),
        user: own_name(connection, directory, &entry).await?,
        short: short.to_owned(),
        groups: groups.iter().map(id_of).collect(),
        addresses: addresses(entry.texts("mail")),
        password_set: entry
            .text("pwdChangedTime")
            .or_else(|| entry.text("modifyTimestamp"))
            .unwrap_or_default()
            .to_owned(),
        ..Account::default()
    };
    Ok(Some(Found {
        account,
        unusable: is_disabled.then_some("is disabled"),
        may_be_locked: locked_at.is_some(),
        ..Found::default()
    }))
}

/// `uid` of `(uid={user})`.
fn name_attribute(directory: &Directory) -> &str {
    let (before, _) = directory.user_filter.split_once(USER_IN_FILTER).unwrap_or_default();
    before.rsplit('(').next().and_then(|term| term.split(['=', ':', '~']).next()).unwrap_or_default()
}

/// A name that finds only this account, or else its DN. The name that the device has sent will not do, because servers
/// match many spellings.
async fn own_name(
    connection: &mut LdapConnection,
    directory: &Directory,
    account: &LdapEntry,
) -> Result<String, LdapError> {
    for name in std::iter::once(first_value(&account.dn)).chain(account.texts(name_attribute(directory)).min()) {
        let filter = directory.user_filter.replace(USER_IN_FILTER, &ldap_escape(name));
        if matches!(&connection.search(&directory.base, Depth::Below(2), &filter, &["1.1"]).await?[..], [only] if only.dn == account.dn)
        {
            return Ok(name.to_lowercase());
        }
    }
    Ok(account.dn.to_lowercase())
}

fn id_of(entry: &LdapEntry) -> String {
    entry.text("entryUUID").unwrap_or(&entry.dn).to_lowercase()
}

/// `scanner` of `uid=scanner,dc=corp`.
pub(super) fn first_value(dn: &str) -> &str {
    dn.split_once('=').map_or(dn, |(_, rest)| rest.split(',').next().unwrap_or(rest))
}

fn addresses<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<posthouse_smtp::mail::Mailbox> {
    let all = texts.filter_map(|text| text.trim().to_lowercase().parse().ok());
    all.collect::<std::collections::BTreeSet<_>>().into_iter().take(OWN_ADDRESSES_MAX).collect()
}

/// A SID as text (MS-DTYP §2.4.2).
fn sid(bytes: &[u8]) -> Option<String> {
    let ([revision, count, authority @ ..], parts) = bytes.split_first_chunk::<8>()?;
    let (parts, rest) = parts.as_chunks::<4>();
    let authority = authority.iter().fold(0_u64, |sum, byte| sum << 8 | u64::from(*byte));
    let text: String = parts.iter().map(|part| format!("-{}", u32::from_le_bytes(*part))).collect();
    (rest.is_empty() && parts.len() == usize::from(*count)).then(|| format!("S-{revision}-{authority}{text}"))
}

/// The groups with this name or DN, at most ten.
pub(super) async fn groups(
    connection: &mut LdapConnection,
    directory: &Directory,
    name: &str,
) -> Result<Vec<Group>, LdapError> {
    let prefix = format!("{}\\", directory.domain.short_name);
    let name = name
        .split_at_checked(prefix.len())
        .filter(|(first, _)| first.eq_ignore_ascii_case(&prefix))
        .map_or(name, |(_, rest)| rest);
    let (is_dn, value) = (name.contains('='), ldap_escape(name));
    let (class, names) = match directory.kind {
        DirectoryKind::Ad => ("(objectClass=group)", format!("(|(sAMAccountName={value})(cn={value}))")),
        DirectoryKind::Ldap => ("(|(member=*)(uniqueMember=*)(objectClass=posixGroup))", format!("(cn={value})")),
    };
    let (base, depth, filter) = match is_dn {
        true => (name, Depth::Entry, class.to_owned()),
        false => (directory.domain.dn.as_str(), Depth::Below(10), format!("(&{class}{names})")),
    };
    let entries = connection.search(base, depth, &filter, &["objectSid", "entryUUID", "groupType"]).await?;
    let group = |entry: &LdapEntry| {
        let id = match directory.kind {
            DirectoryKind::Ad => sid(entry.values("objectSid").first()?)?,
            DirectoryKind::Ldap => id_of(entry),
        };
        Some(Group {
            id,
            name: first_value(&entry.dn).to_owned(),
            dn: entry.dn.clone(),
            is_distribution: entry.number("groupType").is_some_and(|kind| kind & SECURITY == 0),
        })
    };
    Ok(entries.iter().filter_map(group).collect())
}

/// The fine-grained password policy of each of the first [`MEMBERS_MAX`] members of a group in Active Directory.
pub(super) async fn policies(
    connection: &mut LdapConnection,
    directory: &Directory,
    group: &Group,
) -> Result<Vec<Option<String>>, LdapError> {
    let (dn, rid) = (ldap_escape(&group.dn), group.id.rsplit('-').next().unwrap_or_default());
    let filter = format!("(&(objectClass=user)(|(memberOf:1.2.840.113556.1.4.1941:={dn})(primaryGroupID={rid})))");
    let members = connection.search(&directory.domain.dn, Depth::Below(MEMBERS_MAX.into()), &filter, &[POLICY]).await?;
    Ok(members.iter().map(|member| member.text(POLICY).map(str::to_owned)).collect())
}

/// The name of the PDC emulator, if that is another controller.
pub(super) async fn other_pdc(
    connection: &mut LdapConnection,
    directory: &Directory,
) -> Result<Option<String>, LdapError> {
    let root = entry(connection, "", &["dsServiceName"]).await?.unwrap_or_default();
    let domain = entry(connection, &directory.domain.dn, &["fSMORoleOwner"]).await?.unwrap_or_default();
    let owner = domain
        .text("fSMORoleOwner")
        .filter(|owner| root.texts("dsServiceName").any(|own| !own.eq_ignore_ascii_case(owner)));
    Ok(owner.and_then(|dn| dn.split_once(',')).map(|(_, server)| first_value(server).to_owned()))
}

/// Why a bind was refused, by the code in the text of Active Directory. `None`: the password is wrong.
pub(super) fn refusal_cause(text: &str) -> Option<&'static str> {
    let causes = [
        ("data 530", "may not log in at this time"),
        ("data 531", "may log in only from certain machines"),
        ("data 532", "has an expired password"),
        ("data 533", "is disabled"),
        ("data 701", "has expired"),
        ("data 773", "must change its password"),
        ("data 775", "is locked"),
    ];
    causes.into_iter().find_map(|(code, cause)| text.contains(code).then_some(cause))
}

/// Whether a bind was refused for the list of workstations, which no time ends.
pub(super) fn is_for_other_machines(text: &str) -> bool {
    text.contains("data 531")
}
