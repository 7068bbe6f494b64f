//! Remedies for nodes in Kubernetes, where no systemd runs.

use posthouse_policy::advice::{Remedy, Warning, command};

/// Rewords the remedies if this node runs in a pod.
pub(super) fn adapt(warnings: &mut [Warning]) {
    if std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() {
        warnings.iter_mut().for_each(reword);
    }
}

/// Replaces the commands of systemd. A node of the chart has the name of its pod.
fn reword(warning: &mut Warning) {
    let pod = warning.name_of("node").unwrap_or("POD").to_owned();
    // A pod with an empty volume joins by itself.
    let is_of_setup = |remedy: &Remedy| {
        remedy.command.iter().flat_map(|command| command.arguments()).take(3).eq(["sudo", "posthouse", "setup"])
    };
    if warning.remedies.iter().any(is_of_setup) {
        let token = Some(command!("posthousectl cluster join-token create"));
        warning.remedies.retain(|remedy| !is_of_setup(remedy) && remedy.command != token);
    }
    for remedy in &mut warning.remedies {
        let arguments = remedy.command.iter().flat_map(|command| command.arguments()).collect::<Vec<_>>();
        *remedy = match arguments[..] {
            ["sudo", "systemctl", "start" | "status", _] => {
                Remedy::run("to see why the pod does not run", command!("kubectl describe pod", pod))
            }
            ["sudo", "systemctl", "restart", _] => Remedy::run(&remedy.condition, command!("kubectl delete pod", pod)),
            _ => continue,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_not_started_by_systemd() {
        let mut warning = Warning::remark("posthouse-0 does not answer")
            .about("node", "posthouse-0")
            .remedy("on posthouse-0", command!("sudo systemctl start posthouse-node"))
            .remedy("", command!("posthousectl cluster join-token create"))
            .remedy("", command!("sudo posthouse setup --join --replaces posthouse-0"))
            .remedy("", command!("posthousectl status"));
        reword(&mut warning);
        let expected = "to see why the pod does not run: kubectl describe pod posthouse-0; posthousectl status";
        assert_eq!(warning.remedies_in_words(), expected);
    }
}
