//! `tls request`: a certificate request whose key stays in the cluster.

use clap::Args;
use posthouse_policy::advice::command;
use posthouse_proto::rpc;
use posthouse_proto::v1::{RequestCertificateReply, RequestCertificateRequest};
use serde_json::json;

use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{self, Format};

/// Options of `tls request`.
#[derive(Debug, Args)]
#[command(
    before_help = "Examples:
  posthousectl tls request --smtp-name smtp.corp.example > smtp.csr
  posthousectl tls import default --cert smtp.p7b",
    after_help = "Prints the request (PKCS#10, RSA) for the CA. Its key stays in the cluster, and is never shown. Devices \
                  get the present certificate until you import the CA's answer. Until then, each further request for \
                  this certificate has the same key."
)]
pub(crate) struct RequestArgs {
    /// Name of the certificate that the answer will be
    #[arg(default_value = "default")]
    name: String,
    /// Host name or address that clients use; repeat it for more [default: those of the imported certificate]
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    smtp_name: Vec<String>,
    /// Size of the key: 2048, 3072 or 4096 [default: 2048, or that of the open request]
    #[arg(long, value_name = "N")]
    key_bits: Option<u32>,
    #[command(flatten)]
    write: WriteFlags,
}

pub(super) async fn run(args: RequestArgs, console: &Console) -> Result<Exit, Failure> {
    let RequestArgs { name, smtp_name, key_bits, write } = args;
    let mut client = console.client().await?;
    let request = RequestCertificateRequest {
        name: name.clone(),
        smtp_names: smtp_name,
        key_bits: key_bits.unwrap_or_default(),
        options: Some(write.options(false)),
    };
    let reply = client.write(rpc::RequestCertificate, &request).await?;
    let RequestCertificateReply { write: written, names, request_pem } = reply;

    let mut deed = Deed::new("tls-request", "request for certificate", &name, "made");
    deed.extra.insert("names".to_owned(), json!(names));
    deed.extra.insert("request_pem".to_owned(), json!(request_pem));
    deed.instead = (!write.dry_run).then_some(request_pem);
    let exit = finish(console, &mut client, &write, written.unwrap_or_default(), deed).await?;
    if !write.dry_run && matches!(console.out.format, Format::Table | Format::Wide) {
        let import = command!("posthousectl tls import", name, "--cert FILE");
        output::note(&format!("the request is for {}; with the answer of the CA, run: {import}", names.join(", ")));
    }
    Ok(exit)
}
