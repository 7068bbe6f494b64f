//! A machine that `posthouse setup` of a release has made gets this version. See `tests/released/README.md`.

use posthouse_tests::needs;
use posthouse_tests::released::released_file;
use posthouse_tests::site::{Machine, Site};
use posthouse_tests::tools::at_time;

use super::setup::INSTALL;

/// Just after the archive was made. Later, the waiting message would get a notice of its delay, and then expire.
const MADE: &str = "2027-01-05T16:01:00Z";

#[test]
#[ignore = "extended: boots a machine"]
fn setup_resumes_a_machine_of_0_5_0() {
    needs!("zstd");
    let Some(mut site) = Site::start() else { return };
    // Unpacked only inside the machine, which has no zstd: the archive has files of /etc.
    let archive = site.path().join("setup.tar");
    let mut zstd = std::process::Command::new("zstd");
    zstd.arg("-dq").arg(released_file("0.5.0", "setup.tar.zst")).arg("-o").arg(&archive);
    assert!(zstd.status().unwrap().success());
    let n1 = site.add_machine("n1", "10.20.0.11");
    n1.bring(&archive);
    n1.run(INSTALL);
    n1.run("sudo useradd --create-home anna; sudo tar -xf setup.tar -C /");
    let then = turn_clocks_back(n1);

    n1.run(&format!("sudo {then} posthouse setup --yes"));
    assert_eq!(site.holder(), "n1");
    let n1 = site.machine("n1");
    let status = n1.until(&format!("sudo -iu anna {then} posthousectl cluster status -o json"));
    assert!(status.contains("01a2e694-a574-75a0-a505-d2b8deadb719"), "another cluster: {status}");
    assert_eq!(n1.run(&format!("sudo -iu anna {then} posthousectl queue list -o name")), "0B28GNW8G0400\n");
}

/// Lets node and front run at the time of the archive. Returns the words before a command that runs at that time.
fn turn_clocks_back(machine: &Machine) -> String {
    let inside = "/usr/local/lib";
    let outside = machine.path(inside);
    let words = at_time(&outside, MADE.parse().unwrap()).join(" ").replace(outside.to_str().unwrap(), inside);
    for unit in ["posthouse-node", "posthouse-front"] {
        let dir = machine.path(&format!("/etc/systemd/system/{unit}.service.d"));
        let variables = words.strip_prefix("env ").unwrap();
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join("clock.conf"), format!("[Service]\nEnvironment={variables}\n")).unwrap();
    }
    machine.run("sudo systemctl daemon-reload");
    words
}
