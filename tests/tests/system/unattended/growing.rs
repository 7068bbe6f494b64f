//! A cluster grows by starting processes, and shrinks by one command for each node.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;

use posthouse_tests::clients::never_retry::{OnDrop, Tally};
use posthouse_tests::cluster::START;
use posthouse_tests::{Harm, free_port, needs, until};

use super::{FRONT, Farm, arrived, start_mail_server};

#[test]
#[ignore = "extended: a long run under load"]
fn three_five_three_five_nodes_lose_nothing() {
    needs!("openssl");
    let mut farm = Farm::formed(5);
    let (ctl, mail_server) = (farm.ctl(1), Farm::at(60, free_port()));
    let _mail_server = start_mail_server(None, farm.dir.path(), mail_server);
    ctl.says("connector create printers --template anonymous-relay --from 127.0.31.0/24", 0, &[]);
    ctl.says(&format!("route add '*' --to {mail_server}"), 0, &[]);
    farm.start(FRONT);
    farm.is_ready(FRONT);

    let (tally, stop, front) = (Tally::default(), AtomicBool::new(false), Farm::at(FRONT, farm.smtp));
    let all_serve = |farm: &Farm| {
        farm.healthy(5);
        tally.greeted.lock().unwrap().clear();
        until(START, "five nodes get mail", || (tally.greeted.lock().unwrap().len() == 5).then_some(()));
    };
    std::thread::scope(|scope| {
        let _stop = OnDrop(&stop);
        scope.spawn(|| tally.storm(6, front, &stop));
        [4, 5].into_iter().for_each(|node| farm.start(node));
        all_serve(&farm);
        for node in [5, 4] {
            ctl.says(&format!("node remove n{node} --move-queue --if-exists --yes"), 0, &["removed"]);
        }
        // One keeps running on its disk, and the other starts again with an empty disk.
        farm.destroy(5);
        farm.start(5);
        [4, 5].into_iter().for_each(|node| farm.waits(node, &format!("posthousectl node allow n{node}")));
        farm.healthy(3);
        [4, 5].into_iter().for_each(|node| drop(ctl.says(&format!("node allow n{node}"), 0, &["allowed"])));
        all_serve(&farm);
    });
    let failed: Vec<_> = tally.failed.into_inner().unwrap().into_iter().map(|one| (one.node, one.outcome)).collect();
    assert!(failed.is_empty(), "{failed:?}");
    let promised: BTreeSet<String> = tally.taken.into_inner().unwrap().into_keys().collect();
    Harm::Lost.rule_out(|| {
        until(START, "all messages arrive", || promised.is_subset(&arrived(&farm.path("maildir"))).then_some(()));
    });
    println!("3, 5, 3 and 5 NODES: messages {}, refused 0, lost 0", promised.len());
    assert!(promised.len() > 50);
}
