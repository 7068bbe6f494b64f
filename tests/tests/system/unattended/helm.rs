//! Installs the chart on a real API server of Kubernetes, as docs/kubernetes.md says. There is no kubelet: the test runs
//! the pods that the controllers create as processes, each in a network namespace.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use posthouse_tests::cluster::START;
use posthouse_tests::faults::netns::{Lab, in_namespace, run};
use posthouse_tests::needs::skip;
use posthouse_tests::tools::tools;
use posthouse_tests::{Ability, Ctl, Device, Harm, Outcome, Proc, needs, repository, try_http_get, until};
use serde_json::Value;
use tempfile::TempDir;

use super::{arrived, output, path_with_programs, start_mail_server, succeeds};
use crate::console::site::blocks;

/// Options of setpriv for the user of the image. It may read everything, because the programs are not in an image.
pub(super) const AS_POD_USER: [&str; 5] =
    ["--reuid=925", "--regid=925", "--clear-groups", "--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"];
const OFFICE: Ipv4Addr = Ipv4Addr::new(10, 98, 0, 5);
const UPGRADE: &str = "helm upgrade posthouse deploy/helm --values values.yaml --no-hooks";

#[test]
#[ignore = "full: CI has a cluster that forms by itself, not on Kubernetes"]
fn the_chart_forms_grows_and_shrinks_a_cluster() {
    needs!(Ability::Networks, "openssl", "setpriv");
    if !tools().join("kubernetes/bin/kube-apiserver").exists() {
        return skip("needs Kubernetes from conda-forge, which tests/install.sh installs if micromamba is there");
    }
    let mut site = Kubernetes::start();
    std::fs::write(site.path("values.yaml"), blocks("docs/kubernetes.md", "yaml").join("\n")).unwrap();
    site.shell("helm lint --strict deploy/helm --values values.yaml");
    site.dangerous_values_are_refused();
    let said = site.shell(&format!("{} --no-hooks", blocks("docs/kubernetes.md", "sh")[0]));
    assert!(!said.contains("Warning") && said.contains("EHLO test"), "{said}");
    site.shell("kubectl get service/posthouse-console pdb/posthouse networkpolicy/posthouse");
    site.shell(&blocks("docs/kubernetes.md", "sh")[2]);
    let files = site.get("configmap/posthouse");
    assert!(text(&files["data"]["node.toml"]).contains("trusted_proxies = [\"10.244.8.0/28\"]"), "{files}");
    site.run_pods(3);
    site.run_job("posthouse-apply");
    site.is_healthy(3);
    site.an_upgrade_waits_for_a_pod_that_is_down();

    let first_file = site.get("statefulset/posthouse")["spec"]["template"].clone();
    site.resize(5);
    assert_eq!(site.get("statefulset/posthouse")["spec"]["template"], first_file, "growing restarts no pod");
    assert!(text(&site.get("configmap/posthouse")["data"]["node.toml"]).contains("\"posthouse-4.posthouse-nodes."));
    // The rollback returns to this revision, which did not change the replicas.
    site.shell(UPGRADE);
    // The next hop is down, so these wait on the pods that go away.
    let ids = [3, 4].map(|number| {
        let (id, printer) =
            (format!("on-{number}"), Device::new("10.20.31.7", SocketAddr::new(pod_ip(number).into(), 2525)));
        let outcome = site.lab.at("office", || printer.send(&id, "a@partner.example"));
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
        id
    });
    site.resize(3);
    let office = site.lab.netns("office");
    let _mail_server = start_mail_server(Some(&office), site.dir.path(), SocketAddr::new(OFFICE.into(), 25));
    Harm::Lost.rule_out(|| {
        until(START, "the messages of the removed pods arrive", || {
            site.ctl().run(&["queue", "retry", "--all"]);
            ids.iter().all(|id| arrived(&site.path("maildir")).contains(id)).then_some(())
        });
    });
    // On the claims that were kept.
    site.roll_back(5);
    site.ctl().says("node remove posthouse-4 --move-queue --yes", 0, &[]);
    assert!(!site.run_job("posthouse-resize").contains("allowed"), "an upgrade with the same replicas allows no node");
    site.shell("kubectl scale statefulset/posthouse --replicas 4");
    assert!(site.run_job("posthouse-resize").contains("allowed"), "an upgrade with more replicas allows the node");
    site.shell("kubectl scale statefulset/posthouse --replicas 5");
    site.is_healthy(5);
    site.a_certificate_is_imported_daily();
    site.volumes_grow_as_the_manual_says();
    site.shell(&format!("{UPGRADE} --set maintenance=true"));
    let container = site.get("statefulset/posthouse")["spec"]["template"]["spec"]["containers"][0].take();
    assert!(container["command"][0] == "sh" && container["livenessProbe"].is_null(), "{container}");
}

fn pod_ip(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 98, 1, 10 + number)
}

struct Kubernetes {
    pods: BTreeMap<u8, Proc>,
    servers: Vec<Proc>,
    lab: Lab,
    dir: TempDir,
}

impl Kubernetes {
    fn start() -> Self {
        let mut lab = Lab::new();
        let office = lab.host("office", &[OFFICE]);
        lab.owns("office", "10.20.31.0/24");
        for number in 0..5 {
            let netns = lab.host(&format!("pod{number}"), &[pod_ip(number)]);
            run("ip", &["-n", &netns, "route", "add", "default", "via", &OFFICE.to_string()]);
        }
        let mut site = Self { pods: BTreeMap::new(), servers: Vec::new(), lab, dir: tempfile::tempdir().unwrap() };
        std::os::unix::fs::symlink(repository().join("deploy"), site.path("deploy")).unwrap();
        site.shell(
            "openssl genrsa -out sa.key 2048; echo token,admin,1,system:masters >tokens.csv
             kubectl config set-cluster test --server https://127.0.0.1:6443 --insecure-skip-tls-verify
             kubectl config set-credentials test --token token
             kubectl config set-context test --cluster test --user test; kubectl config use-context test",
        );
        for line in [
            "etcd --data-dir etcd --unsafe-no-fsync",
            "kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certs --bind-address 127.0.0.1 \
             --advertise-address 127.0.0.1 --endpoint-reconciler-type none --token-auth-file tokens.csv \
             --service-account-key-file sa.key --service-account-signing-key-file sa.key \
             --service-account-issuer https://test --service-cluster-ip-range 10.96.0.0/24",
            "kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
             --controllers statefulset,serviceaccount,job,garbagecollector,persistentvolumeclaim-protection-controller",
        ] {
            let script = format!("cd \"$0\"; exec {}/{line}", tools().join("kubernetes/bin").display());
            let args = ["-c".to_owned(), script, site.dir.path().display().to_string()];
            let name = line.split(' ').next().unwrap();
            site.servers.push(Proc::start_in(Some(&office), name, site.dir.path(), Path::new("sh"), &args));
            if name == "kube-apiserver" {
                site.until("kubectl get --raw /readyz");
            }
        }
        site.until("kubectl get serviceaccount default");
        site.shell("kubectl label namespace default pod-security.kubernetes.io/{enforce,warn}=restricted");
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, script: &str) -> Command {
        let mut command = in_namespace(Some(&self.lab.netns("office")), Path::new("bash"));
        command.args(["-euo", "pipefail", "-c", script]).current_dir(self.dir.path());
        command.env("PATH", format!("{}:{}", path_with_programs(), tools().join("kubernetes/bin").display()));
        command.env("HOME", self.dir.path()).env("KUBECONFIG", self.path("kubeconfig"));
        command
    }

    #[track_caller]
    fn shell(&self, script: &str) -> String {
        succeeds(&mut self.command(script))
    }

    #[track_caller]
    fn until(&self, script: &str) {
        until(3 * START, script, || output(&mut self.command(script)).0.then_some(()));
    }

    fn get(&self, object: &str) -> Value {
        serde_json::from_str(&self.shell(&format!("kubectl get {object} -o json"))).unwrap()
    }

    fn ctl(&self) -> Ctl {
        Ctl::new(&["--socket", self.path("data-posthouse-0/node.sock").to_str().unwrap()])
    }

    fn dangerous_values_are_refused(&self) {
        let template =
            |values: &str| output(&mut self.command(&format!("helm template deploy/helm -f values.yaml {values}")));
        let masquerade = "--set service.externalTrafficPolicy=Cluster";
        for (values, cause) in [
            (masquerade, "would make an open relay"),
            (&format!("{masquerade} --set loginsOnly=true --set 'trustedProxies={{10.0.0.7}}'"), "an open relay"),
            ("--set 'trustedProxies={10.244.0.0/16}'", "wider than /20"),
            ("--set 'trustedProxies={::/0}'", "wider than /20"),
            ("--set replicas=2", "replicas"),
            ("--set replica=3", "replica"),
            ("--set existingSecret=", "existingSecret is required"),
        ] {
            let (succeeded, said) = template(values);
            assert!(!succeeded && said.contains(cause), "{values}: {said}");
        }
        let (succeeded, said) = template(&format!("{masquerade} --set loginsOnly=true"));
        assert!(succeeded && said.contains("2587") && !said.contains("2525"), "{said}");
        assert!(!said.contains("cluster_exists"), "{said}");
        assert!(template("--set clusterExists=true").1.contains("cluster_exists = true"));
    }

    /// Starts the pods of the StatefulSet, and stops the pods that it has deleted.
    fn run_pods(&mut self, replicas: u8) {
        let pods = "kubectl get pods -l app.kubernetes.io/component=node -o name";
        self.until(&format!("[ $({pods} | wc -l) = {replicas} ]"));
        for mut pod in self.pods.split_off(&replicas).into_values() {
            assert_eq!(pod.terminate(), Some(0));
        }
        let service = "posthouse-nodes.default.svc.cluster.local";
        let hosts =
            (0..replicas).map(|number| format!("{0} posthouse-{number}.{service}\n{0} {service}\n", pod_ip(number)));
        std::fs::write(self.path("hosts"), format!("{OFFICE} mail.corp.example\n{}", hosts.collect::<String>()))
            .unwrap();
        for number in 0..replicas {
            if !self.pods.contains_key(&number) {
                let pod = self.run(&self.get(&format!("pod/posthouse-{number}")), &format!("pod{number}"));
                self.pods.insert(number, pod);
            }
        }
    }

    /// Runs the container of a pod. Its volumes are directories, whose paths replace the mount paths everywhere.
    fn run(&self, pod: &Value, host: &str) -> Proc {
        let (name, container) = (text(&pod["metadata"]["name"]), &pod["spec"]["containers"][0]);
        let mut mounts = Vec::new();
        for mount in list(&container["volumeMounts"]) {
            let volume = list(&pod["spec"]["volumes"]).find(|volume| volume["name"] == mount["name"]).unwrap();
            let dir = self.path(&format!("{}-{name}", text(&mount["name"])));
            // As the kubelet does for fsGroup.
            run("install", &["-d", "-g", "925", "-m", "2775", dir.to_str().unwrap()]);
            mounts.push((text(&mount["mountPath"]), dir, volume));
        }
        let moved = |text: &str| {
            let mounts = mounts.iter().filter(|(path, ..)| *path != "/tmp");
            mounts.fold(text.to_owned(), |text, (path, dir, _)| text.replace(path, dir.to_str().unwrap()))
        };
        for (_, dir, volume) in &mounts {
            for source in list(&volume["projected"]["sources"]).chain([*volume]) {
                self.files(source).for_each(|(file, content)| std::fs::write(dir.join(file), moved(&content)).unwrap());
            }
        }
        let mut args =
            ["--mount", "sh", "-c", "mount --bind \"$0\" /etc/hosts && exec \"$@\""].map(String::from).to_vec();
        args.extend([self.path("hosts").display().to_string(), "setpriv".to_owned()]);
        args.extend(AS_POD_USER.into_iter().chain(["env", "-i", "RESOLV_MULTI=on"]).map(String::from));
        // Kubernetes sets this in every pod.
        args.push("KUBERNETES_SERVICE_HOST=kubernetes.example".to_owned());
        // The image sets the socket.
        args.extend([format!("PATH={}", path_with_programs()), "POSTHOUSECTL_SOCKET=/nowhere".to_owned()]);
        let variable = |one: &Value| format!("{}={}", text(&one["name"]), moved(one["value"].as_str().unwrap_or(name)));
        args.extend(list(&container["env"]).map(variable));
        args.extend(list(&container["command"]).chain(list(&container["args"])).map(|word| moved(text(word))));
        Proc::start_in(Some(&self.lab.netns(host)), name, self.dir.path(), Path::new("unshare"), &args)
    }

    /// The files of a volume with a ConfigMap or Secret.
    fn files(&self, source: &Value) -> impl Iterator<Item = (String, String)> {
        let secret = source["secret"]["secretName"].as_str().or_else(|| source["secret"]["name"].as_str());
        let data = match (source["configMap"]["name"].as_str(), secret) {
            (Some(name), _) => self.get(&format!("configmap/{name}"))["data"].take(),
            (_, Some(name)) => self.get(&format!("secret/{name}"))["data"].take(),
            _ => Value::Null,
        };
        let decode = |value: &str| String::from_utf8(base64::engine::general_purpose::STANDARD.decode(value).unwrap());
        let content = move |value: &str| if secret.is_some() { decode(value).unwrap() } else { value.to_owned() };
        data.as_object().cloned().into_iter().flatten().map(move |(file, value)| (file, content(text(&value))))
    }

    /// Creates a hook of the chart with the present values, and runs its pod to the end.
    fn run_job(&self, name: &str) -> String {
        self.create_jobs();
        self.run_pod_of(name)
    }

    fn create_jobs(&self) {
        let render =
            "helm template posthouse deploy/helm -f values.yaml -s templates/jobs.yaml --is-upgrade --dry-run=server";
        self.shell(&format!("{render} | kubectl replace --force --cascade=background --warnings-as-errors -f -"));
    }

    fn run_pod_of(&self, job: &str) -> String {
        self.try_pod_of(job).unwrap()
    }

    /// Returns its log.
    fn try_pod_of(&self, job: &str) -> Result<String, String> {
        let pods = format!("pods -l controller-uid={}", text(&self.get(&format!("job/{job}"))["metadata"]["uid"]));
        let pod = until(START, "the job has a pod", || self.get(&pods)["items"].get(0).cloned());
        let mut process = self.run(&pod, "office");
        let is_success = until(3 * START, job, || process.child.try_wait().unwrap()).success();
        if is_success { Ok(process.log_text()) } else { Err(process.log_text()) }
    }

    fn an_upgrade_waits_for_a_pod_that_is_down(&mut self) {
        assert_eq!(self.pods.remove(&1).unwrap().terminate(), Some(0));
        self.create_jobs();
        let said = self.try_pod_of("posthouse-resize").unwrap_err();
        assert!(said.contains("would stop posthouse-2") && !said.contains("systemctl"), "{said}");
        self.run_pods(3);
        self.is_healthy(3);
    }

    fn resize(&mut self, replicas: u8) {
        self.shell(&format!("sed -i /^replicas/d values.yaml; printf '\\nreplicas: {replicas}\\n' >>values.yaml"));
        self.run_job("posthouse-resize");
        // Kubernetes repeats a job whose pod was lost.
        self.run_job("posthouse-resize");
        self.shell(UPGRADE);
        self.run_pods(replicas);
        self.is_healthy(replicas);
    }

    /// Returns to the previous revision, with the hook that Helm has stored for that revision.
    fn roll_back(&mut self, replicas: u8) {
        self.shell(&format!(
            "sed -i 's/^replicas.*/replicas: {replicas}/' values.yaml
             helm rollback posthouse --no-hooks
             helm get hooks posthouse | kubectl replace --force --cascade=background -f -"
        ));
        let jobs = self.get("jobs");
        let hook = list(&jobs["items"])
            .map(|job| &job["metadata"])
            .find(|job| text(&job["annotations"]["helm.sh/hook"]).contains("pre-rollback"));
        self.run_pod_of(text(&hook.unwrap()["name"]));
        self.run_pods(replicas);
        self.is_healthy(replicas);
    }

    fn is_healthy(&self, replicas: u8) {
        until(2 * START, &format!("{replicas} nodes are healthy"), || {
            self.ctl().try_json(&["status"]).filter(|status| status["healthy"] == true && status["voters"] == replicas)
        });
        let container = self.get("pod/posthouse-0")["spec"]["containers"][0].take();
        for (number, probe) in (0..replicas).flat_map(|number| [(number, "readinessProbe"), (number, "livenessProbe")])
        {
            let (address, path) =
                (SocketAddr::new(pod_ip(number).into(), 9180), text(&container[probe]["httpGet"]["path"]));
            until(START, path, || {
                self.lab.at("office", || try_http_get(address, path)).ok().filter(|page| page.0 == 200)
            });
        }
    }

    fn volumes_grow_as_the_manual_says(&self) {
        for value in ["size=20Gi", "className=fast"] {
            let (succeeded, said) = output(&mut self.command(&format!("{UPGRADE} --set storage.{value}")));
            assert!(!succeeded && said.contains("--cascade=orphan"), "{value}: {said}");
        }
        self.shell(&format!("{UPGRADE} --set storage.size=10240Mi"));
        // As a provisioner does: only bound claims of a class with expansion can grow.
        self.shell(
            r#"echo '{"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "disk"},
                   "provisioner": "test", "allowVolumeExpansion": true}' | kubectl create -f -
               kubectl patch $(kubectl get pvc -o name) -p '{"spec": {"storageClassName": "disk"}}'
               kubectl patch $(kubectl get pvc -o name) --subresource status -p '{"status": {"phase": "Bound"}}'
               echo 'storage: { size: 20Gi }' >>values.yaml"#,
        );
        let pod = self.get("pod/posthouse-0");
        self.shell(&blocks("docs/kubernetes.md", "sh")[1]);
        self.until("[ $(kubectl get statefulset/posthouse -o jsonpath={.status.updatedReplicas}) = 5 ]");
        assert_eq!(self.get("pod/posthouse-0")["metadata"]["uid"], pod["metadata"]["uid"], "the pod keeps running");
        assert_eq!(self.get("pvc/data-posthouse-4")["spec"]["resources"]["requests"]["storage"], "20Gi");
    }

    fn a_certificate_is_imported_daily(&self) {
        self.ctl().says(
            &format!("api-token create acme --certificate public --out {}", self.path("acme").display()),
            0,
            &[],
        );
        self.shell(&format!(
            "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=smtp -addext subjectAltName=DNS:smtp.corp.example \
                 -keyout tls.key -out tls.crt
             kubectl create secret tls smtp --cert tls.crt --key tls.key
             kubectl create secret generic acme --from-file=context.toml=acme
             {UPGRADE} --set certificate.secretName=smtp --set certificate.tokenSecret=acme"
        ));
        for (job, result) in [("first", "imported"), ("second", "unchanged")] {
            self.shell(&format!("kubectl create job {job} --from cronjob/posthouse-certificate --warnings-as-errors"));
            assert!(self.run_pod_of(job).contains(&format!("certificate \"public\" {result}")));
        }
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
