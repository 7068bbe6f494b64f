//! Certificates in the Admin API: import, issue and list server certificates, set the authorities for client
//! certificates, and list failed TLS handshakes of all nodes. Private keys are encrypted before they are proposed.

use std::net::IpAddr;
use std::sync::Arc;

use posthouse_core::config::is_name;
use posthouse_core::pki::{
    self, CheckedCertificate, KeyType, PkiError, SUBMISSION_CERTIFICATE_NAME, check_certificate, is_issued_by,
    server_names,
};
use posthouse_core::tls::{certified_key, client_authorities, issue_certificate};
use posthouse_policy::advice::Warning;
use posthouse_policy::state::{Certificate, CertificateName, Change, ClusterState, SecretName, StateView, Versioned};
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::words::Need;
use posthouse_proto::{rpc, v1};
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_runtime::shutdown::run_blocking;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use time::OffsetDateTime;
use tonic::Status;

use super::address_names::import_warnings;
use super::tls_request;
use crate::cluster::join::authority;
use crate::context::Context;
use crate::peers::ask;
use crate::problem::{internal, invalid, not_found, problem, reject, status};
use crate::rights::{Actor, Right};
use crate::write::write;

/// Largest PEM input; no chain or bundle is as long.
const PEM_OCTETS_MAX: usize = 256 * 1024;
/// Failed handshakes are listed for this long by default.
const SINCE_SECS: u64 = 30 * 24 * 3600;

/// Checks and stores a certificate. One with the same name is replaced without ending sessions.
pub(crate) async fn import(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::ImportCertificateRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::ImportCertificateRequest { name, chain_pem, key_pem, options } = request;
    let bad =
        |cause: &dyn std::fmt::Display| reject("PH-TLS-003", format!("certificate \"{name}\" cannot be used"), cause);
    if !is_name(&name) {
        return Err(bad(&"its name must be 1 to 63 letters, digits or hyphens"));
    }
    if chain_pem.len() > PEM_OCTETS_MAX || key_pem.len() > PEM_OCTETS_MAX {
        return Err(bad(&"the file is too large"));
    }
    let key_pem = if key_pem.is_empty() { tls_request::key_for(context, actor, &name, &chain_pem)? } else { key_pem };
    let checked = check_certificate(&chain_pem, &key_pem, now_ms()).map_err(|error| bad(&error))?;
    certified_key(&chain_pem, checked.key_der.clone()).map_err(|error| {
        let fix = "give --key the file that was made with this certificate's request; for the right pair, openssl pkey \
                   -pubout -in KEY and openssl x509 -noout -pubkey -in CERT print the same";
        invalid("PH-TLS-003", format!("certificate \"{name}\" cannot be used"), error, fix)
    })?;
    let view = actor.view(context);
    check_revision(&view.state, &name, options.as_ref())?;
    if !pki::can_serve(&chain_pem) && would_be_served(&view.state, &name, &checked) {
        let cause = "its extended key usage lacks serverAuth, so devices that check it would fail";
        let fix = "order a server certificate; one that only a route presents needs another name and other host names";
        return Err(invalid("PH-TLS-003", format!("certificate \"{name}\" cannot serve"), cause, fix));
    }
    if actor.right < Right::Administer {
        must_not_displace(&view.state, &name, &checked)?;
    }
    // The key belongs to the chain, and would differ only by its sealing. A node without a quorum may have an old chain.
    if let Some(found) = view.state.certificates.get(&name).filter(|found| found.value.chain_pem == chain_pem)
        && context.raft.status().has_quorum_recently
    {
        let dry_run = actor.is_dry_run(options.as_ref());
        return Ok(v1::WriteReply {
            revision: found.revision,
            dry_run,
            warnings: checked.warnings,
            ..Default::default()
        });
    }
    let sealed_key = context
        .data_key
        .seal(&SecretName::Certificate { name: &name }.context(), &checked.key_der)
        .map_err(|error| internal("the private key cannot be sealed", error))?;
    let certificate = Certificate {
        name,
        chain_pem,
        sealed_key,
        names: checked.names,
        subject: checked.subject,
        issuer: checked.issuer,
        not_after_ms: checked.not_after_ms,
    };
    let warnings = checked
        .warnings
        .iter()
        .map(Warning::remark)
        .chain(import_warnings(&actor.view(context).state, &certificate))
        .collect();
    write(context, actor, options, Change::PutCertificate { certificate }, warnings).await
}

/// Whether a host can match both names of certificates.
fn overlap(first: &str, second: &str) -> bool {
    let parent = |host: &str| host.split_once('.').map(|(_, parent)| parent.to_ascii_lowercase());
    let has_wildcard = first.starts_with("*.") || second.starts_with("*.");
    first.eq_ignore_ascii_case(second) || has_wildcard && parent(first) == parent(second)
}

/// Whether devices would get the `new` certificate with this name in place of one that works.
fn would_be_served(state: &ClusterState, name: &str, new: &CheckedCertificate) -> bool {
    let all = state.certificates.values().map(|found| &found.value);
    let is_taken = |host: &String| new.names.iter().any(|own| overlap(own, host));
    let mut rivals = all.filter(|old| old.name == name || old.names.iter().any(is_taken));
    name == "default" || rivals.any(|old| pki::can_serve(&old.chain_pem))
}

/// Certificates are chosen by name or subject, so a token for one certificate could take the clients of another. It may keep
/// what an administrator has imported. `default` always goes first.
fn must_not_displace(state: &ClusterState, name: &str, new: &CheckedCertificate) -> Result<(), Status> {
    let before = state.certificates.get(name).map(|found| &found.value);
    let is_new = |host: &&String| before.is_none_or(|before| !before.names.contains(host));
    let has_new_subject = !new.subject.is_empty() && before.is_none_or(|before| before.subject != new.subject);
    let mut all = state.certificates.values().map(|found| &found.value);
    let displaced = all.find(|other| {
        ![name, SUBMISSION_CERTIFICATE_NAME].contains(&other.name.as_str())
            && (has_new_subject && other.subject.eq_ignore_ascii_case(&new.subject)
                || new.names.iter().filter(is_new).any(|host| other.names.iter().any(|theirs| overlap(host, theirs))))
    });
    displaced.map_or(Ok(()), |other| {
        let cause =
            format!("it has a name or the subject of certificate {}; an administrator must import it once", other.name);
        Err(reject(code::MISSING_RIGHT, "not permitted", cause))
    })
}

/// Refuses to replace a certificate that has another revision than the request names. The state does not check that for
/// certificates, so a change at the same moment goes unnoticed.
fn check_revision(state: &ClusterState, name: &str, options: Option<&v1::WriteOptions>) -> Result<(), Status> {
    let actual = state.certificates.get(name).map_or(0, |found| found.revision);
    match options.and_then(|options| options.if_revision) {
        Some(wanted) if wanted != actual => {
            let cause = match actual {
                0 => format!("it does not exist, so it has no revision {wanted}"),
                _ => format!("it was changed in the meantime: it is at revision {actual}, not {wanted}"),
            };
            Err(reject("PH-REV-001", format!("certificate \"{name}\" has changed"), cause))
        }
        _ => Ok(()),
    }
}

/// Deletes a certificate. The last certificate stays: without it, connectors that require TLS would refuse all mail.
pub(crate) async fn delete(
    context: &Context,
    actor: &Actor,
    request: v1::NameRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::NameRequest { name, options } = request;
    if actor.view(context).state.certificates.keys().eq([&name]) {
        let cause = "it is the last certificate, so no connector could offer TLS, and logins would be refused";
        let fix = "first import or issue another certificate: posthousectl tls issue spare";
        return Err(status(problem(Exit::No, "PH-TLS-004", format!("certificate \"{name}\" is in use"), cause, fix)));
    }
    write(context, actor, options, Change::DeleteCertificate { name }, vec![]).await
}

/// Makes a certificate that the cluster's CA signs, and stores it. A certificate with the same name is replaced without
/// ending sessions; an imported certificate only on request, because its key cannot be restored.
pub(crate) async fn issue(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::IssueCertificateRequest,
) -> Result<v1::IssueCertificateReply, Status> {
    let v1::IssueCertificateRequest { mut name, smtp_names, key_type, replaces_imported, options } = request;
    if name.is_empty() {
        SUBMISSION_CERTIFICATE_NAME.clone_into(&mut name);
    }
    let refused = |cause: &dyn std::fmt::Display, fix: &str| {
        invalid("PH-TLS-002", format!("certificate \"{name}\" cannot be made"), cause, fix)
    };
    if !is_name(&name) {
        return Err(refused(&"its name must be 1 to 63 letters, digits or hyphens", "choose another name"));
    }
    let view = context.view();
    check_revision(&view.state, &name, options.as_ref())?;
    let ca_pem = view.state.facts.as_ref().map_or("", |facts| &facts.ca_pem);
    if let Some(old) = view.state.certificates.get(&name).map(|found| &found.value)
        && !is_issued_by(&old.chain_pem, ca_pem)
        && !replaces_imported
    {
        let cause = format!("it would replace the imported certificate of \"{}\", which cannot be undone", old.issuer);
        return Err(refused(&cause, "choose another name, or set replaces_imported"));
    }
    let wrong_name =
        |error: PkiError| refused(&error, "name host names or addresses that devices use: --smtp-name NAME");
    let names = names_to_issue(&view.state, &name, &smtp_names).map_err(wrong_name)?;
    let key_type = match key_type.as_str() {
        "" => KeyType::DEFAULT,
        "rsa" => KeyType::Rsa,
        "ecdsa" => KeyType::Ecdsa,
        other => return Err(refused(&format!("\"{other}\" is no type of key"), "--key-type rsa or ecdsa")),
    };
    let certificate = issued(context, name, names, key_type).await?;
    let (names, expires_at) = (certificate.names.clone(), rfc3339(certificate.not_after_ms));
    let written = write(context, actor, options, Change::PutCertificate { certificate }, vec![]).await?;
    Ok(v1::IssueCertificateReply { write: Some(written), names, expires_at })
}

/// Issues the certificates of the cluster's own CA again that lack a virtual IP in `added`, or have one in `removed`.
pub(super) async fn follow_virtual_ips(
    context: &Context,
    actor: &Actor,
    options: &v1::WriteOptions,
    added: &[IpAddr],
    removed: &[IpAddr],
) -> Result<(), Status> {
    let view = context.view();
    let ca_pem = view.state.facts.as_ref().map_or("", |facts| &facts.ca_pem);
    for old in view.state.certificates.values().map(|found| &found.value) {
        let mut names = old.names.clone();
        names.retain(|name| !name.parse().is_ok_and(|address| removed.contains(&address)));
        names.extend(added.iter().map(ToString::to_string).filter(|address| !old.names.contains(address)));
        if names == old.names || names.is_empty() || !is_issued_by(&old.chain_pem, ca_pem) {
            continue;
        }

        let certificate = issued(context, old.name.clone(), names, KeyType::of(&old.chain_pem)).await?;
        write(context, actor, Some(options.clone()), Change::PutCertificate { certificate }, vec![]).await?;
    }
    Ok(())
}

async fn issued(context: &Context, name: String, names: Vec<String>, key_type: KeyType) -> Result<Certificate, Status> {
    let (authority, data_key) = (authority(context)?, context.data_key.clone());
    let now = OffsetDateTime::now_utc();
    let made = run_blocking(move || issue_certificate(&authority, &data_key, &name, &names, key_type, now)).await;
    made.map_err(|error| internal("the certificate cannot be made", error))
}

/// The names for a certificate: the wanted ones with those of the cluster, as `cluster init` does. Without wanted ones
/// those that it has now, and the virtual addresses.
fn names_to_issue(state: &ClusterState, name: &str, wanted: &[String]) -> Result<Vec<String>, PkiError> {
    let fronts = state.settings.virtual_ips().into_iter().map(|address| address.to_string());
    match state.certificates.get(name).map(|found| &found.value.names) {
        Some(names) if wanted.is_empty() && !names.is_empty() => {
            Ok(names.iter().cloned().chain(fronts.filter(|address| !names.contains(address))).collect())
        }
        _ => {
            let host = |address: &str| address.rsplit_once(':').map_or(address, |(host, _)| host).to_owned();
            let members = state.members.values().map(|found| &found.value);
            let nodes = members.flat_map(|member| [member.fqdn.clone(), host(&member.rpc_address)]);
            server_names(wanted, nodes.chain(fronts))
        }
    }
}

/// Replaces the authorities for client certificates; an empty text trusts none.
pub(crate) async fn put_client_authorities(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::PutClientAuthoritiesRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::PutClientAuthoritiesRequest { pem, options } = request;
    if !pem.is_empty() {
        check_authorities(&pem).map_err(|error| reject(code::CLIENT_CA_INVALID, "the CAs cannot be used", error))?;
    }
    write(context, actor, options, Change::PutClientAuthorities { pem }, vec![]).await
}

/// Checks the CAs of client certificates or of a route. Readers of PEM skip a block that they do not know, and then one
/// CA is missing; so it is refused here.
pub(super) fn check_authorities(pem: &str) -> Result<(), String> {
    if pem.len() > PEM_OCTETS_MAX {
        return Err("the text is too long".to_owned());
    }
    let mut begins = pem.lines().map(str::trim_end).filter(|line| line.contains("-----BEGIN"));
    if let Some(other) = begins.find(|line| *line != "-----BEGIN CERTIFICATE-----") {
        return Err(format!("\"{}\" does not begin a certificate", other.chars().take(64).collect::<String>()));
    }
    client_authorities(pem).map(drop).map_err(|error| error.to_string())
}

/// The `tls_certificate_name` of a connector or route. Exchange's `<I>issuer<S>subject` may be in lower case, and must
/// match a certificate now: a mistyped one would end TLS.
pub(super) fn certificate_name(state: &ClusterState, wanted: &str) -> Result<String, Status> {
    let wanted = wanted.trim();
    let is_exchange = wanted.get(..3).is_some_and(|start| start.eq_ignore_ascii_case("<i>"));
    if !is_exchange {
        return Ok(wanted.to_owned());
    }
    let wanted = format!("<I>{}", &wanted[3..]).replace("<s>", "<S>");
    let name = CertificateName::parse(&wanted);
    if state.certificates.values().any(|found| name.selects(&found.value)) {
        return Ok(wanted);
    }
    Err(not_found(code::CERTIFICATE_NOT_FOUND, "certificate", &wanted))
}

/// Lists every certificate, what refers to it, and the endpoints that present it.
pub(crate) fn list(view: &StateView) -> v1::ListCertificatesReply {
    let ca_pem = view.state.facts.as_ref().map(|facts| facts.ca_pem.clone()).unwrap_or_default();
    let certificates = view.state.certificates.values().map(|found| certificate_out(view, found, &ca_pem)).collect();
    let endpoints = view
        .state
        .members
        .values()
        .flat_map(|member| member.value.services.iter().map(move |service| (&member.value, service)))
        .map(|(member, service)| v1::TlsEndpoint {
            node: member.name.clone(),
            port: u32::from(service.port),
            address: service.address.clone(),
            implicit_tls: service.implicit_tls,
        })
        .collect();
    v1::ListCertificatesReply {
        certificates,
        cluster_ca_pem: ca_pem,
        client_ca_pem: view.state.settings.client_ca_pem.clone(),
        endpoints,
    }
}

fn certificate_out(view: &StateView, found: &Versioned<Arc<Certificate>>, ca_pem: &str) -> v1::Certificate {
    let certificate = &found.value;
    let named_by = |wanted: &Option<String>| {
        wanted.as_deref().is_some_and(|wanted| CertificateName::parse(wanted).selects(certificate))
    };
    let connectors = view.state.connectors.values().map(|connector| &connector.value);
    let routes = view.state.routes.values().map(|route| &route.value);
    v1::Certificate {
        name: certificate.name.clone(),
        subject: certificate.subject.clone(),
        issuer: certificate.issuer.clone(),
        names: certificate.names.clone(),
        not_after: rfc3339(certificate.not_after_ms),
        revision: found.revision,
        connectors: connectors
            .filter(|connector| named_by(&connector.tls_certificate_name))
            .map(|connector| connector.name.clone())
            .collect(),
        routes: routes.filter(|route| named_by(&route.tls_certificate_name)).map(|route| route.name.clone()).collect(),
        exchange_name: format!("<I>{}<S>{}", certificate.issuer, certificate.subject),
        own_ca: is_issued_by(&certificate.chain_pem, ca_pem),
        chain_length: chain_length(&certificate.chain_pem),
    }
}

fn chain_length(chain_pem: &str) -> u32 {
    let count = CertificateDer::pem_slice_iter(chain_pem.as_bytes()).count();
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Lists failed handshakes of this node, and of the others unless the request is for this node only.
pub(crate) async fn failed_handshakes(
    context: &Arc<Context>,
    request: v1::ListFailedHandshakesRequest,
) -> v1::ListFailedHandshakesReply {
    let secs = if request.since_secs == 0 { SINCE_SECS } else { request.since_secs };
    let since_ms = now_ms().saturating_sub(i64::try_from(secs).unwrap_or(i64::MAX).saturating_mul(1000));
    let own = context
        .failed_handshakes
        .since(since_ms)
        .into_iter()
        .filter(|entry| !request.weak_only || entry.hello.is_weak());
    let mut handshakes: Vec<v1::FailedHandshake> = own
        .map(|entry| v1::FailedHandshake {
            node: context.node_name.clone(),
            source: entry.source.to_string(),
            port: u32::from(entry.port),
            connector: entry.connector,
            offered: entry.hello.versions.iter().map(ToString::to_string).collect(),
            weak: entry.hello.is_weak(),
            server_name: entry.hello.server_name.unwrap_or_default(),
            error: entry.error,
            needs_key_type: entry.needs_key_type.unwrap_or_default().to_owned(),
            needs: if entry.needs_old_tls { Need::OldTls.into() } else { String::new() },
            count: entry.count,
            first_at: rfc3339(entry.first_at_ms),
            last_at: rfc3339(entry.last_at_ms),
        })
        .collect();
    let mut unreachable = Vec::new();
    if !request.this_node_only {
        let asked = v1::ListFailedHandshakesRequest { this_node_only: true, ..request };
        let (came, missing) = ask(context, "", rpc::ListFailedHandshakes, &asked).await;
        handshakes.extend(came.into_iter().flat_map(|reply: v1::ListFailedHandshakesReply| reply.handshakes));
        unreachable = missing;
    }
    handshakes.sort_by(|a, b| b.last_at.cmp(&a.last_at));
    v1::ListFailedHandshakesReply { handshakes, unreachable }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use posthouse_policy::state::SealedSecret;

    use super::*;

    fn state() -> ClusterState {
        let certificate = Certificate {
            name: "smtp".to_owned(),
            chain_pem: String::new(),
            sealed_key: SealedSecret(String::new()),
            names: Vec::new(),
            subject: "CN=smtp.corp.example".to_owned(),
            issuer: "CN=Corp CA".to_owned(),
            not_after_ms: 0,
        };
        let mut state = ClusterState::default();
        let found = Versioned { value: Arc::new(certificate), revision: 1 };
        Arc::make_mut(&mut state.certificates).insert("smtp".to_owned(), found);
        state
    }

    #[test]
    fn a_certificate_named_as_in_exchange_must_exist() {
        let right = "<I>CN=Corp CA<S>CN=smtp.corp.example";
        for text in [right, "<i>CN=Corp CA<s>CN=smtp.corp.example", " <I>CN=Corp CA<s>CN=smtp.corp.example "] {
            assert_eq!(certificate_name(&state(), text).unwrap(), right, "{text}");
        }
        for text in ["<I>CN=Nobody<S>CN=nothing", "<i>CN=Corp CA", "<I>"] {
            let refusal = certificate_name(&state(), text).unwrap_err();
            let problem = crate::problem::carried(&refusal).unwrap();
            assert_eq!((problem.code.as_str(), problem.exit_code), ("PH-TLS-001", 3), "{text}");
        }
        assert_eq!(certificate_name(&state(), "any").unwrap(), "any", "the state checks simple names");
    }

    #[test]
    fn authorities_are_all_used_or_refused() {
        let one = rcgen::generate_simple_self_signed(["ca.example".to_owned()]).unwrap().cert.pem();
        check_authorities(&format!("a comment\n{one}{one}")).unwrap();
        let other = one.replace(" CERTIFICATE", " TRUSTED CERTIFICATE");
        assert!(check_authorities(&format!("{other}{one}")).unwrap_err().contains("TRUSTED CERTIFICATE"));
        for first in [one.replace(" CERTIFICATE", " X509 CRL"), format!("\u{feff}{one}")] {
            assert!(check_authorities(&format!("{first}{one}")).is_err(), "{first}");
        }
        assert!(check_authorities("-----BEGIN CERTIFICATE-----\nabc\n-----END CERTIFICATE-----\n").is_err());
        assert!(check_authorities("").is_err());
    }
}
