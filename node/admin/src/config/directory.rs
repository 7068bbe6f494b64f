//! Directories in the Admin API, the groups of credentials, and the warnings of `status` about them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use posthouse_core::directory::Attempt;
use posthouse_core::raft::ProposeError;
use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::credential::{Credential, Directory};
use posthouse_policy::setting::Record;
use posthouse_policy::state::{Change, ClusterState, SecretName, StateView};
use posthouse_proto::{rpc, v1};
use posthouse_runtime::clock::{now_ms, rfc3339};
use tonic::Status;

use crate::context::Context;
use crate::convert;
use crate::peers::test_everywhere;
use crate::problem::{internal, not_committed, not_found, reject};
use crate::rights::Actor;
use crate::write::{merged_write, stored_secret, write};

const INVALID: &str = "PH-DIR-003";
pub(crate) const AWAY: &str = "PH-DIR-005";
pub(crate) const UNKNOWN: &str = "PH-DIR-006";
const ADDRESSES_SHOWN: usize = 10;

fn find<'a>(state: &'a ClusterState, name: &str) -> Result<&'a Directory, Status> {
    state.directories.get(name).map(|found| &*found.value).ok_or_else(|| not_found("PH-DIR-001", "directory", name))
}

pub(crate) async fn put(
    context: &Context,
    actor: &Actor,
    request: v1::PutDirectoryRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::PutDirectoryRequest { directory, create, password, options } = request;
    let from = directory.unwrap_or_default();
    let name = from.name.trim();
    let wrong = |cause: String| reject(INVALID, format!("directory \"{name}\" is not valid"), cause);
    let sealed = match password.as_deref() {
        None if !create => None,
        None | Some("") => return Err(wrong("its account needs a password".to_owned())),
        Some(password) => {
            let sealed = context
                .data_key
                .seal(&SecretName::DirectoryPassword { directory: name }.context(), password.as_bytes());
            Some(sealed.map_err(|error| internal("the password cannot be sealed", error))?)
        }
    };
    merged_write!(context, actor, options, |view| {
        let found = view.state.directories.get(name).filter(|_| !create);
        let before = if create {
            Directory { name: name.to_owned(), ..Directory::default() }
        } else {
            find(&view.state, name)?.clone()
        };
        let mut directory = before.clone();
        convert::merge_settings(INVALID, &mut directory, &from)?;
        convert::check_authorities(INVALID, &directory.tls_ca)?;
        directory.sealed_password = sealed.clone().unwrap_or(directory.sealed_password);
        directory.check().map_err(wrong)?;
        if sealed.is_none() {
            stored_secret::check(&before, &directory)?;
        }
        let (needed, level) = (Change::DeleteDirectory { name: String::new() }.level(), view.state.level());
        if level < needed {
            return Err(not_committed(&ProposeError::Level { needed, level }));
        }
        // These can be changed while the directory is away.
        let Directory { offline_for_secs, failures_max, failures_window_secs, .. } = directory;
        if directory != (Directory { offline_for_secs, failures_max, failures_window_secs, ..before }) {
            let domain = context.directories.read_domain(&directory).await;
            directory.domain =
                domain.map_err(|cause| reject(AWAY, format!("directory \"{name}\" cannot be asked"), cause))?;
        }
        (Change::PutDirectory { create, directory: Box::new(directory) }, found.map(|found| found.revision), vec![])
    })
}

/// Looks up the group of a credential, if the request names one.
pub(super) async fn find_group(
    context: &Context,
    state: &ClusterState,
    credential: &mut Credential,
    request: &v1::PutCredentialRequest,
) -> Result<(), Status> {
    if request.credential.as_ref().is_none_or(|from| from.group.is_none() && from.directory.is_none()) {
        return Ok(());
    }
    credential.group_id.clear();
    let (name, group) = (&credential.directory, credential.group.trim());
    if name.is_empty() || group.is_empty() {
        return Ok(());
    }
    let found = context.directories.find_groups(find(state, name)?, group).await;
    let found = found.map_err(|cause| reject(AWAY, format!("directory \"{name}\" cannot be asked"), cause))?;
    let (others, found): (Vec<_>, Vec<_>) = found.into_iter().partition(|group| group.is_distribution);
    let [found] = found.as_slice() else {
        let cause = match (found.len(), others.len()) {
            (0, 0) => "has no group with this name",
            (0, _) => "has it as a distribution group, which gives no rights: make it a security group",
            _ => "has several: name it by its DN",
        };
        return Err(reject(UNKNOWN, format!("group \"{group}\" not found"), format!("directory {name} {cause}")));
    };
    if found.has_everyone() && !request.options.as_ref().is_some_and(|options| options.accept_risk) {
        let cause = "each of them could send through the cluster, and its password could be guessed there";
        return Err(reject("PH-DIR-007", format!("nearly every account is in the group {}", found.name), cause));
    }
    credential.group_id.clone_from(&found.id);
    Ok(())
}

/// Checks the password of an account as a login does.
pub(super) async fn test_login(
    context: &Context,
    user: &str,
    password: &str,
    place: (Option<IpAddr>, Option<&str>),
) -> v1::TestCredentialReply {
    let (view, attempt) = (context.view(), Attempt { user, password: password.as_bytes(), place, is_fresh: true });
    let warnings = context.directories.lockout_warning(&view, user).await.iter().map(ToString::to_string).collect();
    match context.directories.log_in(&view, attempt).await {
        Err(refusal) => v1::TestCredentialReply { reason: refusal.to_string(), warnings, ..Default::default() },
        Ok(login) => {
            let credential = view.state.credential_of(&login.account, place, now_ms()).map(|found| found.user.clone());
            let (account, credential) = (login.account.user.clone(), credential.unwrap_or_default());
            v1::TestCredentialReply { ok: true, account, credential, warnings, ..Default::default() }
        }
    }
}

pub(crate) fn list(view: &StateView) -> v1::ListDirectoriesReply {
    let directories = view.state.directories.iter().map(|(name, found)| v1::Directory {
        name: name.clone(),
        domain: found.value.domain.short_name.to_uppercase(),
        accounts: view.state.accounts_of(name).count() as u64,
        revision: found.revision,
        ..found.value.message()
    });
    v1::ListDirectoriesReply { directories: directories.collect(), revision: view.revision }
}

pub(crate) fn accounts(view: &StateView, name: &str) -> Result<v1::ListDirectoryAccountsReply, Status> {
    let state = &view.state;
    let offline_ms = i64::try_from(find(state, name)?.offline_for_secs).unwrap_or_default().saturating_mul(1000);
    let accounts = state.accounts_of(name).map(|cached| {
        let confirmed_ms = state.confirmed_at_ms(cached);
        v1::DirectoryAccount {
            user: cached.account.user.clone(),
            credentials: state.credentials_of(&cached.account).map(|found| found.user.clone()).collect(),
            address_count: cached.account.addresses.len() as u64,
            addresses: cached.account.addresses.iter().take(ADDRESSES_SHOWN).map(|address| address.text()).collect(),
            last_login: rfc3339(cached.used_at_ms),
            confirmed_at: rfc3339(confirmed_ms),
            offline_until: cached.sealed_hash.as_ref().map(|_| rfc3339(confirmed_ms + offline_ms)).unwrap_or_default(),
        }
    });
    let mut accounts: Vec<_> = accounts.collect();
    accounts.sort_by(|one, other| one.user.cmp(&other.user));
    Ok(v1::ListDirectoryAccountsReply { accounts })
}

pub(crate) async fn forget(
    context: &Context,
    actor: &Actor,
    request: v1::DirectoryAccountsRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::DirectoryAccountsRequest { directory, account, options } = request;
    let account = (!account.is_empty()).then(|| Credential::canonical_user(&account));
    write(context, actor, options, Change::ForgetAccounts { directory, account }, vec![]).await
}

pub(crate) async fn test(context: &Context, request: v1::TestRequest) -> Result<v1::TestReply, Status> {
    let view = context.view();
    let directory = find(&view.state, &request.name)?;
    let here = async {
        let (results, warnings) = context.directories.test(&view, directory, !request.this_node_only).await;
        v1::TestReply {
            results: results_out(context, directory, results),
            warnings: warnings.iter().map(ToString::to_string).collect(),
            unreachable: Vec::new(),
        }
    };
    Ok(test_everywhere(context, rpc::TestDirectory, &request, here).await)
}

/// The results of this node's test, which are in the order of the servers.
pub(crate) fn results_out(
    context: &Context,
    directory: &Directory,
    results: Vec<Result<(), String>>,
) -> Vec<v1::TestResult> {
    let results = directory.servers.iter().zip(results).map(|(server, result)| v1::TestResult {
        node: context.node_name.clone(),
        server: server.to_string(),
        ok: result.is_ok(),
        detail: result.err().unwrap_or_else(|| "TLS works, and the account for searches can search".to_owned()),
        ..Default::default()
    });
    results.collect()
}

/// Names the servers that nodes cannot use. `answers` are in the order of the members.
pub(crate) fn warnings(state: &ClusterState, answers: &[Option<v1::MemberStatusReply>]) -> Vec<Warning> {
    let mut failing = BTreeMap::<(&str, &str), (&str, BTreeSet<&str>)>::new();
    for (member, answer) in state.members.values().zip(answers) {
        for one in answer.iter().flat_map(|answer| &answer.mail).flat_map(|mail| &mail.directories) {
            failing
                .entry((&one.directory, &one.server))
                .or_insert_with(|| (&one.cause, BTreeSet::new()))
                .1
                .insert(&member.value.name);
        }
    }
    let warnings = failing.into_iter().map(|((name, server), (cause, nodes))| {
        let text = format!("{} cannot use {server} of directory {name}", Vec::from_iter(nodes).join(", "));
        Warning::new(WarningKind::DirectoryFails, text)
            .because(cause)
            .about("directory", format!("{name}/{server}"))
            .remedy("", command!("posthousectl directory test", name))
    });
    warnings.chain(state.scram_warnings()).collect()
}
