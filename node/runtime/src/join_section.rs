//! `[join]` in the file of a node or front: how the machine finds its cluster without an administrator.

use std::path::PathBuf;

use serde::Deserialize;

use crate::config_file::{is_host_and_port, is_name};
use crate::shared_secret::Secret;
use crate::text_file::{self, Foreign};

/// Most addresses that a machine asks.
pub const JOIN_ADDRESSES_MAX: usize = 64;
const DISCOVER_FILE_BYTES_MAX: u64 = 64 << 10;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinSection {
    /// The cluster's name.
    pub cluster: String,
    /// The secret of nodes; in the file of a front, the secret of fronts. Read at each use.
    pub secret_file: PathBuf,
    /// Cluster ports of the nodes that create the cluster, in the same order in all files.
    pub founders: Vec<String>,
    /// Cluster ports of further nodes. A name stands for all of its addresses.
    #[serde(default)]
    pub discover: Vec<String>,
    /// A file with further entries for `discover`, a line each. Read at each use.
    #[serde(default)]
    pub discover_file: Option<PathBuf>,
    /// Nodes only: the secret that admits fronts.
    #[serde(default)]
    pub front_secret_file: Option<PathBuf>,
    /// Nodes only: a token with the role admin, which a new cluster accepts from its start.
    #[serde(default)]
    pub admin_token_file: Option<PathBuf>,
    /// Nodes only: the cluster was created already, so empty nodes never create one.
    #[serde(default)]
    pub cluster_exists: bool,
}

/// A key, and what is wrong with its value.
pub type Mistake = (&'static str, String);

impl JoinSection {
    /// Checks the values, without reading files.
    ///
    /// # Errors
    /// The first mistake.
    pub fn check(&self, is_front: bool) -> Result<(), Mistake> {
        if !is_name(&self.cluster) {
            return Err(("join.cluster", "must be 1 to 63 letters, digits or hyphens, such as \"mail\"".to_owned()));
        }
        if self.founders.is_empty() {
            return Err(("join.founders", "needs the cluster port of one node or more".to_owned()));
        }
        for (key, addresses) in [("join.founders", &self.founders), ("join.discover", &self.discover)] {
            if addresses.len() > JOIN_ADDRESSES_MAX {
                return Err((key, format!("has more than {JOIN_ADDRESSES_MAX} addresses")));
            }
            for (index, address) in addresses.iter().enumerate() {
                if !is_host_and_port(address) {
                    return Err((key, format!("\"{address}\" is not HOST:PORT, such as \"10.20.0.11:7180\"")));
                }
                if addresses[..index].contains(address) {
                    return Err((key, format!("has \"{address}\" twice")));
                }
            }
        }
        if is_front && self.cluster_exists {
            return Err(("join.cluster_exists", "belongs into the node file; a front creates no cluster".to_owned()));
        }
        match self.files().nth(1).filter(|_| is_front) {
            Some((key, _)) => {
                Err((key, "belongs into the node file; a front has its secret in secret_file".to_owned()))
            }
            None => Ok(()),
        }
    }

    /// Where a member or front looks for the nodes, besides its `seed_addresses`.
    pub fn seeds(&self) -> impl Iterator<Item = &String> {
        self.founders.iter().chain(self.discover.iter().filter(|address| !self.founders.contains(address)))
    }

    /// `discover`, and the entries of `discover_file` that the section does not have.
    ///
    /// # Errors
    /// When the file cannot be used. It may name a member, so no decision is made without it.
    pub fn further_addresses(&self) -> Result<Vec<String>, String> {
        let mut addresses = self.discover.clone();
        let Some(path) = &self.discover_file else { return Ok(addresses) };
        let file = path.display();
        let text = text_file::read(path, DISCOVER_FILE_BYTES_MAX, Foreign::Refused);
        let text = text.map_err(|error| format!("{file} cannot be read: {error}"))?;

        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            let is_known = self.founders.iter().chain(&addresses).any(|known| known == line);
            if line.is_empty() || line.starts_with('#') || is_known {
                continue;
            }
            if !is_host_and_port(line) {
                return Err(format!("{file}:{number}: the line is not HOST:PORT, such as 10.20.0.11:7180"));
            }
            if addresses.len() == JOIN_ADDRESSES_MAX {
                return Err(format!("{file} and join.discover have more than {JOIN_ADDRESSES_MAX} addresses"));
            }
            addresses.push(line.to_owned());
        }
        Ok(addresses)
    }

    /// Reads all secrets, and `discover_file`.
    ///
    /// # Errors
    /// When a file cannot be read, or a secret is weak or would give a front or script the rights of a node.
    pub fn check_files(&self) -> Result<(), Mistake> {
        let mut seen: Vec<(&str, Secret)> = Vec::new();
        for (key, file) in self.files() {
            let secrets = Secret::read(file).map_err(|cause| (key, cause))?;
            if let Some((other, _)) = seen.iter().find(|(_, secret)| secrets.contains(secret)) {
                return Err((key, format!("has the same secret as {other}; each needs its own")));
            }
            seen.extend(secrets.into_iter().map(|secret| (key, secret)));
        }
        self.further_addresses().map(drop).map_err(|cause| ("join.discover_file", cause))
    }

    fn files(&self) -> impl Iterator<Item = (&'static str, &PathBuf)> {
        let files = [
            ("join.secret_file", Some(&self.secret_file)),
            ("join.front_secret_file", self.front_secret_file.as_ref()),
            ("join.admin_token_file", self.admin_token_file.as_ref()),
        ];
        files.into_iter().filter_map(|(key, file)| Some((key, file?)))
    }
}
