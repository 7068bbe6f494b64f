//! Checks which modules may import which. Cargo enforces the rule between crates. Inside a crate, these tests read the
//! paths in every file: they compare the imports with a table, and find circles. Tests may import anything.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use posthouse_tests::repository;
use posthouse_tests::sources::{code, files};
use regex::Regex;

/// The modules of a crate, each with the modules of that crate that it imports.
type Layers = &'static [(&'static str, &'static [&'static str])];

/// The exact imports in each crate with several layers. A new import needs an entry here and a reason in the commit.
const IMPORTS: &[(&str, Layers)] = &[
    (
        "node/core/src",
        &[
            ("accept", &[]),
            ("raft_times", &[]),
            ("config", &["raft_times"]),
            ("pki", &[]),
            ("queue", &["member_calls", "tls"]),
            ("member_calls", &["pki"]),
            ("records", &["member_calls", "tls"]),
            ("health", &["accept"]),
            ("pickup", &["config", "counts", "inbound"]),
            ("raft", &["member_calls", "pki", "raft_times", "tls"]),
            ("telemetry", &["config"]),
            ("tls", &["pki"]),
            ("counts", &["member_calls", "pki", "tls"]),
            ("shadow", &["member_calls", "pki", "queue", "raft", "tls"]),
            ("directory", &["counts", "pki", "raft"]),
            ("inbound", &["config", "counts", "directory", "pki", "records", "telemetry", "tls"]),
            ("rpc", &["accept", "pki", "telemetry"]),
        ],
    ),
    (
        "node/storage/src",
        &[("disk", &[]), ("journal", &["disk"]), ("sums", &["journal"]), ("spool", &["disk", "journal", "sums"])],
    ),
    (
        "node/policy/src",
        &[
            ("address", &[]),
            ("advice", &[]),
            ("backup", &[]),
            ("formation", &["advice"]),
            ("health", &[]),
            ("release", &[]),
            ("secret", &[]),
            ("setting", &[]),
            ("connector", &["address", "advice", "setting"]),
            ("credential", &["connector", "secret", "setting"]),
            ("limits", &["connector", "credential"]),
            ("route", &["advice", "connector", "secret", "setting"]),
            ("shadow", &["connector", "state"]),
            ("state", &["address", "advice", "connector", "credential", "health", "route", "secret", "setting"]),
        ],
    ),
    ("node/smtp/src", &[("mail", &[]), ("proxy_protocol", &[]), ("smtp", &["mail"])]),
];

/// The layers of `node/admin`, the lowest first. A module may import from its own layer and from lower layers.
const ADMIN_LAYERS: [&[&str]; 4] = [
    &["context", "convert", "input", "peers", "problem", "rights", "risk_words", "trial", "words", "write"],
    &["alerts", "cluster", "config", "console", "messages", "quotas", "records", "setup"],
    &["status", "verdict"],
    &["http", "service"],
];

/// Libraries that only one module of `node/core/src` may use.
const OWNS: &[(&str, &str)] = &[("openraft::", "raft"), ("rocksdb::", "raft")];

/// The files that rename. All others replace or move a file with `posthouse_runtime::durable_file`.
const RENAMES: &[&str] = &[
    "node/runtime/src/durable_file.rs",
    // These move whole directories.
    "node/core/src/records/journal/import.rs",
    "node/core/src/records/journal/writer.rs",
    "node/src/app/leave.rs",
    "node/src/app/recover.rs",
    "node/storage/src/disk/wal_backup.rs",
    "node/storage/src/spool/recovery/repair/swap.rs",
    // The sink writes a message while it arrives.
    "node/src/sink/maildir.rs",
];

#[test]
fn modules_import_what_the_table_lists() {
    let mut wrong = Vec::new();
    for (root, layers) in IMPORTS {
        let mut found = Graph::new();
        for (module, imported) in imports(&sources(root)) {
            let Some(top) = module.first() else { continue };
            let others = imported.iter().filter_map(|path| path.first()).filter(|other| *other != top);
            found.entry(vec![top.clone()]).or_default().extend(others.map(|other| vec![other.clone()]));
        }
        for (module, listed) in *layers {
            let listed: BTreeSet<Module> = listed.iter().map(|name| segments(name)).collect();
            match found.remove(&segments(module)) {
                None => wrong.push(format!("{root} has no module {module}: remove it from the table")),
                Some(imported) if imported == listed => {}
                Some(imported) => wrong.push(format!("{root}: {module} imports {imported:?}, not {listed:?}")),
            }
        }
        wrong.extend(found.keys().map(|module| format!("{root}: {} is not in the table", module.join("::"))));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn admin_imports_only_from_lower_layers() {
    let layer = |module: &Module| {
        // The root of the crate exports from all layers.
        let Some(top) = module.first() else { return ADMIN_LAYERS.len() };
        let found = ADMIN_LAYERS.iter().position(|names| names.contains(&top.as_str()));
        found.unwrap_or_else(|| panic!("give {top} its place in ADMIN_LAYERS"))
    };
    let mut wrong = Vec::new();
    for (module, imported) in imports(&sources("node/admin/src")) {
        let own = layer(&module);
        let higher = imported.iter().filter(|other| layer(other) > own);
        wrong.extend(higher.map(|other| format!("{} imports crate::{}", module.join("::"), other.join("::"))));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn admin_imports_in_no_circle() {
    let imports = imports(&sources("node/admin/src"));
    assert_eq!((circle(&imports), circle(&between_siblings(&imports))), (None, None));
}

#[test]
fn libraries_stay_in_the_module_that_names_them() {
    for (module, code) in sources("node/core/src") {
        for (library, owner) in OWNS {
            let is_owner = module.first().is_some_and(|top| top == owner);
            assert!(is_owner || !code.contains(library), "{}: {library} belongs to {owner}", module.join("::"));
        }
    }
}

#[test]
fn the_sink_uses_no_part_of_a_node() {
    for file in files(&repository().join("node/src/sink")) {
        let code = code(&file);
        assert!(
            !["posthouse_core", "posthouse_admin", "crate::app"].iter().any(|part| code.contains(part)),
            "{file:?}"
        );
    }
}

#[test]
fn files_are_replaced_in_one_way() {
    let rename = Regex::new(r"\brename(at\w*)?\(|\.persist\(").unwrap();
    let files = ["node", "ctl"].into_iter().flat_map(|dir| files(&repository().join(dir)));
    let found: BTreeSet<PathBuf> = files.filter(|file| rename.is_match(&code(file))).collect();
    assert_eq!(found, RENAMES.iter().map(|file| repository().join(file)).collect());
}

#[test]
fn files_of_ctl_import_in_no_circle() {
    assert_eq!(circle(&imports(&sources("ctl/src"))), None);
}

#[test]
fn folders_of_ctl_import_in_no_circle() {
    assert_eq!(circle(&between_siblings(&imports(&sources("ctl/src")))), None);
}

#[test]
fn the_console_imports_in_no_circle() {
    let imports = imports(&sources("node/console/src"));
    assert_eq!((circle(&imports), circle(&between_siblings(&imports))), (None, None));
}

#[test]
fn circles_are_found_in_any_spelling() {
    let graph = |files: &[(&str, &str)]| {
        imports(&files.iter().map(|(module, code)| (segments(module), (*code).to_owned())).collect())
    };
    for (back, is_circle) in [
        ("use super::Flags;", true),
        ("use crate::{c::{X, Y}, a::{self as group}};", true),
        ("fn f() { crate::a::run() }", true),
        ("use crate::c; fn f() { c::d::run() }", true),
        ("use crate::c; pub(in crate::a) fn f() { c::run() }", false),
    ] {
        let files = [("a", "mod b; fn run() { b::f() }"), ("a::b", back), ("c", ""), ("c::d", "use crate::a::X;")];
        assert_eq!(circle(&graph(&files)).is_some(), is_circle, "{back}");
    }
    let crossed =
        graph(&[("a::x", "use crate::b::y::Y;"), ("a::y", ""), ("b::x", "use crate::a::y::Y;"), ("b::y", "")]);
    assert_eq!(circle(&crossed), None);
    assert_eq!(circle(&between_siblings(&crossed)).as_deref(), Some("a -> b -> a"));
}

/// A path from the root of a crate: `["commands", "queue"]`.
type Module = Vec<String>;
/// The modules that each module imports.
type Graph = BTreeMap<Module, BTreeSet<Module>>;

fn segments(path: &str) -> Module {
    path.split("::").map(str::to_owned).collect()
}

/// The code of each module of the crate in `root`.
fn sources(root: &str) -> BTreeMap<Module, String> {
    let root = repository().join(root);
    let mut sources = BTreeMap::<Module, String>::new();
    for file in files(&root) {
        let path = file.strip_prefix(&root).unwrap().with_extension("");
        let names = path.iter().map(|name| name.to_string_lossy().into_owned());
        let module = names.filter(|name| !matches!(name.as_str(), "mod" | "lib" | "main")).collect();
        sources.entry(module).or_default().push_str(&code(&file));
    }
    sources
}

/// The files that each file names, in a `use` or in a path in its code. Declaring a module is not an import.
fn imports(sources: &BTreeMap<Module, String>) -> Graph {
    let pattern = Regex::new(r"pub\(in [^)]*\)|\buse (\w+(?:::[^;]*)?);|(\w+(?:::\w+)+)").unwrap();
    let mut graph = Graph::new();
    for (module, code) in sources {
        let imported = graph.entry(module.clone()).or_default();
        // What the file has imported so far, by the name that it has there.
        let mut names = BTreeMap::<String, Module>::new();
        for found in pattern.captures_iter(code) {
            for leaf in found.get(1).or_else(|| found.get(2)).map(|tree| leaves(tree.as_str())).unwrap_or_default() {
                let (path, alias) = leaf.split_once(" as ").map_or((&*leaf, None), |(path, name)| (path, Some(name)));
                let Some(mut path) = absolute(&segments(path), module, &names, sources) else { continue };
                if let Some(name) = alias.or_else(|| path.last().map(String::as_str))
                    && found.get(1).is_some()
                {
                    names.insert(name.to_owned(), path.clone());
                }
                while !sources.contains_key(&path) && path.pop().is_some() {}
                if path != *module {
                    imported.insert(path);
                }
            }
        }
    }
    graph
}

/// The paths in a tree such as `a::{b, c::{d, e}}`.
fn leaves(tree: &str) -> Vec<String> {
    let (mut found, mut prefixes, mut path) = (Vec::new(), Vec::new(), String::new());
    for piece in tree.split_inclusive(['{', '}', ',']) {
        let name = piece.trim_end_matches(['{', '}', ',']).trim();
        if piece.ends_with('{') {
            prefixes.push(path.len());
            path.push_str(name);
            continue;
        }
        if !name.is_empty() {
            found.push(format!("{path}{name}"));
        }
        if piece.ends_with('}') {
            path.truncate(prefixes.pop().unwrap_or_default());
        }
    }
    found
}

/// A `path` in `module` as a path from the root; `None` if it leads out of the crate.
fn absolute(
    path: &[String],
    module: &Module,
    names: &BTreeMap<String, Module>,
    sources: &BTreeMap<Module, String>,
) -> Option<Module> {
    let child = [module, &path[..1]].concat();
    let mut found = match path[0].as_str() {
        "crate" => Vec::new(),
        "self" => module.clone(),
        "super" => module.split_last()?.1.to_vec(),
        _ if sources.contains_key(&child) => child,
        name => names.get(name)?.clone(),
    };
    for name in &path[1..] {
        match name.as_str() {
            "self" => {}
            "super" => drop(found.pop()),
            _ => found.push(name.clone()),
        }
    }
    Some(found)
}

/// The imports between the entries of each folder, where a folder stands for all files below it.
fn between_siblings(graph: &Graph) -> Graph {
    let mut siblings = Graph::new();
    for (from, imported) in graph {
        for to in imported {
            if let Some(depth) = from.iter().zip(to).position(|(left, right)| left != right) {
                siblings.entry(from[..=depth].to_vec()).or_default().insert(to[..=depth].to_vec());
            }
        }
    }
    siblings
}

/// A circle of imports, as `a -> b -> a`.
fn circle(graph: &Graph) -> Option<String> {
    fn visit(graph: &Graph, module: &Module, way: &mut Vec<String>, done: &mut BTreeSet<Module>) -> Option<String> {
        let name = module.join("::");
        if let Some(start) = way.iter().position(|earlier| *earlier == name) {
            return Some(format!("{} -> {name}", way[start..].join(" -> ")));
        }
        if !done.insert(module.clone()) {
            return None;
        }
        way.push(name);
        let found = graph.get(module).into_iter().flatten().find_map(|next| visit(graph, next, way, done));
        way.pop();
        found
    }
    let mut done = BTreeSet::new();
    graph.keys().find_map(|module| visit(graph, module, &mut Vec::new(), &mut done))
}
