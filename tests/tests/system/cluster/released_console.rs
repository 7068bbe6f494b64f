//! The JSON API and the console's addresses of the previous release still answer, on the cluster that it stored.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeMap;
use std::mem::discriminant;

use posthouse_tests::clients::visitor::{Page, Visitor};
use serde_json::Value;

use super::released::Released;
use super::released_breaks::{is_break, is_removed};
use super::released_output::assert_columns;

impl Released {
    /// A browser at `n1`.
    fn visitor(&self) -> Visitor {
        let mut visitor = Visitor::new(0, self.path("ca.pem").into());
        visitor.origin = "http://127.0.0.1:28441".to_owned();
        visitor
    }

    /// A call with the token that the samples were made with.
    fn call(&self, name: &str, request: &str) -> Page {
        let context = std::fs::read_to_string(self.path("tickets.toml")).unwrap();
        let token = context.lines().find_map(|line| line.strip_prefix("token = ")).unwrap().trim_matches('"');
        let options = ["-H", &format!("Authorization: Bearer {token}"), "--data-binary", request];
        self.visitor().request(&format!("/api/v1/{name}"), &options)
    }

    /// The refusal of an unknown field lists the known fields, and changes nothing.
    pub(super) fn calls_take_their_fields(&self) {
        for line in self.list("api-calls.txt").lines() {
            let mut words = line.split_whitespace();
            let name = words.next().unwrap();
            let page = self.call(name, r#"{"no_such_field":1}"#);
            page.has(400, &["unknown field `no_such_field`"]);
            for field in words.filter(|field| !is_removed(name, field)) {
                assert!(page.body.contains(&format!("`{field}`")), "{name}: {field}: {}", page.body);
            }
        }
    }

    pub(super) fn calls_answer_with_their_fields(&self) {
        let samples: BTreeMap<String, Value> = serde_json::from_str(&self.list("api-samples.json")).unwrap();
        let mut lost = Vec::new();
        for (name, sample) in &samples {
            let page = self.call(name, &sample["request"].to_string());
            assert_eq!(page.status, 200, "{name}: {}", page.body);
            lost.extend(missing(&serde_json::from_str(&page.body).unwrap(), &sample["reply"], name));
        }
        assert_eq!(lost, Vec::<String>::new());
    }

    pub(super) fn description_has_its_parts(&self) {
        let now = serde_json::from_str(&self.visitor().get("/api/v1/openapi.json").body).unwrap();
        assert_described(&now, &serde_json::from_str(&self.list("openapi.json")).unwrap(), "");
    }

    pub(super) fn console_addresses_answer(&self) {
        let signed_in = |role: &str| {
            let (user, password) = (format!("console.{role}@corp.example"), format!("Kept.Console.{role}.1"));
            let mut visitor = self.visitor();
            visitor.submit("/sign-in", &[("user", &user), ("password", &password)]).has(303, &[]);
            visitor.get("/").has(200, &[&user]);
            visitor
        };
        let [.., admin] = ["viewer", "helpdesk", "operator", "admin"].map(signed_in);
        let mut headings = self.console_headings();
        for line in self.list("console.txt").lines() {
            let (status, address) = line.split_once(' ').unwrap();
            let page = admin.get(address);
            // This address leads to the provider of OpenID, which does not run.
            let is_answered = if status == "any" { page.status != 404 } else { page.status.to_string() == status };
            assert!(is_answered, "{address}: {} instead of {status}: {}", page.status, page.text());
            if let Some(heading) = headings.remove(address) {
                assert_columns(&page.body, &heading, address);
            }
        }
        assert_eq!(headings, BTreeMap::new());
    }
}

/// Checks that a part of the OpenAPI description has all that it had. Its sentences may change.
fn assert_described(now: &Value, then: &Value, place: &str) {
    match then {
        Value::Object(fields) => {
            assert!(now.is_object(), "{place} is gone");
            for (name, then) in fields {
                let is_sentence = then.is_string() && ["description", "summary"].contains(&name.as_str());
                if !is_sentence && !is_break(name) && !is_removed(place, name) {
                    assert_described(&now[name], then, &format!("{place}/{name}"));
                }
            }
        }
        Value::Array(names) if ["/required", "/enum", "/x-extensible-enum"].iter().any(|set| place.ends_with(set)) => {
            assert!(names.iter().all(|name| now.as_array().is_some_and(|now| now.contains(name))), "{place}: {now}");
        }
        Value::Array(items) => {
            for (index, then) in items.iter().enumerate() {
                assert_described(&now[index], then, &format!("{place}/{index}"));
            }
        }
        _ => assert_eq!(now, then, "{place}"),
    }
}

/// The fields of `then` that `now` lacks, or has with another type. The first entry of a list is compared with the entry
/// that is most like it.
fn missing(now: &Value, then: &Value, place: &str) -> Vec<String> {
    match (now, then) {
        (Value::Object(now), Value::Object(then)) => {
            let of_field = |(name, then)| {
                let place = format!("{place}.{name}");
                now.get(name).map_or_else(|| vec![place.clone()], |now| missing(now, then, &place))
            };
            then.iter().filter(|(name, _)| !is_break(name)).flat_map(of_field).collect()
        }
        (Value::Array(now), Value::Array(then)) if !then.is_empty() => {
            let best = now.iter().map(|now| missing(now, &then[0], place)).min_by_key(Vec::len);
            best.unwrap_or_else(|| vec![format!("{place} is empty")])
        }
        _ if then.is_null() || discriminant(now) == discriminant(then) => Vec::new(),
        _ => vec![format!("{place} is {now}")],
    }
}
