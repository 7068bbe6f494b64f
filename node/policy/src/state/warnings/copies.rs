//! Connectors that refuse messages while no second node can store a copy.

use crate::connector::ShadowPolicy;
use crate::state::ClusterState;

impl ClusterState {
    /// The names of the enabled connectors with `--shadow require`.
    pub fn connectors_requiring_copies(&self) -> impl Iterator<Item = &str> {
        let connectors = self.connectors.values().map(|found| &*found.value);
        let requiring = connectors.filter(|connector| connector.enabled && connector.shadow == ShadowPolicy::Require);
        requiring.map(|connector| connector.name.as_str())
    }
}
