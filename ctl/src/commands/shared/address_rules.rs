//! Reads the aliases and rewrites of the cluster.

use posthouse_policy::address::MapKind;
use posthouse_proto::rpc;
use posthouse_proto::v1::{ListAddressRulesReply, ListAddressRulesRequest};

use crate::client::Client;
use crate::error::Failure;

/// All rules of a kind.
///
/// # Errors
/// When the cluster does not answer.
pub(crate) async fn list(client: &mut Client, kind: MapKind) -> Result<ListAddressRulesReply, Failure> {
    let mut all = ListAddressRulesReply::default();
    loop {
        let request =
            ListAddressRulesRequest { kind: kind.as_str().to_owned(), after: all.next.clone(), ..Default::default() };
        let page = client.read(rpc::ListAddressRules, &request).await?;
        all.rules.extend(page.rules);
        (all.next, all.revision) = (page.next, page.revision);
        if all.next.is_empty() {
            return Ok(all);
        }
    }
}
