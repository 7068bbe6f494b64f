//! Files for load balancers.

use posthouse_proto::v1::{Front, JoinClusterReply, ListFrontsReply};

use super::*;

#[test]
fn a_new_front_belongs_into_the_files_of_all() {
    let bench = Bench::new();
    let front = Front { name: "f1".into(), source_addresses: vec!["10.20.0.21".into()], ..Front::default() };
    bench
        .fake
        .says("join_cluster", Ok(JoinClusterReply { name: "f2".into(), ..JoinClusterReply::default() }))
        .says("list_fronts", Ok(ListFrontsReply { served: None, fronts: vec![front] }));
    let render = "front render keepalived --front f1 --vip 10.20.0.25/24 --interface eth0";
    for line in ["front add --token x", render] {
        let ran = bench.run(line).exits(0);
        assert!(ran.err.contains("write it again on all of them"), "{line}: {}", ran.err);
    }
    let ran = bench.run(&format!("{render} --unit")).exits(0);
    assert!(!ran.err.contains("write it again"), "the drop-in names no front: {}", ran.err);
}
