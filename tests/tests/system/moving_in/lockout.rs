//! Policies, clocks, failures and certificates of domain controllers, as Samba has them.

use posthouse_tests::faults::netns::{Lab, run};
use posthouse_tests::servers::directory::{DOMAIN_DN, DomainController as Dc, PASSWORD};
use posthouse_tests::{Ability, TestCluster, claims, needs};

use super::file;

struct Site {
    controller: Dc,
    cluster: TestCluster,
}

impl Site {
    /// What a node says about a password.
    #[track_caller]
    fn test(&self, node: usize, [user, password]: [&str; 2], code: i32, words: &[&str]) {
        let line = format!("credential test '{user}' --password-file {}", file(&self.cluster, "try", password));
        self.cluster.own_ctl(node).says(&line, code, words);
    }

    /// Tries more wrong passwords than any threshold here. Returns what the controller has counted.
    fn guess(&self, node: usize, user: &str) -> u64 {
        (0..10).for_each(|number| self.test(node, [user, &format!("wrong-{number}")], 1, &[]));
        self.controller.number(user, "badPwdCount")
    }

    fn cache(&self, user: &str) {
        self.test(0, [user, PASSWORD], 0, &[]);
        self.cluster.ctl.until_it_says("directory accounts corp", user);
    }
}

#[test]
#[ignore = "full: CI has logins with Samba and slapd"]
fn our_tries_lock_no_account() {
    needs!(Ability::Networks, "/usr/sbin/samba", "ldbmodify", "faketime", "nft");
    let mut lab = Lab::new();
    lab.host("world", &[]);
    lab.at("world", || {
        let cluster = TestCluster::start();
        let controller = Dc::start(&cluster.path().join("dc"));
        let members = ["fine", "late", "moved", "catalog", "desk", "scan"];
        let accounts = members.map(|name| Dc::account(name, ""));
        let others = [
            Dc::account("svc", ""),
            Dc::group("relay", &members),
            Dc::group("news", &[]),
            Dc::replace(&Dc::dn("news"), "groupType: 2"),
            Dc::replace(DOMAIN_DN, "lockoutThreshold: 8"),
        ];
        controller.change(2, &(accounts.concat() + &others.concat()));
        let mut site = Site { controller, cluster };
        claims! {
            site;
            its_own_certificate_is_trusted,
            a_fine_grained_policy_is_named_or_read,
            the_dns_name_stands_for_the_domain,
            a_restriction_counts_in_spite_of_the_cache,
            an_answer_without_groups_keeps_the_cache,
            a_late_clock_ends_no_pause,
            the_count_outlives_a_controller,
        }
    });
}

/// It lacks the name by which the server is called here.
fn its_own_certificate_is_trusted(Site { cluster, .. }: &Site) {
    let (password, own) = (file(cluster, "password", PASSWORD), cluster.path().join("dc/localhost.crt"));
    let servers = format!("--server ldaps://127.0.0.1 --server ldap://127.0.0.1 --tls-ca-file {}", own.display());
    cluster.ctl.says(
        &format!("directory add corp --user svc@corp.example --offline-for 72h --password-file {password} {servers}"),
        0,
        &[],
    );
    cluster.ctl.says("credential create all --directory corp --group news --own-addresses", 3, &["distribution group"]);
    cluster.ctl.says("credential create all --directory corp --group relay --own-addresses", 0, &[]);
    assert!(!cluster.ctl.says("directory test corp", 0, &[]).contains("warning"));
}

fn a_fine_grained_policy_is_named_or_read(site: &Site) {
    site.controller.tool("domain passwordsettings pso create service 1 --account-lockout-threshold=5");
    site.controller.tool("domain passwordsettings pso apply service fine");
    site.cluster.ctl.says("directory test corp", 0, &["password policy service cannot be read"]);
    assert_eq!(site.guess(0, "fine"), 1);
    site.test(1, ["fine", PASSWORD], 1, &["1440 minutes", "password policy service"]);
    site.controller.change(0, &Dc::replace(&Dc::dn("Domain Admins"), &format!("member: {}", Dc::dn("svc"))));
    assert_eq!(site.guess(1, "fine"), 2);
    site.controller.change(0, &Dc::replace(&Dc::dn("Domain Admins"), &format!("member: {}", Dc::dn("Administrator"))));
}

fn the_dns_name_stands_for_the_domain(site: &Site) {
    site.test(0, ["corp.example\\scan", PASSWORD], 0, &["corp\\scan sends"]);
}

fn a_restriction_counts_in_spite_of_the_cache(site: &Site) {
    site.cache("desk");
    site.controller.change(0, &Dc::replace(&Dc::dn("desk"), "userWorkstations: PC17"));
    site.test(0, ["desk", PASSWORD], 1, &["only from certain machines"]);
}

fn an_answer_without_groups_keeps_the_cache(site: &Site) {
    site.cache("catalog");
    // Denies reading `tokenGroups`.
    site.controller.tool(&format!(
        "dsacl set --objectdn={} --sddl=(OD;;RP;b7c69e6d-2cc7-11d2-854e-00a0c983f608;;AU)",
        Dc::dn("catalog")
    ));
    site.cluster.ctl.says("directory test corp", 0, &[]);
    site.test(1, ["catalog", "wrong"], 1, &["without tokenGroups"]);
    site.test(1, ["catalog", PASSWORD], 0, &[]);
}

fn a_late_clock_ends_no_pause(site: &mut Site) {
    site.controller.stop();
    site.controller.run_late();
    site.cluster.ctl.says("directory test corp", 0, &[]);
    assert_eq!(site.guess(0, "late"), 5);
    let seconds = site.controller.number("late", "badPasswordTime") / 10_000_000 - 11_644_473_600;
    assert!(seconds + 3000 < std::time::UNIX_EPOCH.elapsed().unwrap().as_secs(), "the clock is behind");
}

/// The second port plays a controller that has seen no wrong password, for a node that has seen none.
fn the_count_outlives_a_controller(site: &Site) {
    assert_eq!(site.guess(0, "moved"), 5);
    run(
        "nft",
        &[
            "add table ip t; add chain ip t c { type filter hook input priority 0; }; add rule ip t c tcp dport 636 drop",
        ],
    );
    site.controller.change(0, &Dc::replace(&Dc::dn("moved"), "badPwdCount: 0"));
    site.test(2, ["moved", "another"], 1, &["more could lock it"]);
    assert_eq!(site.controller.number("moved", "badPwdCount"), 0);
}
