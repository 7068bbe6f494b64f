//! A cluster with one node's data on a separate test disk, and a next hop inside the test. Used by tests that make
//! disks fail. Needs root.

use std::net::IpAddr;
use std::path::Path;

use crate::cluster::{Place, Stage, TestCluster};
use crate::faults::power::PoweredDisk;
use crate::servers::next_hop::NextHop;

/// Index of the node on the test disk.
pub const NODE: usize = 2;

/// The cluster and its disk. The cluster is dropped first, because it writes to the disk.
pub struct OnDisk {
    pub cluster: TestCluster,
    /// Replaces the sink.
    pub hop: NextHop,
    pub disk: PoweredDisk,
}

impl OnDisk {
    /// Starts the cluster with a disk of `mib` MiB and more lines in the `[cluster]` section of every node file.
    /// Refused messages are retried every second.
    pub fn start(mib: u32, cluster_lines: &str) -> Self {
        let disk = PoweredDisk::new(mib);
        let place = on_disk(disk.path());
        let node_lines = "[queue]\nglitch_retry_interval = \"1s\"\n";
        let stage = Stage { place: &place, cluster_lines, node_lines, ..Stage::loopback() };
        let mut cluster = TestCluster::start_on(&stage);
        cluster.sink.kill();
        let hop = NextHop::start(cluster.sink_addr);
        cluster.wait_healthy();
        Self { cluster, hop, disk }
    }
}

/// All processes on loopback, and the data of [`NODE`] below `mount`.
pub fn on_disk(mount: impl AsRef<Path>) -> impl Fn(&str, &Path) -> Place {
    move |name, dir| {
        if name == "n3" {
            std::os::unix::fs::symlink(&mount, dir.join("data")).unwrap();
        }
        Place { address: IpAddr::from([127, 0, 0, if name == "front" { 2 } else { 1 }]), netns: None }
    }
}
