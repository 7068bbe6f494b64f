//! Real clients that are set up like old devices: with one version of TLS, or with one mechanism of login.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use posthouse_tests::clients::forwarder::forward;
use posthouse_tests::clients::wire::base64;
use posthouse_tests::faults::netns::run;
use posthouse_tests::shells::powershell;
use posthouse_tests::tools::JAVA_MAIL;
use posthouse_tests::{TestCluster, repository};

const LINE: &str = "A line of a scan.";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Program {
    OpenSsl,
    GnuTls,
    JavaMail,
    Swaks,
    Msmtp,
    Curl,
    PowerShell,
}

/// All the TLS that a device has, as each library names it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Offer {
    /// As `1.0`.
    pub(super) version: &'static str,
    pub(super) openssl: &'static str,
    pub(super) gnutls: &'static str,
    pub(super) java: &'static str,
}

/// One message of a device.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt<'a> {
    pub(super) program: Program,
    pub(super) port: u16,
    pub(super) tls: Option<Offer>,
    /// Mechanism, user name and password.
    pub(super) login: Option<[&'a str; 3]>,
    pub(super) lines: usize,
}

/// Compiles what JavaMail needs.
pub(super) fn prepare(cluster: &TestCluster) {
    let source = repository().join("tests/clients/OldDevice.java");
    run("javac", &["-cp", &JAVA_MAIL.join(":"), "-d", cluster.path().to_str().unwrap(), source.to_str().unwrap()]);
    std::fs::write(cluster.path().join("java.security"), "jdk.tls.disabledAlgorithms=\n").unwrap();
}

impl Offer {
    /// `TLSv1` or `TLSv1.1`.
    fn protocol(self) -> String {
        format!("TLSv{}", self.version.trim_end_matches(".0"))
    }

    fn ciphers(self) -> String {
        format!("{}:@SECLEVEL=0", self.openssl)
    }

    fn priority(self) -> String {
        format!("NONE:+VERS-TLS{}:+COMP-NULL:+SIGN-ALL:+SIGN-RSA-SHA1:{}", self.version, self.gnutls)
    }
}

impl Attempt<'_> {
    /// Sends it from `source` through the front. Returns what the client has said if it has failed.
    pub(super) fn send(&self, cluster: &TestCluster, source: &str, subject: &str) -> Result<(), String> {
        let front = match self.port {
            25 => cluster.smtp,
            587 => cluster.submission,
            _ => cluster.submissions,
        };
        let server = forward(source.parse().unwrap(), front);
        let message = format!("Subject: {subject}\r\n\r\n{}", format!("{LINE}\r\n").repeat(self.lines));
        let file = cluster.path().join("message");
        std::fs::write(&file, &message).unwrap();

        let mut command = match self.program {
            Program::OpenSsl => return self.converse(self.openssl(server), &message),
            Program::GnuTls => return self.converse(self.gnutls(server), &message),
            Program::JavaMail => self.java(cluster, server, subject),
            Program::Swaks => self.swaks(server),
            Program::Msmtp => self.msmtp(server),
            Program::Curl => self.curl(server),
            Program::PowerShell => self.powershell(cluster, server, subject),
        };
        let output = command.stdin(std::fs::File::open(file).unwrap()).current_dir(cluster.path()).output().unwrap();
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(()) } else { Err(said) }
    }

    fn is_implicit(&self) -> bool {
        self.port == 465
    }

    fn openssl(&self, server: SocketAddr) -> Command {
        let offer = self.tls.unwrap();
        let mut command = Command::new("openssl");
        command.args(["s_client", "-quiet", "-connect", &server.to_string(), "-cipher", &offer.ciphers()]);
        command.args(["-min_protocol", &offer.protocol(), "-max_protocol", &offer.protocol()]);
        if !self.is_implicit() {
            command.args(["-starttls", "smtp"]);
        }
        command
    }

    fn gnutls(&self, server: SocketAddr) -> Command {
        let mut command = Command::new("gnutls-cli");
        command.args(["--insecure", "--logfile=/dev/null", "--priority", &self.tls.unwrap().priority()]);
        if !self.is_implicit() {
            command.arg("--starttls-proto=smtp");
        }
        command.arg(server.to_string());
        command
    }

    /// Speaks SMTP through a program that has only TLS.
    fn converse(&self, mut command: Command, message: &str) -> Result<(), String> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut input = child.stdin.take().unwrap();
        let replies = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
        let mut replies = replies.filter(|line| line.get(3..4) == Some(" ") && !line.starts_with("220"));
        let mut lines = vec!["EHLO device.example".to_owned()];
        lines.extend(
            self.login.map(|[_, user, password]| format!("AUTH PLAIN {}", base64(format!("\0{user}\0{password}")))),
        );
        lines.extend(["MAIL FROM:<scan@corp.example>", "RCPT TO:<a@partner.example>", "DATA"].map(str::to_owned));
        lines.push(format!("{message}."));

        let result = lines.iter().try_for_each(|line| {
            input.write_all(format!("{line}\r\n").as_bytes()).map_err(|error| error.to_string())?;
            let reply = replies.next().ok_or("no reply")?;
            if reply.starts_with(['2', '3']) { Ok(()) } else { Err(reply) }
        });
        child.kill().unwrap();
        child.wait().unwrap();
        result
    }

    fn java(&self, cluster: &TestCluster, server: SocketAddr, subject: &str) -> Command {
        let mut properties = vec![format!("port={}", server.port())];
        if let Some(offer) = self.tls {
            properties.push(if self.is_implicit() { "ssl.enable=true" } else { "starttls.required=true" }.to_owned());
            properties.push(format!("ssl.protocols={}", offer.protocol()));
            properties.push(format!("ssl.ciphersuites={}", offer.java));
        }
        let [mechanism, user, password] = self.login.unwrap_or_default();
        properties.extend(self.login.map(|_| format!("auth.mechanisms={mechanism}")));

        let mut command = Command::new("java");
        command.args(["-XX:TieredStopAtLevel=1", "-Djava.security.properties=java.security", "-cp"]);
        command.arg(format!("{}:{}", JAVA_MAIL.join(":"), cluster.path().display()));
        command.args(properties.iter().map(|property| format!("-Dmail.smtp.{property}")));
        command.args(["OldDevice", subject, &self.lines.to_string(), user, password]);
        command
    }

    fn swaks(&self, server: SocketAddr) -> Command {
        let mut command = Command::new("swaks");
        command.args(["--server", &server.to_string(), "--helo", "device.example", "--data", "-"]);
        command.args(["--from", "scan@corp.example", "--to", "a@partner.example"]);
        if let Some(offer) = self.tls {
            command.arg(if self.is_implicit() { "--tls-on-connect" } else { "--tls" });
            command.args(["--tls-protocol", &offer.protocol().to_lowercase().replace('.', "_")]);
            command.args(["--tls-cipher", &offer.ciphers()]);
        }
        if let Some([mechanism, user, password]) = self.login {
            command.args(["--auth", mechanism, "--auth-user", user, "--auth-password", password]);
        }
        command
    }

    fn msmtp(&self, server: SocketAddr) -> Command {
        let mut command = Command::new("msmtp");
        command.args(["--file=/dev/null", "--host=127.0.0.1", "--from=scan@corp.example", "--set-from-header=off"]);
        command.arg(format!("--port={}", server.port()));
        if let Some(offer) = self.tls {
            command.args(["--tls=on", "--tls-certcheck=off", &format!("--tls-priorities={}", offer.priority())]);
            command.arg(if self.is_implicit() { "--tls-starttls=off" } else { "--tls-starttls=on" });
        }
        if let Some([mechanism, user, password]) = self.login {
            command.args([format!("--auth={}", mechanism.to_lowercase()), format!("--user={user}")]);
            command.arg(format!("--passwordeval=echo '{password}'"));
        }
        command.arg("a@partner.example");
        command
    }

    fn curl(&self, server: SocketAddr) -> Command {
        let mut command = Command::new("curl");
        command.args(["--silent", "--show-error", "--noproxy", "*", "--upload-file", "-"]);
        command.args(["--mail-from", "scan@corp.example", "--mail-rcpt", "a@partner.example"]);
        if let Some(offer) = self.tls {
            command.args(["--ssl-reqd", "--insecure", &format!("--tlsv{}", offer.version), "--tls-max", offer.version]);
            command.args(["--ciphers", &offer.ciphers()]);
        }
        if let Some([mechanism, user, password]) = self.login {
            command.args(["--user", &format!("{user}:{password}"), "--login-options", &format!("AUTH={mechanism}")]);
        }
        command.arg(format!("{}://{server}/device.example", if self.is_implicit() { "smtps" } else { "smtp" }));
        command
    }

    /// It has no implicit TLS, checks the certificate, and chooses its mechanism itself.
    fn powershell(&self, cluster: &TestCluster, server: SocketAddr, subject: &str) -> Command {
        let mut command = powershell().unwrap();
        let mut script = format!(
            "Send-MailMessage -ErrorAction Stop -WarningAction Ignore -SmtpServer localhost -Port {} -Subject '{subject}' \
             -From scan@corp.example -To a@partner.example -Body '{LINE}'",
            server.port()
        );
        if let Some(offer) = self.tls {
            let (protocol, file) = (offer.protocol(), cluster.path().join("openssl.cnf"));
            let settings =
                format!("MinProtocol = {protocol}\nMaxProtocol = {protocol}\nCipherString = {}", offer.ciphers());
            std::fs::write(
                &file,
                format!("openssl_conf = a\n[a]\nssl_conf = b\n[b]\nsystem_default = c\n[c]\n{settings}\n"),
            )
            .unwrap();
            command.env("OPENSSL_CONF", file).env("SSL_CERT_FILE", cluster.authority());
            script.push_str(" -UseSsl");
        }
        if let Some([_, user, password]) = self.login {
            let password = format!("ConvertTo-SecureString -AsPlainText '{password}'");
            script.push_str(&format!(" -Credential ([pscredential]::new('{user}', ({password})))"));
        }
        command.arg(script);
        command
    }
}
