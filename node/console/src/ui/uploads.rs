//! The fields in which an export or a certificate is uploaded.

use maud::{Html, html};
use posthouse_import::exports::{ADD_MACHINE, CONNECTORS, DOMAINS, METABASE, RIGHTS};

use super::parts::script;

/// The values of the field `product`, with their labels. It only chooses the instructions.
pub(crate) const PRODUCTS: [(&str, &str); 3] = [("exchange", "Exchange"), ("postfix", "Postfix"), ("iis", "IIS SMTP")];

/// How to export the configuration of a product, the field for its files, and the button.
pub(crate) fn export_fields(product: &str) -> Html {
    let (place, lines, label) = match product {
        "postfix" => (
            "Run this on the server",
            ["postconf -nx > postconf.txt", ADD_MACHINE].join("\n"),
            "Then choose that file, and the text files of the tables that it names",
        ),
        "iis" => {
            ("Run this in the server's command prompt, as administrator", METABASE.to_owned(), "Then choose that file")
        }
        _ => (
            "Run this in the Exchange Management Shell",
            [CONNECTORS, RIGHTS, DOMAINS].join("\n"),
            "Then choose the three files",
        ),
    };
    html! {
        (script(place, &lines))
        div.fields.send {
            input type="hidden" name="product" value=(product);
            label { (label) input type="file" name="files" multiple required; }
            button.primary name="step" value="review" { "Read the export…" }
        }
    }
}

pub(crate) fn certificate_fields() -> Html {
    html! {
        div.fields {
            label { "Certificate, CAs and key (PFX, PEM, CER, P7B)" input type="file" name="files" multiple required; }
            label { "Password of the file" input type="password" name="password" autocomplete="new-password"; }
        }
    }
}
