//! `alias` and `rewrite`: addresses that replace recipients and senders.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use posthouse_client::address_rules::{Rules, batches, message, stored};
use posthouse_policy::address::{AddressPattern, AddressRule, MapKind, RuleError, RuleKey, Target};
use posthouse_policy::state::ADDRESS_RULES_MAX;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, PutAddressRulesRequest, WriteReply};

use super::alias_file;
use crate::commands::shared::messages::recipients;
use crate::commands::shared::noun::Noun;
use crate::commands::shared::sheet::SheetFlags;
use crate::commands::shared::{address_rules, dropped};
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{Cell, Rows};

/// `alias …`.
#[derive(Debug, Subcommand)]
pub(crate) enum AliasCommand {
    /// List aliases
    List,
    /// Show one alias
    Show {
        /// The pattern, or 'PATTERN on CONNECTOR'
        pattern: RuleKey,
    },
    /// Add an alias, or replace its addresses
    #[command(visible_aliases = ["create", "set"])]
    Add(AliasArgs),
    /// Remove an alias
    #[command(visible_alias = "delete")]
    Remove(RemoveArgs),
}

/// `rewrite …`.
#[derive(Debug, Subcommand)]
pub(crate) enum RewriteCommand {
    /// List rewrites
    List,
    /// Show one rewrite
    Show {
        /// The pattern, or 'PATTERN on CONNECTOR'
        pattern: RuleKey,
    },
    /// Add a rewrite, or replace its address
    #[command(visible_aliases = ["create", "set"])]
    Add(RewriteArgs),
    /// Remove a rewrite
    #[command(visible_alias = "delete")]
    Remove(RemoveArgs),
}

/// Options of `alias add`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl alias add root --to ops@corp.example
  posthousectl alias add 'root@*.corp.example' --to ops@corp.example
  posthousectl alias add @old.example --to @corp.example   # keeps the name
  posthousectl alias add '*' --to qa@corp.example --connector staging
  posthousectl alias add noreply@corp.example --discard
  posthousectl alias add --from-file /etc/aliases --domain corp.example

The narrowest pattern decides, and those of a connector come first. To see each step: posthousectl explain ip ADDRESS \
--recipient RECIPIENT")]
pub(crate) struct AliasArgs {
    /// An address, NAME@*.DOMAIN, NAME@*, NAME, @DOMAIN, @*.DOMAIN, or * with --connector
    #[arg(required_unless_present = "from_file", requires = "target")]
    pattern: Option<AddressPattern>,
    /// Address that gets the message, or @DOMAIN to keep the name; repeat it for several
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', group = "target")]
    to: Vec<Target>,
    /// Accept the recipient, and deliver nothing to it; message trace shows it
    #[arg(long, group = "target")]
    discard: bool,
    /// Refuse the recipient with 550 5.7.1; session refused shows it
    #[arg(long, group = "target")]
    reject: bool,
    /// Add the lines of a file such as /etc/aliases, or a spreadsheet with the columns pattern and to; - is standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["pattern", "target", "if_revision"])]
    from_file: Option<PathBuf>,
    #[command(flatten)]
    sheet: SheetFlags,
    /// Domain of the user names in that file [default: they are left out]
    #[arg(long, value_name = "DOMAIN", conflicts_with = "pattern")]
    domain: Option<String>,
    /// Let every client reach every name at the @DOMAIN of --to; needs --reason
    #[arg(long)]
    accept_risk: bool,
    #[command(flatten)]
    scope: Scope,
}

/// Options of `rewrite add`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl rewrite add '@*.corp.example' --to @corp.example
  posthousectl rewrite add '*' --to scan@corp.example --connector printers --from-line

A sender is rewritten once, after its rights were checked. The narrowest pattern decides, and those of a connector come \
first.")]
pub(crate) struct RewriteArgs {
    /// An address, NAME@*.DOMAIN, NAME@*, NAME, @DOMAIN, @*.DOMAIN, or * with --connector
    pattern: AddressPattern,
    /// The new sender, or @DOMAIN to keep the name
    #[arg(long, value_name = "ADDRESS")]
    to: Target,
    /// Rewrite the author in From too
    #[arg(long)]
    from_line: bool,
    #[command(flatten)]
    scope: Scope,
}

/// Options of `alias remove` and `rewrite remove`.
#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// The pattern; that of a connector needs --connector, or is written 'PATTERN on CONNECTOR'
    pattern: RuleKey,
    #[command(flatten)]
    scope: Scope,
}

/// The options of every change.
#[derive(Debug, Args)]
struct Scope {
    /// Only for the clients of this receive connector
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    connector: String,
    #[command(flatten)]
    write: WriteFlags,
}

impl Scope {
    fn key(&self, pattern: AddressPattern) -> RuleKey {
        RuleKey { pattern, connector: self.connector.clone() }
    }
}

pub(crate) async fn run_alias(command: AliasCommand, console: &Console) -> Result<Exit, Failure> {
    let args = match command {
        AliasCommand::List => return list(MapKind::Alias, console).await,
        AliasCommand::Show { pattern } => return show(MapKind::Alias, &pattern, console).await,
        AliasCommand::Remove(args) => return remove(MapKind::Alias, args, console).await,
        AliasCommand::Add(args) => args,
    };
    let mut rules = match &args.from_file {
        Some(file) => alias_file::read(file, args.domain.as_deref(), &args.scope.connector, &args.sheet)?,
        None => Rules::new(),
    };
    let drops = [args.discard.then_some(Target::Discard), args.reject.then_some(Target::Reject)];
    let rule =
        AddressRule { to: args.to.into_iter().chain(drops.into_iter().flatten()).collect(), ..AddressRule::default() };
    rules.extend(args.pattern.map(|pattern| (args.scope.key(pattern), rule)));
    for (key, rule) in &mut rules {
        rule.open_relay = args.accept_risk && rule.open_domains(key).next().is_some();
    }
    add(MapKind::Alias, &rules, &args.scope.write, args.accept_risk, console).await
}

pub(crate) async fn run_rewrite(command: RewriteCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        RewriteCommand::List => list(MapKind::Rewrite, console).await,
        RewriteCommand::Show { pattern } => show(MapKind::Rewrite, &pattern, console).await,
        RewriteCommand::Remove(args) => remove(MapKind::Rewrite, args, console).await,
        RewriteCommand::Add(RewriteArgs { pattern, to, from_line, scope }) => {
            let rules = [(scope.key(pattern), AddressRule { to: vec![to], from_line, open_relay: false })];
            add(MapKind::Rewrite, &rules.into(), &scope.write, false, console).await
        }
    }
}

/// Rules that the question before a replacement names.
const NAMED_MAX: usize = 10;

/// The targets that the stored rule `old` loses to a rule of the same pattern.
fn dropped_targets(old: &v1::AddressRule, rules: &Rules) -> Option<String> {
    let (key, old) = stored(old)?;
    let new = rules.get(&key)?;
    let gone = old.to.iter().filter(|target| !new.to.contains(target));
    let line = dropped::line("to", gone.map(ToString::to_string).collect())?;
    Some(format!("{key}: {line}"))
}

async fn add(
    kind: MapKind,
    rules: &Rules,
    write: &WriteFlags,
    accept_risk: bool,
    console: &Console,
) -> Result<Exit, Failure> {
    let (noun, options) = (kind.as_str(), Some(write.options_at_risk(accept_risk)?));
    for (key, rule) in rules {
        rule.check(kind, key).map_err(|error| {
            let fix = if error == RuleError::AllWithoutConnector { "add --connector NAME" } else { "correct --to" };
            Failure::new(
                Exit::Invalid,
                "PH-ALIAS-002",
                format!("{noun} \"{key}\" is not valid"),
                error.to_string(),
                fix,
            )
        })?;
    }
    let mut client = console.client().await?;
    if console.asks() && !write.dry_run {
        let listed = address_rules::list(&mut client, kind).await?.rules;
        let lines: Vec<String> = listed.iter().filter_map(|old| dropped_targets(old, rules)).take(NAMED_MAX).collect();
        dropped::confirm(console, &format!("replacing an existing {noun}"), &lines)?;
    }
    let (mut all, mut added) = (WriteReply::default(), 0);
    let batches = batches(rules.iter());
    if batches.len() > 1 {
        let listed = address_rules::list(&mut client, kind).await?.rules;
        let count = rules.len() + listed.iter().filter_map(stored).filter(|(key, _)| !rules.contains_key(key)).count();
        if count > ADDRESS_RULES_MAX {
            let cause =
                format!("the cluster would have {count}, and has at most {ADDRESS_RULES_MAX}; nothing was changed");
            return Err(Failure::new(
                Exit::No,
                "PH-ALIAS-004",
                "these are too many rules",
                cause,
                "use patterns such as @DOMAIN",
            ));
        }
    }
    // The widest patterns come first, and only they can be refused by the guard.
    for put in batches {
        let request =
            PutAddressRulesRequest { kind: noun.to_owned(), put, remove: Vec::new(), options: options.clone() };
        let reply = client.write(rpc::PutAddressRules, &request).await;
        let reply = reply.map_err(|failure| match added {
            0 => failure,
            _ => failure.in_part(noun, &format!("{added} of {} are added; the command can be repeated", rules.len())),
        })?;
        added += if reply.dry_run { 0 } else { request.put.len() };
        let warnings = [all.warnings, reply.warnings.clone()].concat();
        let has_more_differences = reply.has_more_differences || reply.dry_run && all.changed;
        all = WriteReply { changed: all.changed || reply.changed, warnings, has_more_differences, ..reply };
    }
    let schema = if kind == MapKind::Alias { "alias-add" } else { "rewrite-add" };
    let mut deed = Deed::new(schema, noun, &rules.keys().next().map(ToString::to_string).unwrap_or_default(), "set");
    deed.extra.insert("count".to_owned(), rules.len().into());
    if rules.len() > 1 {
        deed.object = format!("{} aliases", posthouse_client::parse::grouped(rules.len() as u64));
    }
    finish(console, &mut client, write, all, deed).await
}

async fn remove(kind: MapKind, args: RemoveArgs, console: &Console) -> Result<Exit, Failure> {
    let key = if args.scope.connector.is_empty() { args.pattern } else { args.scope.key(args.pattern.pattern) };
    let write = &args.scope.write;
    let request = PutAddressRulesRequest {
        kind: kind.as_str().to_owned(),
        put: Vec::new(),
        remove: vec![message(&key, &AddressRule::default())],
        options: Some(write.options(false)),
    };
    let mut client = console.client().await?;
    let reply = client.write(rpc::PutAddressRules, &request).await?;
    let schema = if kind == MapKind::Alias { "alias-remove" } else { "rewrite-remove" };
    finish(console, &mut client, write, reply, Deed::new(schema, kind.as_str(), &key.to_string(), "removed")).await
}

async fn show(kind: MapKind, key: &RuleKey, console: &Console) -> Result<Exit, Failure> {
    let mut rules = address_rules::list(&mut console.client().await?, kind).await?.rules;
    rules.retain(|rule| rule.connector == key.connector);
    let noun = Noun {
        name: kind.as_str(),
        missing: "PH-ALIAS-001",
        list: if kind == MapKind::Alias { "alias list" } else { "rewrite list" },
    };
    console.out.show(
        &format!("{}-show", kind.as_str()),
        &noun.find(rules, &key.pattern.to_string(), |rule| &rule.pattern)?,
        "pattern",
    )?;
    Ok(Exit::Done)
}

async fn list(kind: MapKind, console: &Console) -> Result<Exit, Failure> {
    let reply = address_rules::list(&mut console.client().await?, kind).await?;
    console.out.list(&format!("{}-list", kind.as_str()), &reply, "rules", "pattern", || {
        let option = if kind == MapKind::Alias { "OPEN RELAY" } else { "FROM LINE" };
        let mut rows = Rows::new(&["PATTERN", "TO", "CONNECTOR", option, "+>REVISION"]);
        for rule in &reply.rules {
            rows.push([
                rule.pattern.as_str().into(),
                Cell::with_short(rule.to.join(", "), recipients(&rule.to)),
                if rule.connector.is_empty() { "all" } else { &rule.connector }.into(),
                if rule.open_relay || rule.from_line { "yes" } else { "no" }.into(),
                rule.revision.to_string().into(),
            ]);
        }
        rows
    })?;
    Ok(Exit::Done)
}
