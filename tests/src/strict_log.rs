//! Parses log lines strictly. Most JSON parsers keep only the last value of a key that occurs twice, so a field could
//! hide the level or time of its line. A panic of a task leaves its process running, and shows only in the log.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::error::Category;

use crate::harm::Harm;

/// Fails the test if the log of a process has a panic, as Rust's runtime prints it. In a test that is failing already,
/// it only notes the harm.
pub fn demand_no_panic(name: &str, log: &str) {
    let Some(line) = first_panic(log) else { return };
    Harm::Panic.note();
    eprintln!("{name}: {line}");
    assert!(std::thread::panicking(), "{name} has panicked");
}

fn first_panic(log: &str) -> Option<&str> {
    log.lines().find(|line| line.starts_with("thread '") && line.contains(" panicked at "))
}

/// The first JSON line with a key that occurs twice, with the reason. Other lines are ignored: panics are plain text,
/// and a killed process leaves half a line.
pub fn repeated_key(log: &str) -> Option<String> {
    let lines = log.lines().filter(|line| line.starts_with('{'));
    lines
        .filter_map(|line| Some((line, serde_json::from_str::<Strict>(line).err()?)))
        .find_map(|(line, error)| matches!(error.classify(), Category::Data).then(|| format!("{error}: {line}")))
}

/// Any JSON value whose objects have each key once.
struct Strict;

impl<'de> Deserialize<'de> for Strict {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Keys)
    }
}

struct Keys;

impl<'de> Visitor<'de> for Keys {
    type Value = Strict;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Strict, A::Error> {
        let mut seen = BTreeSet::new();
        while let Some((key, Strict)) = map.next_entry::<String, Strict>()? {
            if let Some(twice) = seen.replace(key) {
                return Err(A::Error::custom(format!("the key {twice} occurs twice")));
            }
        }
        Ok(Strict)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Strict, A::Error> {
        while let Some(Strict) = list.next_element()? {}
        Ok(Strict)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Strict, E> {
        Ok(Strict)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Strict, E> {
        Ok(Strict)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Strict, E> {
        Ok(Strict)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Strict, E> {
        Ok(Strict)
    }

    fn visit_str<E>(self, _: &str) -> Result<Strict, E> {
        Ok(Strict)
    }

    fn visit_unit<E>(self) -> Result<Strict, E> {
        Ok(Strict)
    }
}

#[test]
fn a_repeated_key_is_found() {
    let good =
        "{\"level\":\"INFO\",\"list\":[1,-2,0.5,null,true,{\"level\":1}]}\nthread 'main' panicked\n{\"level\":\"IN";
    assert_eq!(repeated_key(good), None);
    let bad = format!("{good}\n{{\"level\":\"WARN\",\"message\":\"m\",\"level\":\"high\"}}\n");
    assert!(repeated_key(&bad).expect("a line").starts_with("the key level occurs twice"));
}

#[test]
fn the_panic_of_a_real_process_is_found() {
    const CHILD: &str = "POSTHOUSE_PANICS";
    assert!(std::env::var_os(CHILD).is_none(), "as the test has asked");

    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    let output = child.args(["--nocapture", "the_panic_of_a_real_process"]).env(CHILD, "1").output().unwrap();
    assert!(first_panic(&String::from_utf8_lossy(&output.stderr)).is_some());
    assert_eq!(first_panic("{\"subject\":\"thread 'main' panicked at noon\"}\n"), None);
}
