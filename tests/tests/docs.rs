//! Checks that pages for engineers and operators match the code: paths exist, ARCHITECTURE.md names every source
//! folder, each decision cited in a comment is listed, and docs/limits.md has the values of the constants that it
//! names. Builds the manual's site and tries it in a browser. The programs' crates test the manual's commands.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use posthouse_tests::tools::tools;
use posthouse_tests::{needs, repository};
use regex::Regex;

/// The files below `dir` whose names end with `ending`, without build output.
fn files(dir: &Path, ending: &str, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            files(&path, ending, found);
        } else if name.ends_with(ending) {
            found.push(path);
        }
    }
}

fn texts(ending: &str) -> BTreeMap<PathBuf, String> {
    let mut found = Vec::new();
    files(&repository(), ending, &mut found);
    found.into_iter().map(|path| (path.clone(), std::fs::read_to_string(&path).unwrap())).collect()
}

#[test]
fn paths_in_the_manual_exist() {
    let path = Regex::new(r"`((?:benches|ctl|deploy|docs|node|proto|tests)/[\w./-]+)`").unwrap();
    for (page, text) in texts(".md") {
        for found in path.captures_iter(&text) {
            assert!(repository().join(&found[1]).exists(), "{}: there is no {}", page.display(), &found[1]);
        }
    }
}

/// The contents are also the navigation of the site.
#[test]
fn the_contents_list_every_page() {
    let (docs, mut pages) = (repository().join("docs"), Vec::new());
    files(&docs, ".md", &mut pages);
    let contents = std::fs::read_to_string(docs.join("README.md")).unwrap();
    let entry = Regex::new(r"(?m)^- \[.+?\]\((.+?)\)").unwrap();
    let listed: BTreeSet<PathBuf> = entry.captures_iter(&contents).map(|found| docs.join(&found[1])).collect();
    pages.retain(|page| !listed.contains(page));
    assert_eq!(pages, [docs.join("README.md")], "add the other pages to docs/README.md");
}

/// The manual states the present. The API's reference says what older records lack.
#[test]
fn only_the_upgrade_page_names_old_versions() {
    let docs = repository().join("docs");
    let exempt = ["upgrading.md", "internals", "api-reference.md", "error-codes.md", "settings.md"];
    // Not a part of an address such as 10.0.1.0, nor the example of a package's version after `=`.
    let old_version = Regex::new(r"(^|[^0-9.=])0\.[1-4]\.0\b").unwrap();
    for (page, text) in texts(".md") {
        if page.starts_with(&docs) && !exempt.iter().any(|name| page.starts_with(docs.join(name))) {
            let line = text.lines().find(|line| old_version.is_match(line));
            assert_eq!(line, None, "{}: move this to docs/upgrading.md", page.display());
        }
    }
}

#[test]
#[ignore = "extended: needs a browser"]
fn links_and_search_of_the_site_work_offline() {
    let (zensical, modules) = (tools().join("venv/bin/zensical"), tools().join("node_modules"));
    needs!(zensical, "node", "chromium", modules.join("playwright-core"));
    let built = tempfile::tempdir().unwrap();
    let run = |command: &mut Command| assert!(command.current_dir(repository()).status().unwrap().success());
    run(Command::new(zensical.with_file_name("python3")).arg("docs/site/build.py").arg(built.path()));
    let site = serde_json::json!({ "origin": format!("file://{}", built.path().display()) }).to_string();
    run(Command::new("node").arg("tests/browser/manual.cjs").env("NODE_PATH", modules).env("POSTHOUSE_SITE", site));
}

/// The comments become the reference of the JSON API.
#[test]
fn each_call_and_field_has_a_comment() {
    let text = std::fs::read_to_string(repository().join("proto/posthouse/v1/admin.proto")).unwrap();
    let declaration = Regex::new(r"^ *rpc |= \d+;").unwrap();
    let lines = text.lines().zip(text.lines().skip(1)).filter(|(above, line)| {
        // A comment at the margin is that of a message.
        let has_comment = line.contains("//") || above.starts_with(' ') && above.trim_start().starts_with("//");
        declaration.find_iter(line).count() > usize::from(has_comment)
    });
    assert_eq!(lines.map(|(_, line)| line).collect::<Vec<_>>(), [""; 0]);
}

/// Entries of a source folder beyond which it no longer shows its parts at a glance.
const FOLDER_ENTRIES_MAX: usize = 25;

/// The folders that have Rust or protobuf sources, each with the number of sources that are not unit tests.
fn source_folders() -> BTreeMap<PathBuf, usize> {
    let (mut sources, mut folders) = (Vec::new(), BTreeMap::new());
    files(&repository(), ".rs", &mut sources);
    files(&repository(), ".proto", &mut sources);
    for source in sources {
        let path = source.strip_prefix(repository()).unwrap();
        let mut modules = path.iter().skip_while(|name| *name != "src").map(|name| name.to_string_lossy());
        let is_unit_test = modules.any(|name| name.trim_end_matches(".rs").ends_with("tests"));
        *folders.entry(path.parent().unwrap().to_owned()).or_default() += usize::from(!is_unit_test);
    }
    folders
}

/// The folders in the index of ARCHITECTURE.md: the first cell of each row, and the subfolders in the second cell.
fn indexed_folders() -> BTreeSet<PathBuf> {
    let page = std::fs::read_to_string(repository().join("ARCHITECTURE.md")).unwrap();
    let (_, index) = page.split_once("## Where to look for what").unwrap();
    let subfolder = Regex::new(r"`([\w/]+)/`").unwrap();
    let mut named = BTreeSet::new();
    for row in index.lines().filter_map(|line| line.strip_prefix("| `")) {
        let (folder, content) = row.split_once('`').unwrap();
        named.insert(PathBuf::from(folder));
        named.extend(subfolder.captures_iter(content).map(|found| Path::new(folder).join(&found[1])));
    }
    named
}

#[test]
fn folders_of_the_architecture_exist() {
    let mut missing = indexed_folders();
    missing.retain(|folder| !repository().join(folder).is_dir());
    assert!(missing.is_empty(), "ARCHITECTURE.md names folders that do not exist: {missing:?}");
}

#[test]
fn the_architecture_names_every_source_folder() {
    let (named, mut left_out) = (indexed_folders(), source_folders());
    // A single module with its tests counts as a file.
    left_out.retain(|folder, sources| *sources > 1 && !named.contains(folder));
    assert!(left_out.is_empty(), "add these folders to ARCHITECTURE.md: {:?}", left_out.keys());
}

#[test]
fn source_folders_are_small() {
    for folder in source_folders().keys() {
        let entries = std::fs::read_dir(repository().join(folder)).unwrap().count();
        assert!(entries <= FOLDER_ENTRIES_MAX, "{} has {entries} entries: group them in subfolders", folder.display());
    }
}

#[test]
fn cited_decisions_are_listed() {
    let page = std::fs::read_to_string(repository().join("docs/internals/decisions.md")).unwrap();
    let cited = Regex::new(r"ADR (\d{4})").unwrap();
    for (path, text) in texts(".rs") {
        for number in cited.captures_iter(&text) {
            let row = Regex::new(&format!(r"(?m)^\| \[?{}\b", &number[1])).unwrap();
            assert!(row.is_match(&page), "{} cites ADR {}, which the decisions lack", path.display(), &number[1]);
        }
    }
}

/// The value of a constant in bytes, milliseconds or units. Parses numbers with `*` and `<<`, and durations.
fn value(name: &str, expression: &str) -> Option<u64> {
    static DURATION: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"^Duration::from_(secs|millis)\((.*)\)$").unwrap());
    let (unit, expression) = match DURATION.captures(expression) {
        Some(found) if &found[1] == "secs" => (1000, found[2].to_owned()),
        Some(found) => (1, found[2].to_owned()),
        None if name.contains("_SECS") => (1000, expression.to_owned()),
        None if name.contains("_HOURS") => (3_600_000, expression.to_owned()),
        None if name.contains("_MIB") => (1 << 20, expression.to_owned()),
        None => (1, expression.to_owned()),
    };
    let number = |text: &str| text.trim().replace('_', "").parse::<u64>().ok();
    expression.split('*').try_fold(unit, |product: u64, factor| match factor.split_once("<<") {
        Some((bits, by)) => product.checked_mul(number(bits)?.checked_shl(number(by)?.try_into().ok()?)?),
        None => product.checked_mul(number(factor)?),
    })
}

/// The quantities in a table cell such as `5 s to 60 s` or `36 MiB`, in the same units.
fn quantities(cell: &str) -> BTreeSet<u64> {
    let quantity = Regex::new(r"(\d[\d,]*)(?: (KiB|MiB|GiB|ms|s|min|h|days)\b)?").unwrap();
    let found = quantity.captures_iter(cell).map(|found| {
        let unit = match found.get(2).map_or("", |unit| unit.as_str()) {
            "KiB" => 1 << 10,
            "MiB" => 1 << 20,
            "GiB" => 1 << 30,
            "s" => 1000,
            "min" => 60_000,
            "h" => 3_600_000,
            "days" => 86_400_000,
            _ => 1,
        };
        found[1].replace(',', "").parse::<u64>().unwrap() * unit
    });
    found.collect()
}

/// The values of the constants in the code, by name.
fn constants() -> BTreeMap<String, BTreeSet<u64>> {
    let mut values: BTreeMap<String, BTreeSet<u64>> = BTreeMap::new();
    for text in texts(".rs").values() {
        for constant in text.split("const ").skip(1) {
            let definition = constant.split(';').next().and_then(|definition| definition.split_once(": "));
            let parts = definition.and_then(|(name, rest)| Some((name, rest.split_once(" =")?.1)));
            if let Some((name, expression)) = parts {
                values.entry(name.to_owned()).or_default().extend(value(name, expression.trim()));
            }
        }
    }
    values
}

#[test]
fn limits_are_those_of_the_code() {
    let constants = constants();
    let page = std::fs::read_to_string(repository().join("docs/limits.md")).unwrap();
    let constant = Regex::new("`([A-Z]+_[A-Z_0-9]+)`").unwrap();
    let mut compared = 0;
    for row in page.lines().filter(|line| line.starts_with("| ")) {
        let cells: Vec<&str> = row.split('|').collect();
        let [_, limit, default, set_by, _] = cells.as_slice() else { panic!("not three cells: {row}") };
        for found in constant.captures_iter(set_by) {
            let Some(values) = constants.get(&found[1]) else { panic!("{limit}: there is no constant {}", &found[1]) };
            assert!(!values.is_disjoint(&quantities(default)), "{limit}: {} is {values:?} in the code", &found[1]);
            compared += 1;
        }
    }
    assert!(compared > 30, "only {compared} limits were found on the page");
}
