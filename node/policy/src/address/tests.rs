#![allow(clippy::unwrap_used)]

use super::*;

fn table(lines: &[(&str, &str)]) -> BTreeMap<String, AddressRule> {
    let rule =
        |to: &str| AddressRule { to: to.split(' ').map(|one| one.parse().unwrap()).collect(), ..Default::default() };
    lines.iter().map(|(key, to)| (key.parse::<RuleKey>().unwrap().to_string(), rule(to))).collect()
}

fn map<'a>(table: &'a BTreeMap<String, AddressRule>, connector: &'a str) -> AddressMap<'a> {
    AddressMap { table, connector, ignores_tags: false, is_own_name: &|domain| domain.as_str() == "n1.corp.example" }
}

fn expanded(table: &BTreeMap<String, AddressRule>, connector: &str, address: &str) -> Result<String, ExpansionError> {
    let results = map(table, connector).expand(&address.parse().unwrap())?.unwrap_or_default().results;
    Ok(results.iter().map(|result| result.mailbox.text()).collect::<Vec<_>>().join(" "))
}

#[test]
fn the_narrowest_pattern_decides() {
    let order = [
        "root@n1.corp.example",
        "root@*.n1.corp.example",
        "root@*.corp.example",
        "root@*",
        "root",
        "@n1.corp.example",
        "@*.corp.example",
        "@*.example",
    ];
    let of_connector = order.iter().chain(&["*"]).map(|pattern| format!("{pattern} on lab"));
    let keys: Vec<String> = of_connector.chain(order.map(str::to_owned)).collect();
    let mut table = table(&keys.iter().map(|key| (key.as_str(), "a@b.test")).collect::<Vec<_>>());
    let address = "ROOT@n1.Corp.example".parse().unwrap();
    assert_eq!(map(&table, "other").find(&address).unwrap().0, order[0]);
    for key in keys {
        assert_eq!(map(&table, "lab").find(&address).unwrap().0, key);
        table.remove(&key);
    }
    assert_eq!(map(&table, "lab").find(&address), None);
}

#[test]
fn patterns_match_nothing_else() {
    let table = table(&[("root", "a@b.test"), ("@old.example", "a@b.test"), ("x@*.corp.example", "a@b.test")]);
    for address in ["root@corp.example", "a@sub.old.example", "x@notcorp.example", "\"@old.example\"@localhost"] {
        assert_eq!(expanded(&table, "", address).unwrap(), "", "{address}");
    }
    assert_eq!(expanded(&table, "", "root@localhost").unwrap(), "a@b.test");
}

#[test]
fn results_are_looked_up_again() {
    let table = table(&[
        ("@old.example", "@corp.example"),
        ("team@corp.example", "team@corp.example Anna@corp.example ops@corp.example"),
        ("ops@corp.example", "anna@corp.example pager@sms.example"),
        ("@catch.example", "a@catch.example b@catch.example"),
        ("* on lab", "ops@corp.example"),
    ]);
    for (connector, address, results) in [
        ("", "Bob@old.example", "Bob@corp.example"),
        ("", "team@old.example", "team@corp.example Anna@corp.example pager@sms.example"),
        ("", "a@catch.example", "a@catch.example b@catch.example"),
        ("lab", "team@old.example", "ops@corp.example"),
    ] {
        assert_eq!(expanded(&table, connector, address).unwrap(), results);
    }
}

#[test]
fn every_expansion_ends() {
    let circle = table(&[("@a.example", "@b.example"), ("x@b.example", "y@a.example x@a.example")]);
    assert!(matches!(expanded(&circle, "", "x@a.example"), Err(ExpansionError::Circle(_))));
    let names: Vec<String> = (0..=1001).map(|number| format!("n{number}@a.example")).collect();
    let chain = table(&names.windows(2).take(11).map(|pair| (&*pair[0], &*pair[1])).collect::<Vec<_>>());
    assert_eq!(expanded(&chain, "", &names[1]).unwrap(), names[11]);
    assert!(matches!(expanded(&chain, "", &names[0]), Err(ExpansionError::TooDeep(_))));
    let wide = table(&[("most@a.example", &names[..1000].join(" ")), ("all@a.example", "most@a.example b@a.example")]);
    assert_eq!(expanded(&wide, "", "most@a.example").unwrap().split(' ').count(), 1000);
    assert_eq!(expanded(&wide, "", "all@a.example"), Err(ExpansionError::TooMany));
}

#[test]
fn wrong_patterns_and_targets_are_refused() {
    for text in ["", "@", "@*", "ro*t@a.example", "a@b*.example", "/^root@.*/", "a b", "a@b@c", "\"a\"@b.example"] {
        assert!(text.parse::<AddressPattern>().is_err(), "{text}");
    }
    for text in ["", "root", "*@a.example", "@*.a.example", "|/bin/true", "a@b.example, c@b.example"] {
        assert!(text.parse::<Target>().is_err(), "{text}");
    }
    assert_eq!("*@Bücher.example on a b".parse::<RuleKey>().unwrap().to_string(), "@xn--bcher-kva.example on a b");
}

#[test]
fn a_tag_is_ignored_only_if_that_is_on() {
    let rule =
        |(key, to): (&str, &str)| (key.to_owned(), AddressRule { to: vec![to.parse().unwrap()], ..Default::default() });
    let table = BTreeMap::from(
        [
            ("sales@old.example", "team@corp.example"),
            ("sales+us@old.example", "us@corp.example"),
            ("kim@old.example", "@far.example"),
            ("@old.example", "rest@corp.example"),
        ]
        .map(rule),
    );
    for (name, ignores_tags, result, is_granted) in [
        ("Sales+EU+1", true, "team@corp.example", true),
        ("sales+eu", false, "rest@corp.example", true),
        ("sales+us", true, "us@corp.example", true),
        ("+sales", true, "rest@corp.example", true),
        ("kim", true, "kim@far.example", true),
        ("kim+x", true, "kim+x@far.example", false),
    ] {
        let found =
            AddressMap { ignores_tags, ..map(&table, "") }.expand(&format!("{name}@old.example").parse().unwrap());
        assert_eq!(found.unwrap().unwrap().results, [AliasResult { mailbox: result.parse().unwrap(), is_granted }]);
    }
}
