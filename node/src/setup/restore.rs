//! Lets `posthouse restore` work on a machine that has only the packages. Setup then finds the restored data, and writes
//! the files for them.

use std::net::IpAddr;
use std::path::Path;

use posthouse_core::config::NodeConfig;

use super::args::SetupArgs;
use super::error::{Obstacle, Result};
use super::files::NODE_FILE;
use super::machine::Machine;
use super::values::{local_address, node_name, own_address};

/// Whether `path` is the node file of setup, and is known not to exist.
pub(crate) fn is_missing(path: &Path) -> bool {
    path == Path::new(NODE_FILE) && matches!(path.try_exists(), Ok(false))
}

/// The name, address and directories that setup will give the node.
pub(crate) fn future_config(name: Option<String>, address: Option<IpAddr>) -> Result<NodeConfig> {
    let args = SetupArgs { name, address, ..SetupArgs::default() };
    let name = node_name(&args)?;
    let address = local_address(own_address(&args, &[])?)?.network.addr();
    let text = Machine::new(name.clone(), name, address).node_file();
    Ok(toml::from_str(&text).map_err(|error| Obstacle::of_file(Path::new(NODE_FILE), error))?)
}
