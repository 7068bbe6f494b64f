//! Follows "Devices with old TLS" in `docs/logins-and-tls.md`, and the example of nginx in `docs/fronts.md`.

use std::path::Path;

use posthouse_tests::faults::netns::in_namespace;
use posthouse_tests::site::{OFFICE, PRINTER, Page, SOON, Site};
use posthouse_tests::{Harm, until};

use super::{has, write};

const PROXY: &str = "10.20.0.30";

pub(super) fn proxies_keep_the_address_of_a_device(site: &mut Site) {
    site.add_machine("proxy", PROXY);
    let proxy = site.machine("proxy");
    let page = Page::read("logins-and-tls.md");
    for name in ["n1", "n2", "n3"] {
        site.machine(name).run(page.block("[proxy_protocol]"));
    }
    proxy.run(page.block("openssl req"));

    proxy.run(page.inline("apt install stunnel4"));
    write(proxy, page.inline("/etc/stunnel/"), page.block("[old-devices]"));
    proxy.run(page.inline("stunnel@"));
    only_the_printer_relays(site, 465, "implicit");

    for (page, mode) in [(page, "starttls"), (Page::read("fronts.md"), "plain")] {
        proxy.run(page.inline("apt install nginx"));
        write(proxy, page.inline("/etc/nginx/"), page.blocks("nginx")[0]);
        proxy.run(page.inline("restart nginx"));
        only_the_printer_relays(site, 25, mode);
    }
    site.power_off("proxy");
}

fn only_the_printer_relays(site: &Site, port: u16, mode: &str) {
    site.wait_for_port(PROXY, port);
    let send = |source: &str| {
        let mut python = in_namespace(Some(&site.lab.netns(OFFICE)), Path::new("python3"));
        let output = python.args(["-c", OLD_DEVICE, source, PROXY, mode]).output().unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    has(&send(PRINTER), &["{} sent"]);
    let said = send("10.20.31.99");
    Harm::Relayed.rule_out(|| assert!(!said.contains("{} sent"), "{said}"));
    has(&said, &["5.7.54"]);

    let subject = format!("Subject: {mode}");
    let message = until(SOON, &subject, || site.mailbox().into_iter().find(|message| message.contains(&subject)));
    has(&message, &[&format!("[{PRINTER}]")]);
}

/// Sends a message with Python's smtplib, with TLS 1.0 or without TLS.
const OLD_DEVICE: &str = r"
import smtplib, ssl, sys
source, server, mode = sys.argv[1:]
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
tls.minimum_version = tls.maximum_version = ssl.TLSVersion.TLSv1
tls.set_ciphers('AES128-SHA:@SECLEVEL=0')
options = dict(local_hostname='device.example', source_address=(source, 0), timeout=60)
smtp = smtplib.SMTP_SSL(server, context=tls, **options) if mode == 'implicit' else smtplib.SMTP(server, **options)
if mode == 'starttls':
    smtp.starttls(context=tls)
print(smtp.sendmail('scan@corp.example', 'a@partner.example', f'Subject: {mode}\r\n\r\nhi'), 'sent')
";
