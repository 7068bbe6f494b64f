//! Error codes and exit codes of both programs. A failed call carries a [`Problem`](crate::v1::Problem) with the facts
//! of the case; this table has the rule behind each code, for `posthousectl explain CODE`. A code keeps its meaning for
//! ever.

/// How `posthousectl` ends. Values that kubectl, gh, etcdctl or nomad also use mean the same there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Done; healthy; would be accepted; no difference.
    Done = 0,
    /// The answer is no: not healthy, would be refused, differences found, a check failed.
    No = 1,
    /// Wrong usage, or not confirmed.
    Usage = 2,
    /// Not found.
    NotFound = 3,
    /// Not permitted.
    NotPermitted = 4,
    /// No endpoint, no leader, or a part of the cluster did not answer.
    Unreachable = 5,
    /// The object has another revision.
    Conflict = 6,
    /// Timed out; the change may still be made.
    TimedOut = 7,
    /// A value or file is invalid.
    Invalid = 8,
    /// Any other error.
    Other = 9,
}

impl Exit {
    /// The exit code that a failed call carries; one that this version does not know is [`Exit::Other`].
    #[must_use]
    pub fn of_failure(number: u32) -> Self {
        const FAILURES: [Exit; 9] = [
            Exit::No,
            Exit::Usage,
            Exit::NotFound,
            Exit::NotPermitted,
            Exit::Unreachable,
            Exit::Conflict,
            Exit::TimedOut,
            Exit::Invalid,
            Exit::Other,
        ];
        FAILURES.into_iter().find(|exit| *exit as u32 == number).unwrap_or(Self::Other)
    }
}

/// Codes that are raised or compared in several places.
pub mod code {
    #![allow(missing_docs)]
    pub const HTTP: &str = "PH-HTTP-001";
    pub const NO_ADMINISTRATOR: &str = "PH-AUTH-001";
    pub const OPEN_RELAY: &str = "PH-ALLOW-007";
    /// The refusals that `accept_risk` overrides.
    pub const OF_GUARD: [&str; 5] = [OPEN_RELAY, "PH-ALIAS-003", "PH-DIR-007", "PH-DOM-004", "PH-SET-003"];
    pub const VIRTUAL_IP_NOT_FOUND: &str = "PH-VIP-001";
    pub const VIRTUAL_IP_INVALID: &str = "PH-VIP-002";
    pub const VIRTUAL_IP_IN_USE: &str = "PH-VIP-003";
    pub const RISK_NEEDS_REASON: &str = "PH-ALLOW-008";
    pub const SIGN_IN_FAILED: &str = "PH-AUTH-005";
    pub const TOO_MANY_SIGN_INS: &str = "PH-AUTH-006";
    pub const SECRET_STAYS: &str = "PH-AUTH-011";
    pub const RANGE_INVALID: &str = "PH-ALLOW-002";
    pub const CONNECTOR_NOT_FOUND: &str = "PH-CONN-001";
    pub const NOT_RESTORED: &str = "PH-HIST-001";
    pub const IMPORT: &str = "PH-IMPORT-001";
    pub const CREDENTIAL_NOT_FOUND: &str = "PH-CRED-001";
    pub const PASSWORD_INVALID: &str = "PH-CRED-006";
    pub const USAGE: &str = "PH-CTL-001";
    pub const UNREACHABLE: &str = "PH-CTL-002";
    pub const CONTEXT_FILE: &str = "PH-CTL-003";
    pub const CONTEXT_MISSING: &str = "PH-CTL-004";
    pub const CONFIRM: &str = "PH-CTL-005";
    pub const NOT_CONFIRMED: &str = "PH-CTL-006";
    pub const NO_ANSWER: &str = "PH-CTL-007";
    pub const PARTIAL: &str = "PH-CTL-008";
    pub const UNNAMED: &str = "PH-CTL-009";
    pub const NO_IDENTITY: &str = "PH-CTL-010";
    pub const FILE: &str = "PH-CTL-011";
    pub const UNKNOWN_CODE: &str = "PH-CTL-012";
    pub const CONFIG_FILE: &str = "PH-CTL-013";
    pub const DKIM_NOT_FOUND: &str = "PH-DKIM-001";
    pub const DOMAIN_NOT_FOUND: &str = "PH-DOM-001";
    pub const EXPLAIN_ADDRESS: &str = "PH-EXPLAIN-001";
    pub const FRONT_NOT_FOUND: &str = "PH-FRONT-001";
    pub const JOIN_TOKEN_INVALID: &str = "PH-JOIN-003";
    pub const NO_MEMBER_REACHED: &str = "PH-JOIN-007";
    pub const MESSAGE_MISSING: &str = "PH-MSG-001";
    pub const MISSING_RIGHT: &str = "PH-AUTH-004";
    pub const NODE_NOT_FOUND: &str = "PH-NODE-001";
    pub const LAST_ACTIVE_NODE: &str = "PH-NODE-003";
    pub const NO_CLUSTER: &str = "PH-NODE-005";
    pub const NO_HEIR: &str = "PH-NODE-020";
    pub const INTERNAL: &str = "PH-NODE-009";
    pub const NOT_QUEUED: &str = "PH-QUEUE-006";
    pub const NEXT_HOP_INVALID: &str = "PH-QUEUE-008";
    pub const NOT_QUARANTINED: &str = "PH-QUEUE-011";
    pub const NO_LEADER: &str = "PH-RAFT-001";
    pub const LEVEL: &str = "PH-RAFT-007";
    pub const ROUTE_NOT_FOUND: &str = "PH-ROUTE-001";
    pub const LOSS_UNKNOWN: &str = "PH-TRACE-003";
    pub const NOT_KEPT: &str = "PH-SENT-004";
    pub const SETTING_NOT_FOUND: &str = "PH-SET-001";
    pub const SETTING_INVALID: &str = "PH-SET-002";
    pub const CERTIFICATE_NOT_FOUND: &str = "PH-TLS-001";
    pub const USER_NOT_FOUND: &str = "PH-USER-001";
    pub const CLIENT_CA_INVALID: &str = "PH-TLS-005";
}

/// The problem that a failed call carries.
#[must_use]
pub fn carried(status: &tonic::Status) -> Option<crate::v1::Problem> {
    let bytes = status.metadata().get_bin(crate::PROBLEM_METADATA)?.to_bytes().ok()?;
    prost::Message::decode(bytes).ok()
}

/// An error code and its rule.
#[derive(Clone, Copy, Debug)]
pub struct ProblemCode {
    /// `PH-AREA-NNN`.
    pub code: &'static str,
    /// The usual exit code; the error itself carries the one that counts.
    pub exit: Exit,
    /// What failed.
    pub what: &'static str,
    /// The rule behind it.
    pub why: &'static str,
    /// What to do, with the command for it.
    pub fix: &'static str,
}

/// The entry of a code, in upper or lower case.
#[must_use]
pub fn find(wanted: &str) -> Option<ProblemCode> {
    let wanted = wanted.trim();
    ALL.iter().find(|known| known.code.eq_ignore_ascii_case(wanted)).copied()
}

const fn row(code: &'static str, exit: Exit, what: &'static str, why: &'static str, fix: &'static str) -> ProblemCode {
    ProblemCode { code, exit, what, why, fix }
}

/// Every code, in order.
pub const ALL: &[ProblemCode] = &[
    row(
        "PH-ALERT-001",
        Exit::NotFound,
        "There is no such receiver of alerts.",
        "Names are compared exactly.",
        "posthousectl alert list",
    ),
    row(
        "PH-ALERT-002",
        Exit::Conflict,
        "A receiver of alerts with this name exists.",
        "Each has a name of its own.",
        "posthousectl alert set NAME",
    ),
    row(
        "PH-ALERT-003",
        Exit::Invalid,
        "The receiver of alerts is not valid.",
        "It needs a URL that begins with https://, and a cluster has at most ten receivers.",
        "posthousectl alert add --help",
    ),
    row(
        "PH-ALIAS-001",
        Exit::NotFound,
        "There is no such alias or rewrite.",
        "A rule is named by its pattern, and by its connector if it has one.",
        "posthousectl alias list, or posthousectl rewrite list",
    ),
    row(
        "PH-ALIAS-002",
        Exit::Invalid,
        "The alias or rewrite is not valid.",
        "A pattern is an address, NAME, NAME@*, NAME@*.DOMAIN, @DOMAIN, @*.DOMAIN, or * with a connector. Aliases must not form a loop.",
        "posthousectl alias add --help",
    ),
    row(
        "PH-ALIAS-003",
        Exit::No,
        "The alias would make an open relay.",
        "It passes every name of a domain to a domain for which clients need the right to relay.",
        "Name single addresses, add --connector NAME, or add --accept-risk --reason TEXT.",
    ),
    row(
        "PH-ALIAS-004",
        Exit::No,
        "There are too many aliases or rewrites.",
        "Every node holds all of them in memory.",
        "Use patterns such as @DOMAIN.",
    ),
    row(
        "PH-ALLOW-001",
        Exit::NotFound,
        "The range is not in the connector's list.",
        "Ranges are stored without host bits: 10.1.2.3/24 becomes 10.1.2.0/24. Remove them as they are stored.",
        "posthousectl allowlist list CONNECTOR",
    ),
    row(
        "PH-ALLOW-002",
        Exit::Invalid,
        "An address or a remote IP range is not valid.",
        "A range is an address, first-last or CIDR. IPv4-mapped IPv6 addresses count as IPv4.",
        "Write 10.1.2.3, 10.1.2.3-10.1.2.9 or 10.1.2.0/24.",
    ),
    row("PH-ALLOW-003", Exit::Invalid, "No range was given.", "There is nothing to add.", "Give at least one range."),
    row(
        "PH-ALLOW-007",
        Exit::No,
        "The change would make an open relay.",
        "Clients without a login would relay from anywhere, from more addresses than the limit (relay_addresses_max), or from an address of the cluster itself: a front, a node or a virtual address.",
        "Use narrower ranges, or add --accept-risk --reason TEXT.",
    ),
    row(
        "PH-ALLOW-008",
        Exit::Invalid,
        "--accept-risk needs a reason.",
        "The history shows who accepted the risk and why.",
        "Add --reason TEXT.",
    ),
    row(
        "PH-ALLOW-009",
        Exit::No,
        "The cluster has too many address ranges.",
        "Every node keeps all ranges in memory, so their number is limited.",
        "Write neighbouring addresses as one range, or remove unused ones: posthousectl allowlist lint.",
    ),
    row(
        "PH-ALLOW-010",
        Exit::Unreachable,
        "It is not known whether the ranges were used in this time.",
        "The records have gaps of more than a minute in all, or the cluster is newer than the time that was asked for.",
        "Use fewer --days, wait, or add --accept-gap.",
    ),
    row(
        "PH-ALLOW-011",
        Exit::No,
        "It is not known which addresses have used the range.",
        "A node did not answer, the range is newer than --since, or the records have gaps of more than a minute in all.",
        "Wait, choose a later --since, or add --accept-gap.",
    ),
    row(
        "PH-ALLOW-012",
        Exit::No,
        "The range cannot be replaced by the addresses that have used it.",
        "No address has used it, or more than one change can hold, or one of them looks like many devices or belongs to another connector.",
        "posthousectl device list --connector CONNECTOR --client-ip RANGE",
    ),
    row(
        "PH-AUTH-001",
        Exit::NotPermitted,
        "You are not an administrator of this cluster.",
        "The cluster port accepts administrators' certificates from the cluster's own CA. The local socket accepts root and the node's user.",
        "Use a context of this cluster (posthousectl context list), or sudo on a node.",
    ),
    row(
        "PH-AUTH-002",
        Exit::NotPermitted,
        "The caller is not a front of this cluster.",
        "Only fronts that have joined the cluster may read the list of nodes.",
        "posthousectl cluster join-token create --role front, then on that machine: posthousectl front add.",
    ),
    row(
        "PH-AUTH-003",
        Exit::NotPermitted,
        "Your account may not use the local socket.",
        "Only root and the user of the node or front may use it.",
        "Repeat the command with sudo.",
    ),
    row(
        "PH-AUTH-004",
        Exit::NotPermitted,
        "Your role does not include this.",
        "A viewer reads, the helpdesk also allows single devices, an operator also drains nodes and changes the queue, sessions and ranges, an admin may do everything. Only an admin overrides the open-relay guard.",
        "Ask an admin: posthousectl user set NAME --role ROLE.",
    ),
    row(
        "PH-AUTH-005",
        Exit::NotPermitted,
        "The sign-in failed.",
        "The name or password is wrong, the link was used or has expired, or the person is disabled. The log of the node has the cause.",
        "Ask an administrator for a new link: posthousectl user invite NAME. On a new cluster: sudo posthousectl console --user admin.",
    ),
    row(
        "PH-AUTH-006",
        Exit::Unreachable,
        "There were too many failed sign-ins.",
        "An address has 10 tries in a minute for one name, and 100 for all names, in the whole cluster.",
        "Wait a minute.",
    ),
    row(
        "PH-AUTH-007",
        Exit::Invalid,
        "No link can be made for this user.",
        "Links are for people with a certificate or a password, never for tokens, nodes or people who sign in by OpenID Connect.",
        "posthousectl user list",
    ),
    row(
        "PH-AUTH-008",
        Exit::Invalid,
        "The console has no address.",
        "The node that answered does not serve the console, and the setting console_url is empty.",
        "Add [console] to the node file, and restart the node; or: posthousectl settings set console_url=https://HOST:PORT.",
    ),
    row(
        "PH-AUTH-009",
        Exit::Invalid,
        "The new password cannot be used.",
        "A password for the console has 12 to 1024 characters, is not the old password, and is not mostly the name, a common password, a row of keys or a repetition.",
        "Use four random words, or a password manager.",
    ),
    row(
        "PH-AUTH-010",
        Exit::Unreachable,
        "The OpenID provider cannot be used.",
        "Each node must reach it by HTTPS and trust its certificate, and oidc_issuer must be exactly its issuer.",
        "Check the settings oidc_issuer and https_proxy. Until then: posthousectl console.",
    ),
    row(
        code::SECRET_STAYS,
        Exit::Invalid,
        "A stored secret is not sent to another server.",
        "A change names a new smart host, token endpoint, directory server or proxy, and no secret.",
        "Give the password, secret or URL again, in the same change.",
    ),
    row(
        "PH-AUTH-012",
        Exit::NotPermitted,
        "The sign-in is too old for this.",
        "A backup, a join token, access with the role admin and the settings of sign-ins lead to all keys. A browser gets them only within ten minutes after the sign-in.",
        "Sign out, and sign in again.",
    ),
    row(
        "PH-BACKUP-001",
        Exit::Invalid,
        "The passphrase of the backup is not valid.",
        "It protects all keys of the cluster, and has at least 12 characters.",
        "Use a longer one, such as four random words.",
    ),
    row(
        "PH-BACKUP-002",
        Exit::Other,
        "The backup is too large for this command.",
        "An answer has at most 200 MB.",
        "Let the nodes write it: posthousectl backup daily.",
    ),
    row(
        "PH-BACKUP-003",
        Exit::Invalid,
        "This object cannot be restored from the backup.",
        "The cluster opens only its own backups, and restores connectors, domains, routes, logins, certificates and settings.",
        "For the configuration of another cluster, use posthousectl export there and posthousectl apply here.",
    ),
    row(
        "PH-BACKUP-004",
        Exit::NotFound,
        "The node has no daily backup.",
        "The daily backup is off, or was set only seconds ago, or the node has only just started.",
        "Run posthousectl backup daily. If you have, repeat this command in a minute; a failure is in posthousectl status.",
    ),
    row(
        "PH-CONN-001",
        Exit::NotFound,
        "There is no receive connector with this name.",
        "Names are case-sensitive.",
        "posthousectl connector list",
    ),
    row(
        "PH-CONN-002",
        Exit::Conflict,
        "A receive connector with this name exists.",
        "create never changes an existing connector.",
        "posthousectl connector set NAME",
    ),
    row(
        "PH-CONN-003",
        Exit::Invalid,
        "A setting of the connector is not valid.",
        "Settings are checked together: basic_auth_require_tls needs basic_auth and tls; require_tls needs tls; none excludes all others. Numbers have Exchange's limits.",
        "Correct the setting that the error names.",
    ),
    row(
        "PH-CONN-004",
        Exit::Invalid,
        "The connector would have no remote IP range.",
        "Without a range it accepts no client.",
        "Give a range with --from, or disable or delete the connector.",
    ),
    row(
        "PH-CONN-005",
        Exit::Invalid,
        "Two ranges on one binding are equal or overlap in part.",
        "The narrowest range decides which connector a client gets, so a range must lie completely inside the other or outside it.",
        "Change one of the two ranges, or give the connectors different bindings.",
    ),
    row(
        "PH-CONN-006",
        Exit::No,
        "The cluster has too many connectors.",
        "Every node checks each new connection against all connectors, so their number is limited.",
        "Delete an unused connector, or add the addresses to a connector with the same settings.",
    ),
    row(
        "PH-CONN-007",
        Exit::No,
        "The connector's default_domain is not an accepted domain.",
        "Mail to postmaster without a domain goes there, and any client may send it. With another organization's domain, every client could relay.",
        "Choose a domain of posthousectl domain list, or add it first: posthousectl domain add DOMAIN.",
    ),
    row(
        "PH-CONN-008",
        Exit::No,
        "A connector for all addresses cannot have old TLS or unchecked logins.",
        "Both are exceptions for devices that cannot be changed. Old TLS runs other code, which strangers must not reach.",
        "Give the devices a connector of their own: posthousectl connector create old-devices --like default --from 10.20.31.43 --old-tls.",
    ),
    row(
        "PH-CRED-001",
        Exit::NotFound,
        "There is no credential with this user name.",
        "User names are stored in lower case.",
        "posthousectl credential list",
    ),
    row(
        "PH-CRED-002",
        Exit::Conflict,
        "A credential with this user name exists.",
        "create never replaces a password.",
        "posthousectl credential set USER; for a new password: posthousectl credential rotate USER.",
    ),
    row(
        "PH-CRED-003",
        Exit::Invalid,
        "A setting of the credential is not valid.",
        "Senders are ADDRESS, @DOMAIN or *. Source ranges are addresses, first-last or CIDR. The end is an RFC 3339 time.",
        "Correct the setting that the error names.",
    ),
    row(
        "PH-CRED-004",
        Exit::Invalid,
        "The credential has no allowed sender address.",
        "A login needs the addresses that it may send as.",
        "Add --own-domain, or --sender with ADDRESS, @DOMAIN or '*' for any.",
    ),
    row(
        "PH-CRED-005",
        Exit::Invalid,
        "The credential has no password.",
        "A credential needs a password or a client certificate.",
        "Add --generate, --password-stdin or --password-file FILE.",
    ),
    row(
        "PH-CRED-006",
        Exit::Invalid,
        "The password cannot be used.",
        "It is too short or too long, or has characters that SMTP clients cannot send.",
        "Choose another one, or let the cluster make one: --generate.",
    ),
    row(
        "PH-CRED-007",
        Exit::Invalid,
        "The password is already being rotated.",
        "A credential has at most two valid passwords. A third would replace a password that devices may still use.",
        "When all devices have the new password: posthousectl credential rotate USER --finish.",
    ),
    row(
        "PH-CRED-008",
        Exit::Invalid,
        "SCRAM keys need the password.",
        "They cannot be made from the stored hash.",
        "Give the password together with --scram.",
    ),
    row(
        "PH-CRED-009",
        Exit::Invalid,
        "A sender address has an asterisk in it.",
        "An asterisk alone stands for every address, and @corp.example for every address of a domain.",
        "posthousectl credential set USER --sender @corp.example",
    ),
    row(
        "PH-CTL-001",
        Exit::Usage,
        "The command line is not valid.",
        "An argument is unknown, missing, or contradicts another one.",
        "Add --help to the command.",
    ),
    row(
        "PH-CTL-002",
        Exit::Unreachable,
        "No endpoint could be reached.",
        "Every endpoint and every member of the context was tried. The error has a line for each.",
        "Check that the node is running, or give another: --endpoint HOST:PORT or --socket PATH.",
    ),
    row(
        "PH-CTL-003",
        Exit::Invalid,
        "The context file cannot be used.",
        "It contains private keys, so only its owner may read it (mode 0600), and it must be valid TOML.",
        "chmod 600 the file, or correct it; --config-dir DIR uses another one.",
    ),
    row(
        "PH-CTL-004",
        Exit::NotFound,
        "There is no context with this name.",
        "A context has the endpoints of a cluster and your certificate for it.",
        "posthousectl context list; posthousectl context add",
    ),
    row(
        "PH-CTL-005",
        Exit::Usage,
        "The change was not confirmed.",
        "It can lose messages or let more clients relay, so it asks first.",
        "Answer yes, or repeat the command with --yes.",
    ),
    row(
        "PH-CTL-006",
        Exit::TimedOut,
        "The change was made, but some nodes have not confirmed that they use it.",
        "A node that is down or disconnected uses the old configuration until it reaches the leader again.",
        "posthousectl cluster status",
    ),
    row(
        "PH-CTL-007",
        Exit::TimedOut,
        "The node did not answer in time.",
        "It received the request, so a change may still be made.",
        "Before you repeat it, check posthousectl history list; for changes to messages, posthousectl message trace.",
    ),
    row(
        "PH-CTL-008",
        Exit::Unreachable,
        "A part of the cluster did not answer.",
        "Each node has its own messages. The output covers only the nodes that answered.",
        "posthousectl cluster status, then repeat the command; message resend only with --on-node or --id.",
    ),
    row(
        "PH-CTL-009",
        Exit::Other,
        "The cluster refused without details.",
        "An older node, or a proxy in between, sent an error without a code.",
        "See the node's log: posthousectl log tail.",
    ),
    row(
        "PH-CTL-010",
        Exit::NotPermitted,
        "An endpoint needs a context.",
        "The cluster port requires an administrator's certificate, and the context has it.",
        "Add --context NAME, or use the local socket on that node.",
    ),
    row(
        "PH-CTL-011",
        Exit::Invalid,
        "A file cannot be read, or the output cannot be written.",
        "The operating system refused it. The error has its message.",
        "Check the path and its permissions.",
    ),
    row(
        "PH-CTL-012",
        Exit::NotFound,
        "There is nothing to explain.",
        "The text is neither an address nor a code of this version.",
        "posthousectl explain ip ADDRESS, or a code such as PH-ALLOW-007.",
    ),
    row(
        "PH-CTL-013",
        Exit::Invalid,
        "A configuration file cannot be applied.",
        "A key or value in it is not valid, or a new object needs a password or key, which are never in these files.",
        "Correct the line that the error names. For an example: posthousectl export.",
    ),
    row(
        "PH-DEVICE-001",
        Exit::Invalid,
        "A filter for devices is not valid.",
        "A device is refused, silent or new. In the API, a time is written as in RFC 3339.",
        "posthousectl device list --state refused",
    ),
    row(
        "PH-DEVICE-002",
        Exit::NotFound,
        "No node knows this device.",
        "A device is forgotten after 90 days without a session.",
        "posthousectl device list",
    ),
    row(
        "PH-DIR-001",
        Exit::NotFound,
        "There is no such directory.",
        "A directory is named in lower case.",
        "posthousectl directory list",
    ),
    row(
        "PH-DIR-002",
        Exit::Conflict,
        "A directory with this name exists.",
        "Each has a name of its own.",
        "posthousectl directory set NAME",
    ),
    row(
        "PH-DIR-003",
        Exit::Invalid,
        "The directory is not valid.",
        "It needs a server, and an account with its password. Other servers than Active Directory need a base and a filter.",
        "posthousectl directory add --help",
    ),
    row(
        "PH-DIR-004",
        Exit::No,
        "The directory is in use.",
        "A credential names one of its groups.",
        "Delete that credential first.",
    ),
    row(
        "PH-DIR-005",
        Exit::No,
        "The directory cannot be asked.",
        "No server answers with a trusted certificate and accepts the account.",
        "Correct the setting that the cause names, or start the server.",
    ),
    row(
        "PH-DIR-006",
        Exit::NotFound,
        "The directory has no such group or account.",
        "A group is named by its logon name, its common name or its DN; an account as a device names it.",
        "Correct the name.",
    ),
    row(
        "PH-DIR-007",
        Exit::No,
        "Nearly every account is in this group.",
        "Each of them could send through the cluster, and its password could be guessed there.",
        "Name a group for the devices, or add --accept-risk --reason TEXT.",
    ),
    row(
        "PH-DKIM-001",
        Exit::NotFound,
        "There is no such DKIM key.",
        "Keys belong to the domain of the author, and have a selector. A subdomain uses the keys of its parent.",
        "posthousectl dkim list",
    ),
    row(
        "PH-DKIM-002",
        Exit::Conflict,
        "The domain has such a DKIM key.",
        "One key of each kind signs. A second one would sign before its DNS record is published everywhere.",
        "To replace the key: posthousectl dkim rotate DOMAIN.",
    ),
    row(
        "PH-DKIM-003",
        Exit::Invalid,
        "The DKIM keys of a domain are not valid.",
        "A key has a domain, a selector of lower-case letters, digits and hyphens, and the kind rsa or ed25519.",
        "Correct the setting that the error names.",
    ),
    row(
        "PH-DKIM-004",
        Exit::No,
        "The rotation of a DKIM key cannot go on.",
        "A rotation has two steps: a new key whose DNS record is published, and then the change of the signing key.",
        "posthousectl dkim show DOMAIN lists the keys; posthousectl dkim rotate DOMAIN begins a rotation.",
    ),
    row(
        "PH-DKIM-005",
        Exit::No,
        "The DNS record of the new DKIM key is not found.",
        "Recipients could not verify signatures of that key, and might refuse the messages.",
        "Publish the record of posthousectl dkim show DOMAIN, wait until posthousectl dkim check DOMAIN finds it, and repeat the command.",
    ),
    row(
        "PH-DOM-001",
        Exit::NotFound,
        "There is no such accepted domain.",
        "Domains are stored in lower case. *.corp.example and corp.example are one entry.",
        "posthousectl domain list",
    ),
    row(
        "PH-DOM-002",
        Exit::Conflict,
        "The accepted domain exists.",
        "add never changes an existing domain.",
        "posthousectl domain set DOMAIN --type TYPE",
    ),
    row(
        "PH-DOM-003",
        Exit::Invalid,
        "The accepted domain is not valid.",
        "It is a domain name, or *.DOMAIN with all subdomains. Its type is authoritative, internal_relay or external_relay.",
        "Write corp.example or *.corp.example.",
    ),
    row(
        "PH-DOM-004",
        Exit::No,
        "The domain is too wide.",
        "Anyone can register a domain below it, as below com or co.uk, so every client could send mail to strangers.",
        "Give your own domain, or add --accept-risk --reason TEXT.",
    ),
    row(
        "PH-EXPLAIN-001",
        Exit::Invalid,
        "The client address or the port is not valid.",
        "The address is one IPv4 or IPv6 address. The port is the one that the client connects to: 25, 587 or 465.",
        "posthousectl explain ip 10.1.2.3 --port 25",
    ),
    row(
        "PH-EXPLAIN-002",
        Exit::Invalid,
        "The sender or a recipient is not a mail address.",
        "An address is NAME@DOMAIN, with or without angle brackets. Non-delivery reports have the sender '<>'.",
        "posthousectl explain ip 10.1.2.3 --sender scan@corp.example --recipient a@partner.example",
    ),
    row(
        "PH-FRONT-001",
        Exit::NotFound,
        "There is no front with this name.",
        "Nodes no longer trust a front that was removed.",
        "posthousectl front list; to join it again: posthousectl cluster join-token create --role front.",
    ),
    row(
        "PH-FRONT-002",
        Exit::No,
        "A connector lets the front's own address relay.",
        "Every process on that machine could relay too.",
        "Remove the address from the connector first: posthousectl allowlist find ADDRESS.",
    ),
    row(
        "PH-FRONT-003",
        Exit::No,
        "A front with this name has already joined.",
        "Its signing key is valid until the front is removed.",
        "Use another name in the front file, or first: posthousectl front remove NAME.",
    ),
    row(
        "PH-FRONT-004",
        Exit::Invalid,
        "The front's own address is not valid.",
        "Nodes need the address that the front connects from.",
        "Correct front.dial_from in the front file.",
    ),
    row(
        "PH-FRONT-005",
        Exit::Invalid,
        "A cluster cannot be created on a front.",
        "This is the local socket of a front; cluster init needs a node.",
        "On a node: posthousectl cluster init",
    ),
    row(
        "PH-FRONT-006",
        Exit::Conflict,
        "This front has already joined a cluster.",
        "A front belongs to one cluster.",
        "To join another one, stop it, remove it (posthousectl front remove NAME) and empty its data directory.",
    ),
    row(
        "PH-FRONT-008",
        Exit::Invalid,
        "The front has too many signing keys.",
        "Nodes accept at most three keys of a front. Earlier rotations did not finish.",
        "While the front is connected, finish them: posthousectl front rotate-key NAME.",
    ),
    row(
        "PH-FRONT-009",
        Exit::Invalid,
        "The front still signs with this key, so it cannot be removed.",
        "Nodes would refuse the front's PROXY headers.",
        "Rotate it instead: posthousectl front rotate-key NAME.",
    ),
    row(
        "PH-FRONT-010",
        Exit::NotFound,
        "The front has no such signing key.",
        "A key must be known to the nodes before a front signs with it.",
        "posthousectl front show NAME",
    ),
    row(
        "PH-FRONT-011",
        Exit::Invalid,
        "The front state is not valid.",
        "A front is active or draining.",
        "posthousectl front drain NAME, or posthousectl front resume NAME",
    ),
    row(
        "PH-FRONT-012",
        Exit::TimedOut,
        "Some nodes do not have the front's new key yet.",
        "They would refuse its PROXY headers, so the front still signs with the old key.",
        "When every node answers, repeat posthousectl front rotate-key NAME. If the old key has leaked, add --skip-unreachable now.",
    ),
    row(
        "PH-FRONT-013",
        Exit::TimedOut,
        "The front does not sign with its new key yet.",
        "Nodes accept both keys until it does.",
        "When the front is connected, repeat posthousectl front rotate-key NAME.",
    ),
    row(
        "PH-FRONT-014",
        Exit::Invalid,
        "A front does not leave by itself.",
        "It has no messages and no vote.",
        "Stop it, then run on a node: posthousectl front remove NAME.",
    ),
    row(
        "PH-FRONT-015",
        Exit::Invalid,
        "A front is drained through the cluster.",
        "Nodes tell the fronts who holds the address.",
        "posthousectl front drain NAME, or stop the front",
    ),
    row(
        "PH-HIST-001",
        Exit::Invalid,
        "The revision cannot be restored or compared.",
        "Only the newest changes are kept, not those of thousands of objects at once, and never a password or private key.",
        "Choose a newer revision: posthousectl history list.",
    ),
    row(
        "PH-HIST-002",
        Exit::NotFound,
        "There is no such object in the history.",
        "Objects are connector/NAME, domain/NAME, route/NAME, alias/PATTERN, rewrite/PATTERN, alert/NAME, directory/NAME and settings.",
        "posthousectl history list",
    ),
    row(
        "PH-HIST-003",
        Exit::No,
        "The change cannot be undone.",
        "Only that change is taken back, so its objects must still be as it left them. The history keeps no old versions of logins, certificates and members, because restoring them could undo a revocation.",
        "Undo the later change first, or make the opposite change.",
    ),
    row(
        "PH-HTTP-001",
        Exit::Invalid,
        "The console or the JSON API refused the request before the cluster was asked.",
        "Its address, host, origin, token, size or one of its fields is wrong, or the node is busy. The error says which.",
        "Correct what the error names; docs/console.md and docs/api.md have the rules.",
    ),
    row(
        "PH-IMPORT-001",
        Exit::Invalid,
        "A file of another mail server cannot be imported.",
        "A value in it is missing, cut off, or could mean two things. Nothing is guessed, because it may decide who relays.",
        "Export it with the command that the error names, or correct that line.",
    ),
    row(
        "PH-IMPORT-002",
        Exit::Invalid,
        "A log of another mail server cannot be read.",
        "The file is damaged, or is no tracking log or receive protocol log of Exchange and no log of Postfix. A line that is left out can be the only trace of a device.",
        "Copy the file from the server again, or add --skip-damaged.",
    ),
    row(
        "PH-JOIN-001",
        Exit::No,
        "The join token was refused.",
        "It is unknown, revoked, used, expired, or made for another cluster or role.",
        "On a member: posthousectl cluster join-token create",
    ),
    row(
        "PH-JOIN-002",
        Exit::NotFound,
        "There is no such join token.",
        "Used and expired tokens are deleted.",
        "posthousectl cluster join-token list",
    ),
    row(
        "PH-JOIN-003",
        Exit::Invalid,
        "The role or lifetime of the join token is not valid.",
        "The role is voter, learner or front. A token lives at most 7 days, because its owner can join the cluster.",
        "Use --role voter, learner or front, and --expires 7d at most.",
    ),
    row(
        "PH-JOIN-004",
        Exit::Invalid,
        "The certificate request of the joining machine is not valid.",
        "The cluster's CA cannot sign it.",
        "Install the same version on both machines.",
    ),
    row(
        "PH-JOIN-005",
        Exit::Invalid,
        "The join token is damaged.",
        "A token begins with PHJ1- and has a checksum.",
        "Copy the whole token.",
    ),
    row(
        "PH-JOIN-006",
        Exit::Invalid,
        "The join token is for another role.",
        "Nodes join with the role voter or learner, fronts with the role front.",
        "posthousectl cluster join-token create --role ROLE",
    ),
    row(
        "PH-JOIN-007",
        Exit::Unreachable,
        "No member in the join token could be reached.",
        "The token has the members' addresses from the time it was made.",
        "Check that the members run and that their cluster port can be reached, or make a new token.",
    ),
    row(
        "PH-JOIN-008",
        Exit::TimedOut,
        "The node joined, but does not have its role yet.",
        "It must copy the cluster's state first, and the voters must agree.",
        "It goes on by itself: posthousectl cluster status -w",
    ),
    row(
        "PH-JOIN-009",
        Exit::Invalid,
        "This machine runs an older version than the cluster needs.",
        "It could not read changes that the cluster already uses.",
        "Install the version of the other nodes: posthousectl cluster status.",
    ),
    row(
        "PH-JOIN-010",
        Exit::NotPermitted,
        "The join secret was refused.",
        "The node that was asked has another secret or none, or belongs to another cluster. A secret of posthouse setup admits no machine.",
        "Compare the secret files of both machines. For an API token: posthousectl user list.",
    ),
    row(
        "PH-JOIN-011",
        Exit::Conflict,
        "The machine was removed from the cluster.",
        "It cannot join with the secret again until an administrator allows it.",
        "posthousectl node allow NAME, or front allow NAME",
    ),
    row(
        "PH-JOIN-012",
        Exit::Conflict,
        "This node has [join] in its file, and cannot create a cluster now.",
        "Another node may already be in a cluster, or the name differs from join.cluster.",
        "See what the node waits for: sudo posthousectl status.",
    ),
    row(
        "PH-LOG-001",
        Exit::Invalid,
        "The log level is not valid.",
        "Levels are error, warn, info, debug and trace.",
        "posthousectl log tail --level warn",
    ),
    row(
        "PH-MSG-001",
        Exit::NotFound,
        "No node has a tracking entry of the message.",
        "Message tracking is deleted after the time in [tracking] of the node file.",
        "Search with posthousectl message trace: --sender, --recipient, --client-ip, --since.",
    ),
    row(
        "PH-MSG-002",
        Exit::No,
        "The test message was not sent.",
        "It needs a route and a node that accepts mail. Each node takes five test messages a minute.",
        "posthousectl status --setup",
    ),
    row(
        "PH-NODE-001",
        Exit::NotFound,
        "There is no node with this name.",
        "A node's name is node.name in its file.",
        "posthousectl node list",
    ),
    row(
        "PH-NODE-002",
        Exit::No,
        "A node with this name is a member.",
        "Names are unique. The name of a removed node can be used again.",
        "Use another node.name in the node file. To replace a lost node: posthousectl node add --replaces NAME.",
    ),
    row(
        "PH-NODE-003",
        Exit::No,
        "This is the last node that accepts connections.",
        "Without it, clients cannot deliver messages to the cluster.",
        "Repair or resume another node first, or add --force.",
    ),
    row(
        "PH-NODE-004",
        Exit::Invalid,
        "The machine's name is not valid.",
        "It is part of a certificate: 1 to 63 letters, digits or hyphens.",
        "Change node.name in the node file.",
    ),
    row(
        "PH-NODE-005",
        Exit::Other,
        "This node is not in a cluster yet.",
        "It has neither created nor joined one.",
        "On the first node: posthousectl cluster init. On others: posthousectl node add.",
    ),
    row(
        "PH-NODE-006",
        Exit::Invalid,
        "The node state is not valid.",
        "A node is active or draining.",
        "posthousectl node drain NAME, or posthousectl node resume NAME",
    ),
    row(
        "PH-NODE-007",
        Exit::Conflict,
        "This node is already in a cluster.",
        "A node belongs to one cluster.",
        "To join again or to join another one, first: sudo posthousectl node leave. The queue is kept.",
    ),
    row(
        "PH-NODE-009",
        Exit::Other,
        "An internal error occurred.",
        "The cause is a defect of Posthouse or of the machine.",
        "See the node's log: posthousectl log tail --level error.",
    ),
    row(
        "PH-NODE-010",
        Exit::Invalid,
        "The node's weight is not valid.",
        "It is 1 to 256: the node's share of new connections compared with the other nodes.",
        "posthousectl node set NODE --weight 1; for no connections: posthousectl node drain NODE.",
    ),
    row(
        "PH-NODE-011",
        Exit::No,
        "This is the last voter.",
        "Without a voter the configuration cannot be changed, or is lost.",
        "Make another node a voter first: posthousectl node set NAME --role voter.",
    ),
    row(
        "PH-NODE-012",
        Exit::No,
        "The cluster has seven voters already.",
        "More voters make each change slower, and seven survive three failures.",
        "Make another node a learner first: posthousectl node set NAME --role learner.",
    ),
    row(
        "PH-NODE-013",
        Exit::Invalid,
        "The label is not valid.",
        "Label and value are words of 1 to 63 letters, digits, '-', '_' and '.'. A node has at most 16.",
        "posthousectl node set NAME --label site=north",
    ),
    row(
        "PH-NODE-014",
        Exit::No,
        "The node answers, so it cannot be replaced.",
        "A replacement takes over the place of a lost node. Replacing a running node would lose its messages.",
        "posthousectl node remove NAME",
    ),
    row(
        "PH-NODE-015",
        Exit::No,
        "Without this node the cluster would have no quorum.",
        "More than half of the remaining voters must answer, or nothing can be changed afterwards.",
        "Start the other nodes first: posthousectl cluster status.",
    ),
    row(
        "PH-NODE-016",
        Exit::No,
        "The node does not answer, and its messages would be lost with it.",
        "Messages without a second copy are on its disk only.",
        "Start it, or put its spool into a new node. To remove it anyway, add --force.",
    ),
    row(
        "PH-NODE-017",
        Exit::No,
        "The node still has messages or sessions.",
        "Its messages leave the cluster with it.",
        "Move its messages to another node: posthousectl node drain NAME --move-queue. To remove it anyway, add --force.",
    ),
    row(
        "PH-NODE-018",
        Exit::Invalid,
        "The role is not valid.",
        "A node is a voter or a learner.",
        "posthousectl node set NAME --role voter",
    ),
    row(
        "PH-NODE-019",
        Exit::No,
        "The cluster still needs this node.",
        "Without it there would be no quorum, and nothing could be changed.",
        "Remove it first: posthousectl node remove NAME. To give up the cluster, add --force.",
    ),
    row(
        "PH-NODE-020",
        Exit::No,
        "No other node can take the messages of this one.",
        "The node sends them to another one, which must answer and must not be drained.",
        "Start or resume another node first: posthousectl status.",
    ),
    row(
        "PH-NODE-021",
        Exit::No,
        "The node does not answer, so it cannot become a voter.",
        "Each voter raises the number of nodes that a quorum needs, also while it is down.",
        "Start the node first: posthousectl status.",
    ),
    row(
        "PH-NODE-022",
        Exit::Conflict,
        "The node does not deliver the copies of other nodes.",
        "Beside a quorum they are taken over without a command. A node whose disk has failed or was replaced takes over nothing.",
        "See what waits, and why: posthousectl status.",
    ),
    row(
        "PH-QUEUE-001",
        Exit::Invalid,
        "No filter was given.",
        "Without one, the command would change every message of the cluster.",
        "Add a filter such as --id, --domain, --sender or --recipient, or add --all.",
    ),
    row(
        "PH-QUEUE-002",
        Exit::Invalid,
        "This is not a message id.",
        "An id has 13 characters. It is in queue list and in the reply that the client got.",
        "posthousectl queue list",
    ),
    row(
        "PH-QUEUE-003",
        Exit::Invalid,
        "The state is not valid.",
        "A message is ready, retry, active or held.",
        "Use --state ready, retry, active or held.",
    ),
    row(
        "PH-QUEUE-004",
        Exit::Invalid,
        "The recipient domain is not valid.",
        "The filter takes a whole domain, not a pattern.",
        "Write --domain partner.example.",
    ),
    row(
        "PH-QUEUE-005",
        Exit::Invalid,
        "Messages cannot be counted by this.",
        "queue shape counts by domain, connector, sender, node, route or error.",
        "posthousectl queue shape --by connector",
    ),
    row(
        "PH-QUEUE-006",
        Exit::NotFound,
        "The message is not in the queue.",
        "It was delivered, returned, deleted or quarantined, or its node did not answer.",
        "posthousectl message trace --id ID",
    ),
    row(
        "PH-QUEUE-007",
        Exit::Invalid,
        "The client address is not valid.",
        "The filter takes an address, first-last or CIDR.",
        "Write --client-ip 10.1.2.3, 10.1.2.3-10.1.2.9 or 10.1.2.0/24.",
    ),
    row(
        "PH-QUEUE-008",
        Exit::Invalid,
        "The next hop is not valid.",
        "It is a host name or an address, with a port unless that is 25.",
        "Write --to smarthost.corp.example:25, 10.1.2.3:25 or [2001:db8::1]:25.",
    ),
    row(
        "PH-QUEUE-009",
        Exit::Invalid,
        "This cannot be done to a quarantined message.",
        "It can only be released or deleted.",
        "posthousectl queue quarantine release ID, or posthousectl queue quarantine delete ID",
    ),
    row(
        "PH-QUEUE-010",
        Exit::Invalid,
        "No message id was given.",
        "Quarantined messages are released or deleted by their ids only.",
        "posthousectl queue quarantine list",
    ),
    row(
        "PH-QUEUE-011",
        Exit::NotFound,
        "The message is not in quarantine.",
        "Only messages that are damaged, or that crashed a worker twice, are quarantined.",
        "posthousectl queue quarantine list; for any other message: posthousectl message trace --id ID.",
    ),
    row(
        "PH-QUEUE-012",
        Exit::Invalid,
        "The position to continue from is not valid.",
        "It must be the one in the answer before, unchanged.",
        "Start again without a position.",
    ),
    row(
        "PH-QUEUE-013",
        Exit::Unreachable,
        "The node that has the message did not answer.",
        "A message's content is read from the node in whose queue it is.",
        "posthousectl cluster status, then repeat the command.",
    ),
    row(
        "PH-QUEUE-014",
        Exit::Usage,
        "This is neither a mail address nor @DOMAIN.",
        "The filter takes a whole address, or @DOMAIN for the whole domain.",
        "Write scan@corp.example or @corp.example; for non-delivery reports: --sender '<>'.",
    ),
    row(
        "PH-QUEUE-015",
        Exit::Invalid,
        "Mail to postmaster cannot be redirected alone.",
        "Redirects work per recipient domain, and postmaster has none.",
        "Set its address: posthousectl settings set postmaster=ADDRESS. To redirect whole messages, use --id.",
    ),
    row(
        "PH-QUOTA-001",
        Exit::Invalid,
        "The client of the quota is not valid.",
        "Quotas count for one address, one IPv6 /64, or one login.",
        "Name it as posthousectl quota list shows it.",
    ),
    row(
        "PH-RAFT-001",
        Exit::Unreachable,
        "The change was not made, because the cluster has no leader.",
        "This node cannot reach a majority of the voters. By default, new messages are still accepted and delivered.",
        "Start the nodes that are missing in posthousectl status. If they are lost for good, stop a survivor and run there: \
         sudo posthouse recover.",
    ),
    row(
        "PH-RAFT-002",
        Exit::TimedOut,
        "The cluster did not confirm the change in time; it may still be made.",
        "The leader did not answer before the deadline.",
        "Before you repeat it: posthousectl history list.",
    ),
    row(
        "PH-RAFT-003",
        Exit::Other,
        "The change was not made.",
        "The nodes could not agree on it. The error has the cause.",
        "See the node's log: posthousectl log tail.",
    ),
    row(
        "PH-RAFT-004",
        Exit::Invalid,
        "This cluster is not initialized.",
        "cluster init has not run.",
        "posthousectl cluster init",
    ),
    row(
        "PH-RAFT-005",
        Exit::No,
        "This node is already in a cluster.",
        "cluster init runs once, on one node.",
        "To add nodes: posthousectl cluster join-token create.",
    ),
    row(
        "PH-RAFT-006",
        Exit::Invalid,
        "The cluster's name is not valid.",
        "It has letters, digits and hyphens only.",
        "Choose another --name.",
    ),
    row(
        "PH-RAFT-007",
        Exit::No,
        "This needs all nodes to be upgraded, and the upgrade to be finished.",
        "Older nodes would stop at a change that they cannot read.",
        "When all nodes run the new version: posthousectl cluster upgrade finish.",
    ),
    row(
        "PH-REPORT-001",
        Exit::Invalid,
        "This report or list cannot be made.",
        "A word or the period is not valid, or the result would be too large.",
        "Correct the request; --help has examples.",
    ),
    row(
        "PH-REV-001",
        Exit::Conflict,
        "The object has another revision.",
        "It was changed after the revision in --if-revision.",
        "Read it again, then repeat the change with its new revision.",
    ),
    row(
        "PH-ROUTE-001",
        Exit::NotFound,
        "There is no route with this name.",
        "Without --name, a route has the name of its first address space; the one of * is default.",
        "posthousectl route list",
    ),
    row(
        "PH-ROUTE-002",
        Exit::Conflict,
        "A route with this name exists.",
        "add never changes an existing route.",
        "posthousectl route set NAME",
    ),
    row(
        "PH-ROUTE-003",
        Exit::Invalid,
        "A setting of the route is not valid.",
        "Address spaces are *, corp.example or *.corp.example. Smart hosts are HOST:PORT.",
        "Correct the setting that the error names.",
    ),
    row(
        "PH-ROUTE-004",
        Exit::Invalid,
        "The login for the smart hosts is not complete.",
        "It needs a user and a password. A new user needs a new password.",
        "--auth-user NAME with --auth-password-file FILE or --auth-password-stdin; to remove it: --auth-user ''.",
    ),
    row(
        "PH-ROUTE-005",
        Exit::Invalid,
        "The recipient to test is not a mail address.",
        "route test shows the next hop for one recipient.",
        "posthousectl route test NAME@DOMAIN",
    ),
    row(
        "PH-RULE-001",
        Exit::NotFound,
        "There is no queue rule with this number.",
        "It was cancelled, or its time is over.",
        "posthousectl queue rules list",
    ),
    row(
        "PH-RULE-002",
        Exit::Invalid,
        "The rule's duration is not valid.",
        "A rule lasts at most 90 days, so that it is not forgotten.",
        "Use --for 2h; for a permanent rule, add a route: posthousectl route add.",
    ),
    row(
        "PH-RULE-003",
        Exit::No,
        "There are too many queue rules.",
        "Every delivery checks all of them, so their number is limited.",
        "posthousectl queue rules list, then posthousectl queue rules cancel ID",
    ),
    row(
        "PH-RULE-004",
        Exit::Invalid,
        "The rule has no filter.",
        "Without one, it would apply to every message of the cluster.",
        "Add --domain, --sender, --connector, --client-ip or --credential, or add --all.",
    ),
    row(
        "PH-RULE-005",
        Exit::Invalid,
        "The rule's action is not valid.",
        "A rule can hold, bounce, redirect or reject messages.",
        "posthousectl queue rules add hold, bounce or reject; or redirect with --to HOST:PORT.",
    ),
    row(
        "PH-RULE-006",
        Exit::Invalid,
        "A rule cannot use this filter.",
        "A rule also applies to future messages. Their age, state, errors, ids and nodes are not known yet.",
        "Use --domain, --sender, --connector, --client-ip and --credential.",
    ),
    row(
        "PH-RULE-007",
        Exit::Invalid,
        "The sender in the rule is not valid.",
        "It is an address, @DOMAIN, or '<>' for non-delivery reports.",
        "Write --sender erp@corp.example, @corp.example or '<>'.",
    ),
    row(
        "PH-RULE-008",
        Exit::Invalid,
        "This is not the number of a queue rule.",
        "A rule's number is the revision that created it.",
        "posthousectl queue rules list",
    ),
    row(
        "PH-SENT-001",
        Exit::Invalid,
        "No filter was given.",
        "Without one, every delivered message that is still stored would be sent again.",
        "Add a filter such as --id, --sender, --recipient or --client-ip, or add --all.",
    ),
    row(
        "PH-SENT-002",
        Exit::Invalid,
        "Delivered messages are not stored.",
        "Nodes store them for message resend only if keep_sent_hours is set.",
        "For messages that have failed, add --status kept. For future messages: posthousectl settings set keep_sent_hours=24.",
    ),
    row(
        "PH-SENT-003",
        Exit::Invalid,
        "The position to continue from is not valid.",
        "It must be the one in the answer before, unchanged.",
        "Start again without a position.",
    ),
    row(
        "PH-SENT-004",
        Exit::NotFound,
        "The message is not stored any more.",
        "It was not delivered or did not fail in this time, was sent again or purged, or is older than messages are kept.",
        "posthousectl message trace --id ID; the limits: posthousectl settings list.",
    ),
    row(
        "PH-SENT-005",
        Exit::Invalid,
        "There is no address to send the message to.",
        "The other address is not valid, or aliases drop each recipient that does not have the message yet.",
        "Give --deliver-to up to ten whole addresses, such as jane@corp.example.",
    ),
    row(
        "PH-SESS-001",
        Exit::Invalid,
        "No filter was given.",
        "Without one, every session of the cluster would end.",
        "Give session ids, --connector, --client-ip or --on-node, or add --all.",
    ),
    row(
        "PH-SESS-002",
        Exit::Invalid,
        "The client address is not valid.",
        "The filter takes an address, first-last or CIDR.",
        "Write --client-ip 10.1.2.3, 10.1.2.3-10.1.2.9 or 10.1.2.0/24.",
    ),
    row(
        "PH-SESS-003",
        Exit::Invalid,
        "No client address was given.",
        "Without one, every line of every session would be sent.",
        "Add --client-ip 10.1.2.3 or --client-ip 10.1.2.0/24.",
    ),
    row(
        "PH-SESS-004",
        Exit::Other,
        "Too many live views of SMTP dialogues are open.",
        "Each one slows down the sessions that it shows, so a node allows 16.",
        "End another posthousectl log session.",
    ),
    row(
        "PH-SET-001",
        Exit::NotFound,
        "There is no such cluster-wide setting.",
        "Settings of a connector or a route are changed with connector set or route set.",
        "posthousectl settings list",
    ),
    row(
        "PH-SET-002",
        Exit::Invalid,
        "The value of the setting is not valid.",
        "Each setting has its own form: a number, mail addresses, or four thresholds such as 89/99/90/80. Nothing was changed.",
        "posthousectl settings list shows the form.",
    ),
    row(
        "PH-SET-003",
        Exit::No,
        "A connector lets a virtual address of the fronts relay.",
        "Connections from a front's machine can have this address, so every client could relay.",
        "Remove it from the connector's ranges, or add --accept-risk --reason TEXT.",
    ),
    row(
        "PH-SHADOW-001",
        Exit::Conflict,
        "The copies of a node's messages have changed.",
        "Nodes propose such changes themselves, and two of them may do so at the same time.",
        "Nothing: nodes propose it again if it is still needed.",
    ),
    row(
        "PH-TEST-001",
        Exit::Invalid,
        "The change cannot be tested before it is saved.",
        "A test takes one route, directory or alert. A route by MX needs a domain, and a test would use up a refresh token.",
        "Save the change, and then test it.",
    ),
    row(
        "PH-TLS-001",
        Exit::NotFound,
        "There is no certificate with this name.",
        "Connectors and routes use the name of a certificate in the cluster, or <I>issuer<S>subject.",
        "posthousectl tls list",
    ),
    row(
        "PH-TLS-002",
        Exit::Invalid,
        "The server certificate cannot be made.",
        "A value of --smtp-name is neither a host name nor an address, or the name belongs to an imported certificate.",
        "Correct --smtp-name, or choose another name.",
    ),
    row(
        "PH-TLS-003",
        Exit::Invalid,
        "The certificate cannot be used.",
        "The key must belong to the first certificate, each further one must have signed the one before, and all must be valid now.",
        "Put the server's certificate first, then its CAs. The key must be PEM without a password.",
    ),
    row(
        "PH-TLS-004",
        Exit::No,
        "The certificate is in use.",
        "A connector or a route uses it, and no other certificate has that name. The last certificate is always in use.",
        "First: posthousectl connector set NAME --tls-certificate-name OTHER, or route set; or import another certificate.",
    ),
    row(
        "PH-TLS-005",
        Exit::Invalid,
        "The CAs of client certificates cannot be used.",
        "The file must have at least one PEM certificate.",
        "posthousectl tls client-ca set --cert FILE",
    ),
    row(
        "PH-TLS-008",
        Exit::Invalid,
        "The certificate cannot be renewed.",
        "A renewal is for the certificate with which the caller connects.",
        "Run the command with the context that has this certificate.",
    ),
    row(
        "PH-TLS-009",
        Exit::No,
        "There is no rotation of the CA to finish.",
        "The cluster has one CA.",
        "Begin one: posthousectl tls ca rotate.",
    ),
    row(
        "PH-TLS-010",
        Exit::No,
        "A certificate, front, route or DKIM key was changed during the last step of a rotation.",
        "Its secret would have been lost.",
        "Repeat the command.",
    ),
    row(
        "PH-TRACE-001",
        Exit::Invalid,
        "The client address is not valid.",
        "The filter takes an address, first-last or CIDR.",
        "Write --client-ip 10.1.2.3, 10.1.2.3-10.1.2.9 or 10.1.2.0/24.",
    ),
    row(
        "PH-TRACE-002",
        Exit::Invalid,
        "The delivery status is not valid.",
        "It is a word such as queued, deferred, delivered, failed or kept; --help lists all.",
        "posthousectl message trace --status failed",
    ),
    row(
        "PH-TRACE-003",
        Exit::Conflict,
        "The lost messages cannot be listed now.",
        "A message counts as lost only if every node has answered, and the node that is asked has all records.",
        "Start or remove the nodes that do not answer, and try again.",
    ),
    row(
        "PH-UPGRADE-001",
        Exit::Unreachable,
        "The upgrade cannot be finished while a node does not answer.",
        "It may run an older version, and would stop at the first new change.",
        "Start it, or remove it: posthousectl node remove NAME.",
    ),
    row(
        "PH-UPGRADE-002",
        Exit::No,
        "Not all nodes are upgraded.",
        "New features are enabled for all nodes together.",
        "Upgrade the others first: posthousectl node upgrade-check.",
    ),
    row(
        "PH-UPGRADE-003",
        Exit::Invalid,
        "The administrator's certificate would end with the upgrade.",
        "From this feature level on, only listed certificates are accepted.",
        "Run the command with the context that cluster init created.",
    ),
    row(
        "PH-UPGRADE-004",
        Exit::Conflict,
        "The cluster runs a version that is too old for this machine.",
        "Only the previous release can run beside this version.",
        "Upgrade each machine to the previous release first, or stop all nodes and start them with this version.",
    ),
    row(
        "PH-USE-001",
        Exit::Invalid,
        "Too many objects in one request.",
        "One request can ask for the last use of at most 20,000 objects.",
        "Ask in several requests.",
    ),
    row(
        "PH-USER-001",
        Exit::NotFound,
        "There is no administrator with this name.",
        "Administrators are people and scripts that manage the cluster, not clients that send mail.",
        "posthousectl user list",
    ),
    row(
        "PH-USER-002",
        Exit::Conflict,
        "An administrator with this name exists.",
        "Names are unique, because the history shows them.",
        "Choose another name, or change this one: posthousectl user set NAME.",
    ),
    row(
        "PH-USER-003",
        Exit::Invalid,
        "There are too many administrators.",
        "A cluster has at most 1,000, tokens included.",
        "Remove one: posthousectl user remove NAME.",
    ),
    row(
        "PH-USER-004",
        Exit::Invalid,
        "The role is not valid.",
        "A role is viewer, helpdesk, operator or admin.",
        "posthousectl user set NAME --role operator",
    ),
    row(
        "PH-USER-005",
        Exit::Invalid,
        "The name of the administrator is not valid.",
        "It appears in the history, in a certificate and in the name of a file.",
        "Use a name such as first.last or first.last@corp.example.",
    ),
    row(
        "PH-USER-006",
        Exit::No,
        "No admin would be left.",
        "A change must leave a person with the role admin who has a certificate or can sign in. Only root on a node is exempt, and not with --cascade.",
        "Invite another admin, and wait until they have signed in. If your own password has leaked, invite yourself, and use the link at once.",
    ),
    row(
        "PH-USER-007",
        Exit::No,
        "You are no admin any more.",
        "You were removed, disabled or given a lower role while your change was under way.",
        "Ask another admin.",
    ),
    row(
        "PH-USER-008",
        Exit::Invalid,
        "The options contradict each other.",
        "The option cascade ends the access that stems from an administrator, and keep_access keeps it.",
        "Leave out one of the two options.",
    ),
    row(
        "PH-VIP-001",
        Exit::NotFound,
        "The cluster has no such virtual IP.",
        "It was removed, or the address is mistyped.",
        "posthousectl vip list",
    ),
    row(
        "PH-VIP-002",
        Exit::Invalid,
        "The address cannot be a virtual IP.",
        "A virtual IP is a free address in a network of the machines: not the gateway's, and not a machine's own.",
        "Choose another address. For the ways to keep an address of another network, see docs/virtual-ips.md.",
    ),
    row(
        "PH-VIP-003",
        Exit::No,
        "The address is in use.",
        "Another machine answers for it, and devices would reach either machine by chance.",
        "Take the address from that machine first, or add --wait-until-free.",
    ),
    row(
        "PH-VIP-004",
        Exit::No,
        "The machines would not follow the change.",
        "Only machines of posthouse setup follow, and only while the file of keepalived is not edited.",
        "Change keepalived on those machines by hand, as docs/virtual-ips.md says.",
    ),
    row(
        "PH-VIP-005",
        Exit::No,
        "It is not known whether the address is free.",
        "The network answers for every address, as a cloud does, or the machines have not answered in time.",
        "In a cloud, use its load balancer: docs/cloud.md. If you know that the address is free, add --force.",
    ),
];

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    /// Every `"PH-…"` in the sources below `dir`.
    fn codes_in(dir: &Path, codes: &mut BTreeSet<String>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                codes_in(&path, codes);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = std::fs::read_to_string(&path).unwrap();
                let found = text.split("\"PH-").skip(1).filter_map(|rest| rest.split_once('"'));
                codes.extend(found.map(|(code, _)| format!("PH-{code}")));
            }
        }
    }

    #[test]
    fn every_code_in_the_sources_is_in_the_table() {
        let mut codes = BTreeSet::new();
        for sources in ["../node", "../ctl/src"] {
            codes_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join(sources), &mut codes);
        }
        assert!(codes.contains("PH-QUEUE-001"), "{codes:?}");
        codes.retain(|code| find(code).is_none());
        assert!(codes.is_empty(), "missing: {codes:?}");
    }

    #[test]
    fn codes_are_sorted_unique_and_complete() {
        for pair in ALL.windows(2) {
            assert!(pair[0].code < pair[1].code, "{} before {}", pair[0].code, pair[1].code);
        }
        for known in ALL {
            let parts: Vec<&str> = known.code.split('-').collect();
            assert!(matches!(parts[..], ["PH", _, number] if number.len() == 3), "{}", known.code);
            assert!(![known.what, known.why, known.fix].contains(&""), "{} lacks a text", known.code);
        }
    }

    #[test]
    fn codes_are_found_in_lower_case() {
        assert_eq!(find(" ph-conn-001 ").map(|known| known.code), Some("PH-CONN-001"));
        assert!(find("PH-CONN-999").is_none());
    }
}
