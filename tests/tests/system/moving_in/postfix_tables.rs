//! Postfix as the oracle of its imported alias, virtual, canonical and generic tables: the same addresses give the same
//! envelopes at the next hop.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;

use posthouse_tests::cluster::START;
use posthouse_tests::faults::netns::Lab;
use posthouse_tests::servers::postfix::Postfix;
use posthouse_tests::{Ability, TestCluster, needs, until};

use super::{begins, file, send};

const MAIN_CF: &str = "\
compatibility_level = 3.6
myhostname = relay1.corp.example
mydomain = corp.example
myorigin = relay1.corp.example
mydestination = relay1.corp.example, localhost
mynetworks = 10.20.32.0/24
alias_maps = hash:/etc/postfix/aliases
virtual_alias_maps = hash:/etc/postfix/virtual, regexp:/etc/postfix/expressions
canonical_maps = hash:/etc/postfix/canonical
sender_canonical_maps = hash:/etc/postfix/senders
recipient_canonical_maps = hash:/etc/postfix/recipients
smtp_generic_maps = hash:/etc/postfix/generic
masquerade_domains = lab.corp.example
";

const TABLES: [(&str, &str); 7] = [
    (
        "aliases",
        "postmaster: root\nroot: ops@corp.example,\n  oncall@corp.example\nWebmaster: root, web@old.example\n\
         tickets: \"|/bin/true\"\n",
    ),
    (
        "virtual",
        "sales@corp.example anna@corp.example, bob@corp.example\nall@corp.example sales@corp.example carl@corp.example\n\
         boss@corp.example boss@corp.example, office@corp.example\n@old.example @corp.example\n\
         chief@old.example boss@corp.example\n@closed.example info@corp.example\nabuse postmaster\n",
    ),
    ("expressions", "/^backup@.*/ storage@corp.example\n/^(.*)-owner@lists\\.example$/ $1@corp.example\n"),
    ("canonical", "jdoe@corp.example john.doe@corp.example\n@former.example @corp.example\n"),
    ("senders", "www-data@web1.corp.example shop@corp.example\nmfp@corp.example jdoe@corp.example\n"),
    ("recipients", "team@corp.example all@corp.example\n"),
    ("generic", "root@relay1.corp.example relay@corp.example\n@home.example @corp.example\n"),
];

const SENDERS: &str = "a@corp.example jdoe@corp.example JDoe@Corp.Example mfp@corp.example a@former.example \
                       jdoe@former.example www-data@web1.corp.example root@relay1.corp.example a@home.example \
                       a@pc1.lab.corp.example a@x.y.lab.corp.example a@lab.corp.example a@sub.home.example";

const RECIPIENTS: &str = "a@partner.example root root@localhost root@relay1.corp.example root@partner.example \
                          postmaster@localhost webmaster@relay1.corp.example abuse@relay1.corp.example \
                          abuse@partner.example sales@corp.example SALES@corp.example all@corp.example \
                          boss@corp.example a@old.example chief@old.example a@sub.old.example a@closed.example \
                          backup@web1.corp.example jdoe@corp.example a@former.example sales@former.example \
                          team@corp.example a@home.example a@pc1.lab.corp.example";

/// By subject: the sender and all recipients.
type Envelopes = BTreeMap<String, (String, BTreeSet<String>)>;

#[test]
#[ignore = "extended: starts Postfix"]
fn imported_tables_give_the_envelopes_of_postfix() {
    needs!(Ability::Networks, "unshare", Postfix::program());
    let mut lab = Lab::new();
    let netns = lab.host("world", &[]);
    lab.owns("world", "10.20.32.0/24");
    lab.at("world", || compare(&netns));
}

fn compare(netns: &str) {
    let cluster = TestCluster::one_node();
    let tables = cluster.path().join("tables");
    fs::create_dir(&tables).unwrap();
    TABLES.iter().for_each(|(name, text)| fs::write(tables.join(name), text).unwrap());
    let main_cf = format!("{MAIN_CF}relayhost = [127.0.0.1]:{}\n", cluster.sink_addr.port());
    let address = SocketAddr::from(([127, 0, 0, 1], 2500));
    let postfix = Postfix::start(netns, address, &main_cf, &tables);
    let theirs = envelopes(&cluster, address, || postfix.wait_until_idle());

    let (postconf, out) = (file(&cluster, "postconf.txt", &main_cf), cluster.path().join("relay.d"));
    cluster.ctl.says(
        &format!("import postfix {postconf} --tables {} --out {}", tables.display(), out.display()),
        0,
        &[],
    );
    cluster.ctl.says(&format!("apply -f {} --yes", out.display()), 0, &[]);
    let ours = envelopes(&cluster, cluster.smtp, || {
        until(START, "an empty queue", || cluster.ctl.json(&["queue", "list"])["messages"][0].is_null().then_some(()));
    });
    let differs = |(subject, envelope): (&String, _)| {
        (ours.get(subject) != Some(envelope)).then(|| format!("{subject}: {envelope:?}, here {:?}", ours.get(subject)))
    };
    assert_eq!(theirs.iter().filter_map(differs).collect::<Vec<_>>(), [""; 0]);
    assert_eq!(theirs.len(), SENDERS.split(' ').count() + RECIPIENTS.split(' ').count(), "{theirs:?}");
    assert_eq!(theirs["to team@corp.example"].1.len(), 3);

    let report = fs::read_to_string(out.join("IMPORT.md")).unwrap();
    for place in ["aliases:5", "expressions:2"] {
        assert!(report.contains(place), "{place}: {report}");
    }
}

fn envelopes(cluster: &TestCluster, server: SocketAddr, wait: impl Fn()) -> Envelopes {
    for from in SENDERS.split(' ') {
        begins(&send(server, "10.20.32.7", [from, "a@partner.example"], &format!("from {from}")), "250");
    }
    for to in RECIPIENTS.split(' ') {
        begins(&send(server, "10.20.32.7", ["a@corp.example", to], &format!("to {to}")), "250");
    }
    wait();
    let all = cluster
        .filed_by_subject()
        .into_iter()
        .map(|(subject, filed)| (subject, (filed[0].from.clone(), filed.into_iter().flat_map(|one| one.to).collect())));
    let all = all.collect();
    fs::read_dir(cluster.path().join("maildir/new"))
        .unwrap()
        .for_each(|one| fs::remove_file(one.unwrap().path()).unwrap());
    all
}
