//! BIND's `named` as the name server of a test network. It has all zones from the root on, and passes signatures on.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Stdio};

use crate::faults::netns::in_namespace;
use crate::servers::signed_zones::Signed;
use crate::tools::third_party;

/// Ends with the test.
pub struct Bind(Child);

impl Bind {
    /// Serves the zones that [`crate::servers::signed_zones::sign`] has made in `dir`. `more` is added to its
    /// settings.
    pub fn start(
        netns: Option<&str>,
        dir: &Path,
        addr: SocketAddr,
        zones: &[(&str, Signed, &str)],
        more: &str,
    ) -> Self {
        let (address, port) = (addr.ip(), addr.port());
        let program = third_party("usr/sbin/named");
        let mut text = format!(
            "options {{ directory \"{}\"; listen-on port {port} {{ {address}; }}; listen-on-v6 {{ none; }}; recursion yes;\n\
             allow-recursion {{ any; }}; dnssec-validation no; notify no; pid-file none; session-keyfile none; }};\n\
             controls {{ }};\n{more}\n",
            dir.display()
        );
        for (index, (name, signed, _)) in zones.iter().enumerate() {
            let (end, format) = if *signed == Signed::No { ("zone", "text") } else { ("signed", "raw") };
            let file = format!("file \"{index}.{end}\"; masterfile-format {format};");
            let _ = writeln!(text, "zone \"{name}\" {{ type primary; {file} }};");
        }
        let config = dir.join("named.conf");
        std::fs::write(&config, text).unwrap();
        let log = std::fs::File::create(dir.join("named.log")).unwrap();
        let mut command = in_namespace(netns, &program);
        command.arg("-g").arg("-c").arg(&config).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        Self(command.spawn().unwrap())
    }
}

impl Drop for Bind {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
