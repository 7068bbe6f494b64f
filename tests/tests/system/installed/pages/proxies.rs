//! Follows the example of nginx in `docs/fronts.md`.

use std::path::Path;

use posthouse_tests::faults::netns::in_namespace;
use posthouse_tests::site::{OFFICE, PRINTER, Page, SOON, Site};
use posthouse_tests::{Harm, until};

use super::{has, write};

const PROXY: &str = "10.20.0.30";
const SUBJECT: &str = "Subject: through nginx";

pub(super) fn nginx_keeps_the_address_of_a_device(site: &mut Site) {
    site.add_machine("proxy", PROXY);
    let proxy = site.machine("proxy");
    let page = Page::read("fronts.md");
    proxy.run(page.inline("apt install nginx"));
    write(proxy, page.inline("/etc/nginx/"), page.blocks("nginx")[0]);
    proxy.run(page.inline("restart nginx"));
    for name in ["n1", "n2", "n3"] {
        site.machine(name).run(page.block("tee --append"));
    }

    site.wait_for_port(PROXY, 25);
    let send = |source: &str| {
        let mut python = in_namespace(Some(&site.lab.netns(OFFICE)), Path::new("python3"));
        let output = python.args(["-c", DEVICE, source, PROXY, SUBJECT]).output().unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    has(&send(PRINTER), &["{} sent"]);
    let said = send("10.20.31.99");
    Harm::Relayed.rule_out(|| assert!(!said.contains("{} sent"), "{said}"));
    has(&said, &["5.7.54"]);

    let message = until(SOON, SUBJECT, || site.mailbox().into_iter().find(|message| message.contains(SUBJECT)));
    has(&message, &[&format!("[{PRINTER}]")]);
    site.power_off("proxy");
}

/// Sends a message with Python's smtplib.
const DEVICE: &str = r"
import smtplib, sys
source, server, subject = sys.argv[1:]
smtp = smtplib.SMTP(server, local_hostname='device.example', source_address=(source, 0), timeout=60)
print(smtp.sendmail('scan@corp.example', 'a@partner.example', f'{subject}\r\n\r\nhi'), 'sent')
";
