//! A machine that `posthouse setup` of a release has made gets this version. See `tests/released/README.md`.

use posthouse_tests::needs;
use posthouse_tests::released::released_file;
use posthouse_tests::site::Site;

use super::setup::INSTALL;

/// The waiting message is older than the default limit allows.
const KEEP_OLD_MESSAGES: &str =
    r#"printf '[queue]\nmessage_expiration_timeout = "30000d"\n' | sudo tee -a /etc/posthouse/node.toml"#;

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
    n1.run(KEEP_OLD_MESSAGES);

    n1.run("sudo posthouse setup --yes");
    assert_eq!(site.holder(), "n1");
    let n1 = site.machine("n1");
    let status = n1.until("sudo -iu anna posthousectl cluster status -o json");
    assert!(status.contains("01a2e694-a574-75a0-a505-d2b8deadb719"), "another cluster: {status}");
    // The message is old, so a notice of its delay may wait beside it.
    let waiting = n1.run("sudo -iu anna posthousectl queue list -o name");
    assert!(waiting.contains("0B28GNW8G0400"), "the stored message does not wait: {waiting}");
}
