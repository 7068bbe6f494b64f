//! A person at the console, with a browser without script. Requests with options, and requests to other addresses
//! than `https://localhost`, are made by curl. The others are many, and need no process.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use regex::Regex;

use super::wire::{Trust, Wire};
use crate::TestCluster;

const SAME_ORIGIN: &str = "Sec-Fetch-Site: same-origin";
/// Lines of a node file that switch the console on.
pub const CONSOLE: &str = "[console]\nlisten = \"{console}\"\n";

#[derive(Clone)]
pub struct Visitor {
    /// `https://localhost:PORT`.
    pub origin: String,
    /// The address that requests come from.
    source: String,
    pub cookies: BTreeMap<String, String>,
    authority: PathBuf,
}

/// The answer to one request.
#[derive(Debug)]
pub struct Page {
    pub status: u16,
    pub head: String,
    pub body: String,
}

impl TestCluster {
    /// Somebody who is not signed in, at one node.
    pub fn stranger(&self, node: usize) -> Visitor {
        Visitor::new(self.nodes[node].console.port(), self.authority())
    }

    /// The secret of the link that a command prints.
    #[track_caller]
    pub fn link(&self, line: &str) -> String {
        let said = self.own_ctl(0).says(line, 0, &["#PH"]);
        said.split_once('#').unwrap().1.split_whitespace().next().unwrap().to_owned()
    }

    /// A new person who has accepted an invitation at the first node, with the password [`password`].
    pub fn invited(&self, name: &str, role: &str) -> Visitor {
        let (link, mut visitor) = (self.link(&format!("user invite {name} --role {role}")), self.stranger(0));
        let chosen = password(name);
        visitor.submit("/invitation", &[("link", &link), ("password", &chosen), ("again", &chosen)]).has(303, &[]);
        visitor
    }
}

pub fn password(name: &str) -> String {
    format!("{name} has a long password")
}

impl Visitor {
    /// `authority` has signed the certificate of the console.
    pub fn new(port: u16, authority: PathBuf) -> Self {
        Self {
            origin: format!("https://localhost:{port}"),
            source: "127.0.0.1".to_owned(),
            cookies: BTreeMap::new(),
            authority,
        }
    }

    /// The same browser at another node. Cookies do not depend on the port.
    #[must_use]
    pub fn at(&self, cluster: &TestCluster, node: usize) -> Self {
        Self { origin: cluster.stranger(node).origin, ..self.clone() }
    }

    #[must_use]
    pub fn coming_from(self, source: &str) -> Self {
        Self { source: source.to_owned(), ..self }
    }

    pub fn get(&self, path: &str) -> Page {
        self.exchange("GET", path, "\r\n").unwrap_or_else(|| self.request(path, &[]))
    }

    /// Sends a form as a page of the console does. For `step=confirm` of a change it sends the form, and then the review.
    pub fn post(&self, path: &str, fields: &[(&str, &str)]) -> Page {
        by_review(path, fields, |fields, _| self.post_once(path, fields))
    }

    /// Presses the button `step` of a change's page after typing these fields.
    pub fn press(&self, page: &Page, step: &str, typed: &[(&str, &str)]) -> Page {
        let untouched = page.untouched();
        let untouched = untouched.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let kept = untouched.filter(|(name, _)| typed.iter().all(|(other, _)| other != name));
        let fields = Vec::from_iter(kept.chain(typed.iter().copied()).chain([("step", step)]));
        self.post_once(&page.all("action=\"(/change/[^\"]*)")[0], &fields)
    }

    /// One request.
    pub fn post_once(&self, path: &str, fields: &[(&str, &str)]) -> Page {
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let kind = "Content-Type: application/x-www-form-urlencoded";
        let rest = format!("{SAME_ORIGIN}\r\n{kind}\r\nContent-Length: {}\r\n\r\n{form}", form.len());
        self.exchange("POST", path, &rest).unwrap_or_else(|| self.post_with(path, fields, &["-H", SAME_ORIGIN]))
    }

    /// Sends a form with these options of curl.
    pub fn post_with(&self, path: &str, fields: &[(&str, &str)], options: &[&str]) -> Page {
        let fields: Vec<String> = fields.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let data = fields.iter().flat_map(|field| ["--data-urlencode", field]);
        self.request(path, &data.chain(["-X", "POST"]).chain(options.iter().copied()).collect::<Vec<_>>())
    }

    /// Sends a form with these files in its field `files`.
    pub fn upload(&self, path: &str, fields: &[(&str, &str)], files: &[PathBuf]) -> Page {
        by_review(path, fields, |fields, is_form| self.upload_once(path, fields, if is_form { files } else { &[] }))
    }

    fn upload_once(&self, path: &str, fields: &[(&str, &str)], files: &[PathBuf]) -> Page {
        let dir = tempfile::tempdir().unwrap();
        // The hidden fields of a review are too long for arguments.
        let fields = fields.iter().enumerate().map(|(index, (name, value))| {
            let file = dir.path().join(index.to_string());
            std::fs::write(&file, value).unwrap();
            format!("{name}=<{}", file.display())
        });
        let parts: Vec<String> = fields.chain(files.iter().map(|file| format!("files=@{}", file.display()))).collect();
        let parts = parts.iter().flat_map(|part| ["-F", part]);
        self.request(path, &parts.chain(["-H", SAME_ORIGIN]).collect::<Vec<_>>())
    }

    /// Like [`Self::post`], and keeps the cookie of the answer.
    pub fn submit(&mut self, path: &str, fields: &[(&str, &str)]) -> Page {
        let page = self.post(path, fields);
        self.keep(&page);
        page
    }

    pub fn keep(&mut self, page: &Page) {
        if let Some((name, value)) = page.header("set-cookie").split(';').next().unwrap().split_once('=') {
            self.cookies.insert(name.to_owned(), value.to_owned());
        }
    }

    /// A request with these options of curl.
    pub fn request(&self, path: &str, options: &[&str]) -> Page {
        let mut curl = Command::new("curl");
        curl.args(["-sSig4", "--noproxy", "*", "--max-time", "70", "--interface", &self.source, "-H", "Expect:"]);
        curl.arg("--cacert").arg(&self.authority).args(["-H", &self.cookie_field()]);
        let output = curl.args(options).arg(format!("{}{path}", self.origin)).output().unwrap();
        Page::parse(&output.stdout).unwrap_or_else(|| panic!("{path}: {}", String::from_utf8_lossy(&output.stderr)))
    }

    /// A request without curl; `rest` follows its first header fields. `None` if the origin needs curl.
    fn exchange(&self, method: &str, path: &str, rest: &str) -> Option<Page> {
        let answer = self.begin(method, path, rest)?.until_closed(Duration::from_secs(70));
        Some(answer.and_then(|answer| Page::from_wire(&answer)).unwrap_or_else(|| panic!("{path}: no whole answer")))
    }

    /// Asks for a file, and leaves the reading to the caller.
    pub fn begin_download(&self, path: &str) -> Wire {
        self.begin("GET", path, "\r\n").unwrap()
    }

    fn begin(&self, method: &str, path: &str, rest: &str) -> Option<Wire> {
        let port: u16 = self.origin.strip_prefix("https://localhost:").filter(|_| path.is_ascii())?.parse().ok()?;
        let (target, cookies) = (path.split('#').next()?, self.cookie_field());
        let wire = Wire::connect(self.source.parse().unwrap(), SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let mut wire = wire.and_then(|wire| wire.shake_hands(&Trust::of(&self.authority))).expect(path);
        // The console may refuse a request before it has read all of it.
        _ = wire.send(format!(
            "{method} {target} HTTP/1.1\r\nHost: localhost:{port}\r\nConnection: close\r\n{cookies}\r\n{rest}"
        ));
        Some(wire)
    }

    fn cookie_field(&self) -> String {
        let cookies: Vec<String> = self.cookies.iter().map(|(name, value)| format!("{name}={value}")).collect();
        format!("Cookie: {}", cookies.join("; "))
    }
}

/// Sends `fields`. If they confirm a change without coming from its review, it asks for the review first, and confirms
/// that as it is rendered. `send` also gets whether the request is the first.
pub fn by_review(path: &str, fields: &[(&str, &str)], send: impl Fn(&[(&str, &str)], bool) -> Page) -> Page {
    const CONFIRM: (&str, &str) = ("step", "confirm");
    let lacks_review = fields.contains(&CONFIRM) && fields.iter().all(|(name, _)| *name != "reviewed");
    if !path.starts_with("/change/") || !lacks_review {
        return send(fields, true);
    }
    let review = send(&[&[("step", "review")], fields].concat(), true);
    if !review.body.contains("value=\"confirm\"") {
        return review;
    }
    let shown = review.untouched();
    send(&Vec::from_iter(shown.iter().map(|(name, value)| (name.as_str(), value.as_str())).chain([CONFIRM])), false)
}

fn unescaped(html: &str) -> String {
    html.replace("&quot;", "\"").replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&")
}

impl Page {
    fn parse(answer: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(answer);
        let (head, body) = text.split_once("\r\n\r\n")?;
        Some(Self { status: head[9..12].parse().unwrap(), head: head.to_owned(), body: body.to_owned() })
    }

    /// An answer as it came over the wire. `None` if its last chunk is missing.
    pub fn from_wire(answer: &[u8]) -> Option<Self> {
        let page = Self::parse(answer)?;
        if page.header("transfer-encoding") != "chunked" {
            return Some(page);
        }
        let mut rest = &answer[page.head.len() + 4..];
        let mut body = Vec::new();
        loop {
            let line_end = rest.windows(2).position(|two| two == b"\r\n")?;
            let length = usize::from_str_radix(str::from_utf8(&rest[..line_end]).unwrap(), 16).unwrap();
            if length == 0 {
                return Some(Self { body: String::from_utf8(body).unwrap(), ..page });
            }
            let chunk = rest.get(line_end + 2..line_end + 2 + length)?;
            body.extend_from_slice(chunk);
            rest = rest.get(line_end + length + 4..)?;
        }
    }

    /// The value of a header field; empty if it is absent.
    pub fn header(&self, name: &str) -> &str {
        let mut fields = self.head.lines().filter_map(|line| line.split_once(": "));
        fields.find(|(own, _)| own.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value)
    }

    /// What a person reads.
    pub fn text(&self) -> String {
        // Without optimisation, a regular expression takes longer for a page than the node.
        let (mut text, mut rest, mut has_break) = (String::new(), self.body.as_str(), false);
        while let Some((words, after)) = rest.split_once('<')
            && let Some((tag, after)) = after.split_once('>')
        {
            text.push_str(words);
            has_break &= words.is_empty();
            let is_inline =
                matches!(tag.trim_start_matches('/').split(' ').next(), Some("bdi" | "strong" | "span" | "time"));
            if !is_inline && !has_break {
                text.push('\n');
                has_break = true;
            }
            rest = after;
        }
        unescaped(&(text + rest))
    }

    /// Checks the status, and parts that the text must have.
    #[track_caller]
    pub fn has(&self, status: u16, parts: &[&str]) -> &Self {
        let text = self.text();
        assert_eq!(self.status, status, "{}\n{text}", self.head);
        parts.iter().for_each(|part| assert!(text.contains(part), "no {part:?} in:\n{text}"));
        self
    }

    /// The first group of each match in the HTML.
    pub fn all(&self, pattern: &str) -> Vec<String> {
        Regex::new(pattern).unwrap().captures_iter(&self.body).map(|found| unescaped(&found[1])).collect()
    }

    /// The fields that a browser sends with a form in which nothing was touched.
    pub fn untouched(&self) -> Vec<(String, String)> {
        let controls = self.all("(?s)(<input [^>]*name=\"[^>]*>|<select .*?</select>|<textarea .*?</textarea>)");
        let field = |control: &String| {
            let part = |from: &str, to: &str| Some(control.split_once(from)?.1.split_once(to)?.0.to_owned());
            let value = match &control[1..6] {
                "input" => part(" value=\"", "\""),
                "texta" => part(">", "</textarea>"),
                _ => match control.split_once("\" selected") {
                    Some((before, _)) => before.rsplit('"').next().map(str::to_owned),
                    None => part("<option value=\"", "\""),
                },
            };
            (part(" name=\"", "\"").unwrap(), value.unwrap_or_default())
        };
        let is_sent = |control: &&String| {
            control.contains(" checked")
                || !["type=\"checkbox\"", "type=\"radio\""].iter().any(|kind| control.contains(kind))
        };
        controls.iter().filter(is_sent).map(field).filter(|(name, _)| name != "q").collect()
    }

    /// The commands of the page or change itself, without the remedies of warnings.
    pub fn commands(&self) -> Vec<String> {
        let body =
            Regex::new("(?s)<details class=\"shell.*?</details>").unwrap().replace_all(&self.body, "").into_owned();
        Self { body, head: String::new(), ..*self }.all_commands()
    }

    /// The commands that it offers to copy, without `posthousectl`.
    pub fn all_commands(&self) -> Vec<String> {
        self.all("data-copy=\"posthousectl ([^\"]*)\"")
    }
}
