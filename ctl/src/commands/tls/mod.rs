//! `tls`: certificates of the cluster, the CAs of client certificates, and TLS checks.

mod check;
mod failed;
mod request;
mod rotate;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use posthouse_client::parse;
use posthouse_import::certificate_files::{self, ServerCertificate};
use posthouse_import::pem_file;
use posthouse_policy::advice::command;
use posthouse_proto::rpc;
use posthouse_proto::v1::{
    Certificate, ImportCertificateRequest, IssueCertificateReply, IssueCertificateRequest, ListCertificatesReply,
    ListRequest, NameRequest, PutClientAuthoritiesRequest,
};
use serde_json::json;

use super::shared::noun::{Noun, suggest};
use crate::client::Client;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{self, Rows, due, or_dash};
use check::Target;
use rotate::CaCommand;

/// `tls …`.
#[derive(Debug, Subcommand)]
pub(crate) enum TlsCommand {
    /// List certificates with their names and ends
    List,
    /// Show one certificate
    Show { name: String },
    /// Make a request (CSR) for your own or a public CA
    Request(request::RequestArgs),
    /// Store or renew a certificate and its key
    Import(ImportArgs),
    /// Renew the cluster's own server certificate
    Issue(IssueArgs),
    /// Delete a certificate that is not in use, and its request
    #[command(visible_alias = "remove")]
    Delete(NamedArgs),
    /// Print the cluster's CA certificate, or replace the CA
    Ca {
        #[command(subcommand)]
        command: Option<CaCommand>,
    },
    /// CAs that sign client certificates
    #[command(subcommand)]
    ClientCa(ClientCaCommand),
    /// Test TLS at an address, or list failed handshakes
    Check(CheckArgs),
}

/// `tls client-ca …`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClientCaCommand {
    /// Print the CA certificates
    Show,
    /// Replace the CA certificates
    Set(ClientCaArgs),
    /// Remove the CA certificates; only client certificates with a known fingerprint still work
    Clear {
        #[command(flatten)]
        write: WriteFlags,
    },
}

/// Options of `tls import`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl tls import smtp-2026 --cert fullchain.pem --key privkey.pem
  posthousectl tls import smtp-2026 --cert smtp.cer --cert chain.p7b --key smtp.key
  posthousectl tls import smtp-2026.pfx
  posthousectl tls import default --cert answer.p7b
  posthousectl connector set submission --tls-certificate-name smtp-2026

Open sessions keep the old certificate.")]
pub(crate) struct ImportArgs {
    /// Name of the certificate; without --cert its file, after which it is named
    name: String,
    /// File with the certificate or its CAs: PEM, DER, .p7b, or .pfx with the key; repeat it for more, in any order
    #[arg(long, value_name = "FILE")]
    cert: Vec<PathBuf>,
    /// File with the private key; the cluster stores it encrypted [default: a file of --cert, or the key of tls request]
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Read the password of a key or .pfx file from the first line of a file [default: ask]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `tls issue`.
#[derive(Debug, Args)]
#[command(
    before_help = "Examples:
  posthousectl tls issue
  posthousectl tls issue --smtp-name smtp.corp.example --smtp-name 10.20.0.25",
    after_help = "The cluster's CA signs the certificate. Devices that trust this CA (posthousectl tls ca) accept it. The \
                  cluster renews it by itself 60 days before it expires. Open sessions keep the old certificate."
)]
pub(crate) struct IssueArgs {
    #[arg(default_value = "default")]
    name: String,
    /// Host name or address that clients use; repeat it for more. Those of the nodes are added [default: the names that
    /// the certificate has]
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    smtp_name: Vec<String>,
    /// Every client knows RSA; handshakes with ECDSA take less processor time
    #[arg(long, value_name = "TYPE", default_value = "rsa", value_parser = ["rsa", "ecdsa"])]
    key_type: String,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `tls delete`.
#[derive(Debug, Args)]
pub(crate) struct NamedArgs {
    name: String,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `tls client-ca set`.
#[derive(Debug, Args)]
pub(crate) struct ClientCaArgs {
    /// PEM file with the CA certificates
    #[arg(long, value_name = "FILE")]
    cert: PathBuf,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `tls check`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl tls check smtp.corp.example:587
  posthousectl tls check 10.20.0.25:465 --name smtp.corp.example
  posthousectl tls check --weak-clients --since 7d

Exits 1 if there is a problem or a failed handshake.")]
pub(crate) struct CheckArgs {
    /// HOST:PORT [default: every node]
    #[arg(conflicts_with = "weak_clients")]
    address: Option<String>,
    /// Host name that clients use, if it is not in the address
    #[arg(long, value_name = "HOST", requires = "address")]
    name: Option<String>,
    /// TLS from the first byte, without STARTTLS [default: on port 465]
    #[arg(long, requires = "address")]
    implicit: bool,
    /// List clients that are too old: no TLS 1.2, or none of the server's ciphers
    #[arg(long, conflicts_with = "failed")]
    weak_clients: bool,
    /// List all clients with failed handshakes
    #[arg(long, conflicts_with = "address")]
    failed: bool,
    /// Failed handshakes of this time
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = parse::duration)]
    since: Duration,
}

const CERTIFICATE: Noun = Noun { name: "certificate", missing: code::CERTIFICATE_NOT_FOUND, list: "tls list" };

pub(crate) async fn run(command: TlsCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        TlsCommand::List => list(console, &certificates(&mut console.client().await?).await?)?,
        TlsCommand::Show { name } => {
            let all = certificates(&mut console.client().await?).await?.certificates;
            let found: Certificate = CERTIFICATE.find(all, &name, |certificate| &certificate.name)?;
            console.out.show("tls-show", &found, "name")?;
        }
        TlsCommand::Request(args) => return request::run(args, console).await,
        TlsCommand::Import(args) => return import(args, console).await,
        TlsCommand::Issue(args) => return issue(args, console).await,
        TlsCommand::Delete(args) => return delete(args, console).await,
        TlsCommand::Ca { command: Some(CaCommand::Rotate(args)) } => return rotate::run(args, console).await,
        TlsCommand::Ca { command: None } => {
            let reply = certificates(&mut console.client().await?).await?;
            if console.out.format.is_json() {
                console.out.json("tls-ca", &json!({"ca_pem": reply.cluster_ca_pem}))?;
            } else {
                output::text(&format!("{}\n", reply.cluster_ca_pem.trim_end()))?;
            }
        }
        TlsCommand::ClientCa(ClientCaCommand::Show) => {
            let reply = certificates(&mut console.client().await?).await?;
            if console.out.format.is_json() {
                console.out.json("tls-client-ca", &json!({"ca_pem": reply.client_ca_pem}))?;
            } else if reply.client_ca_pem.is_empty() {
                output::text("no CA is set; only client certificates with a known fingerprint can log in\n")?;
            } else {
                output::text(&format!("{}\n", reply.client_ca_pem.trim_end()))?;
            }
        }
        TlsCommand::ClientCa(ClientCaCommand::Set(args)) => {
            let pem = pem_file::certificates(&args.cert)?;
            return put_client_ca(console, pem, &args.write, "replaced").await;
        }
        TlsCommand::ClientCa(ClientCaCommand::Clear { write }) => {
            return put_client_ca(console, String::new(), &write, "cleared").await;
        }
        TlsCommand::Check(args) if args.weak_clients || args.failed => {
            return failed::run(args.since, args.weak_clients, console).await;
        }
        TlsCommand::Check(args) => return check(args, console).await,
    }
    Ok(Exit::Done)
}

async fn certificates(client: &mut Client) -> Result<ListCertificatesReply, Failure> {
    client.read(rpc::ListCertificates, &ListRequest::default()).await
}

async fn names(client: &mut Client) -> Result<Vec<String>, Failure> {
    Ok(certificates(client).await?.certificates.into_iter().map(|certificate| certificate.name).collect())
}

fn read_files(paths: &[PathBuf], args: &ImportArgs) -> Result<ServerCertificate, Failure> {
    let contents = paths.iter().map(|path| pem_file::read(path)).collect::<Result<Vec<_>, _>>()?;
    // A pipe cannot be read twice.
    let key_file = args.key.as_deref().filter(|key| !paths.iter().any(|path| path == key));
    let key = key_file.map(pem_file::read).transpose()?;
    let files = paths.iter().zip(&contents).map(|(path, bytes)| (path.as_path(), bytes.as_slice()));
    certificate_files::read(files, key_file.zip(key.as_deref()), |path| {
        crate::secret_files::pfx_file::password_of(path, args.password_file.as_deref())
    })
}

async fn import(args: ImportArgs, console: &Console) -> Result<Exit, Failure> {
    let (name, paths) = match (args.cert.first(), PathBuf::from(&args.name)) {
        (Some(_), _) => (args.name.clone(), args.cert.clone()),
        // The name of a certificate has no dot.
        (None, file) if file.extension().is_some() => {
            let stem = file.file_stem().unwrap_or_default().to_string_lossy();
            (stem.replace(|c: char| !c.is_ascii_alphanumeric(), "-").trim_matches('-').to_owned(), vec![file])
        }
        (None, _) => {
            let fix = command!("posthousectl tls import", args.name, "--cert FILE").to_string();
            return Err(Failure::usage("missing: --cert", "no file was named", fix));
        }
    };
    let ServerCertificate { chain_pem, key_pem, .. } = read_files(&paths, &args)?;
    let write = args.write;
    let mut client = console.client().await?;
    let request =
        ImportCertificateRequest { name: name.clone(), chain_pem, key_pem, options: Some(write.options(false)) };
    let reply = client.write(rpc::ImportCertificate, &request).await?;
    finish(console, &mut client, &write, reply, Deed::new("tls-import", CERTIFICATE.name, &name, "imported")).await
}

async fn issue(args: IssueArgs, console: &Console) -> Result<Exit, Failure> {
    let IssueArgs { name, smtp_name, key_type, write } = args;
    let mut client = console.client().await?;
    let before = certificates(&mut client).await?.certificates.into_iter().find(|certificate| certificate.name == name);
    let imported = before.filter(|certificate| !certificate.own_ca);
    if let Some(foreign) = &imported
        && !write.dry_run
    {
        console.confirm(
            &format!("replacing certificate \"{name}\" of \"{}\"", foreign.issuer),
            "this cannot be undone, and clients that do not trust the cluster's CA refuse the new certificate",
        )?;
    }
    let request = IssueCertificateRequest {
        name: name.clone(),
        smtp_names: smtp_name,
        key_type,
        replaces_imported: imported.is_some(),
        options: Some(write.options(false)),
    };
    let reply = client.write(rpc::IssueCertificate, &request).await?;
    let IssueCertificateReply { write: written, names, expires_at } = reply;
    let mut deed = Deed::new("tls-issue", CERTIFICATE.name, &name, "issued");
    deed.more = format!("for {}; expires {}\n", names.join(", "), due(&expires_at));
    deed.extra.insert("names".to_owned(), json!(names));
    deed.extra.insert("expires_at".to_owned(), json!(expires_at));
    finish(console, &mut client, &write, written.unwrap_or_default(), deed).await
}

async fn delete(args: NamedArgs, console: &Console) -> Result<Exit, Failure> {
    let NamedArgs { name, write } = args;
    let mut client = console.client().await?;
    let request = NameRequest { name: name.clone(), options: Some(write.options(false)) };
    match client.write(rpc::DeleteCertificate, &request).await {
        Ok(reply) => {
            let deed = Deed::new("tls-delete", CERTIFICATE.name, &name, "deleted");
            finish(console, &mut client, &write, reply, deed).await
        }
        Err(failure) => Err(suggest(CERTIFICATE, failure, &name, names(&mut client)).await),
    }
}

async fn put_client_ca(
    console: &Console,
    pem: String,
    write: &WriteFlags,
    done: &'static str,
) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let request = PutClientAuthoritiesRequest { pem, options: Some(write.options(false)) };
    let reply = client.write(rpc::PutClientAuthorities, &request).await?;
    let deed = Deed::new("tls-client-ca", "CAs of", "client certificates", done);
    finish(console, &mut client, write, reply, deed).await
}

async fn check(args: CheckArgs, console: &Console) -> Result<Exit, Failure> {
    let certificates = match console.client().await {
        Ok(mut client) => certificates(&mut client).await,
        Err(failure) => Err(failure),
    };
    // An address can be checked without a cluster; then only the machine's CAs are trusted.
    let (ca, targets) = match (&args.address, certificates) {
        (Some(address), certificates) => {
            let ca = certificates.map(|reply| reply.cluster_ca_pem).unwrap_or_default();
            (ca, vec![target(address, &args)?])
        }
        (None, certificates) => {
            let reply = certificates?;
            let endpoints = reply.endpoints.iter();
            let targets = endpoints.map(|endpoint| Target {
                address: endpoint.address.clone(),
                implicit: endpoint.implicit_tls,
                name: String::new(),
            });
            (reply.cluster_ca_pem.clone(), targets.collect())
        }
    };
    let mut all = Vec::with_capacity(targets.len());
    for target in &targets {
        all.push(check::look(target, &ca, console.global.timeout).await);
    }
    if console.out.format.is_json() {
        console.out.json("tls-check", &json!({"endpoints": all}))?;
    } else {
        output::text(&all.iter().map(check::Seen::render).collect::<Vec<_>>().join("\n"))?;
    }
    Ok(if all.iter().all(|seen| seen.problems.is_empty()) { Exit::Done } else { Exit::No })
}

fn target(address: &str, args: &CheckArgs) -> Result<Target, Failure> {
    let Some((host, port)) = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)))
    else {
        return Err(Failure::usage(
            format!("\"{address}\" is not HOST:PORT"),
            "clients need both",
            "posthousectl tls check smtp.corp.example:587",
        ));
    };
    let bare = host.trim_matches(['[', ']']);
    // Few certificates are for an IP address, so without a host name the names are shown but not checked.
    let name = match (&args.name, bare.parse::<std::net::IpAddr>()) {
        (Some(name), _) => name.clone(),
        (None, Ok(_)) => String::new(),
        (None, Err(_)) => bare.to_owned(),
    };
    Ok(Target { address: address.to_owned(), implicit: args.implicit || port == 465, name })
}

fn list(console: &Console, reply: &ListCertificatesReply) -> Result<(), Failure> {
    console.out.list("tls-list", reply, "certificates", "name", || {
        let mut rows = Rows::new(&[
            "NAME",
            "EXPIRES",
            "RENEWAL",
            "CONNECTORS",
            "HOSTS",
            "+ROUTES",
            "+SUBJECT",
            "+ISSUER",
            "+>REVISION",
        ]);
        for certificate in &reply.certificates {
            rows.push([
                certificate.name.clone(),
                due(&certificate.not_after),
                if certificate.own_ca { "automatic" } else { "tls import" }.to_owned(),
                or_dash(&certificate.connectors.join(", ")),
                or_dash(&certificate.names.join(", ")),
                or_dash(&certificate.routes.join(", ")),
                certificate.subject.clone(),
                certificate.issuer.clone(),
                certificate.revision.to_string(),
            ]);
        }
        rows
    })?;
    Ok(())
}
