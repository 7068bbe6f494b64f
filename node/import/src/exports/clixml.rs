//! What PowerShell's `Export-Clixml` writes ([MS-PSRP] §2.2.5): objects with properties, each a simple value, a list or
//! another object. Of another object only the text counts that PowerShell would show.

use std::collections::{BTreeMap, HashMap};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::record::{Field, Record};
use super::xml::Element;

/// Lists in lists; deeper ones are references to themselves.
const DEPTH_MAX: usize = 4;
/// Elements that contain the items of a list.
const LISTS: [&str; 4] = ["LST", "STK", "QUE", "IE"];

/// The objects of a document, or `None` if it is not from `Export-Clixml`.
pub(super) fn records(file: &str, document: &Element) -> Option<Vec<Record>> {
    let root = document.child("Objs")?;
    let objects = Objects::of(root);
    let mut records = Vec::new();
    // `Export-Clixml -InputObject` writes several objects as one list.
    let mut waiting: Vec<&Element> = root.children.iter().rev().collect();
    while let Some(element) = waiting.pop() {
        if let Some(items) = items(element) {
            waiting.extend(items.iter().rev());
            continue;
        }
        let fields = objects.properties(element);
        if !fields.is_empty() {
            records.push(Record::new(format!("{file}:{}", element.line), fields));
        }
    }
    Some(records)
}

/// The items of a list; `None` if the element is no list.
fn items(element: &Element) -> Option<&Vec<Element>> {
    element.children.iter().find(|child| LISTS.contains(&child.name.as_str())).map(|list| &list.children)
}

/// Objects by their number. An object that occurs again is written as its number only.
struct Objects<'a>(HashMap<&'a str, &'a Element>);

impl<'a> Objects<'a> {
    fn of(root: &'a Element) -> Self {
        let (mut found, mut waiting) = (HashMap::new(), vec![root]);
        while let Some(element) = waiting.pop() {
            if let Some(number) = element.attribute("RefId").filter(|_| element.name == "Obj") {
                found.insert(number, element);
            }
            waiting.extend(&element.children);
        }
        Self(found)
    }

    fn properties(&self, object: &Element) -> BTreeMap<String, Field> {
        // Exchange adds each object once more, in a form of its own.
        let values = named(object).filter(|(name, _)| *name != "SerializationData");
        values.filter_map(|(name, value)| Some((name.to_ascii_lowercase(), self.field(value, 0)?))).collect()
    }

    fn field(&self, value: &Element, depth: usize) -> Option<Field> {
        match value.name.as_str() {
            // An encrypted text is a password.
            "Nil" | "SS" => None,
            "Ref" if depth < DEPTH_MAX => self.field(self.0.get(value.attribute("RefId")?)?, depth + 1),
            "Obj" if depth < DEPTH_MAX => self.object(value, depth),
            "Ref" | "Obj" => Some(Field::Object),
            "BA" => {
                let bytes = STANDARD.decode(value.text.trim()).ok()?;
                Some(Field::List(bytes.iter().map(ToString::to_string).collect()))
            }
            _ => Some(Field::of(&unescaped(&value.text))),
        }
    }

    fn object(&self, object: &Element, depth: usize) -> Option<Field> {
        if let Some(items) = items(object) {
            let mut texts = Vec::new();
            for item in items {
                match self.field(item, depth + 1) {
                    Some(Field::Text(text)) => texts.push(text),
                    Some(Field::List(list)) => texts.extend(list),
                    Some(Field::Object) => return Some(Field::Object),
                    None => {}
                }
            }
            return Some(Field::List(texts));
        }
        let shown = object.child("ToString").map(|text| Field::of(&unescaped(&text.text)));
        // A login and a binding of IIS are shown as the name of their type.
        let text = |wanted: &str| Some(unescaped(&named(object).find(|(name, _)| *name == wanted)?.1.text));
        let user = || text("UserName").map(|user| Field::of(&user));
        let binding = || Some(Field::Text(format!("{}:{}:", text("IP")?, text("Port")?)));
        Some(shown.filter(|shown| *shown != Field::Object).or_else(user).or_else(binding).unwrap_or(Field::Object))
    }
}

/// The properties of an object with their names.
fn named(object: &Element) -> impl Iterator<Item = (&str, &Element)> {
    let groups = object.children.iter().filter(|child| matches!(child.name.as_str(), "Props" | "MS"));
    groups.flat_map(|group| &group.children).filter_map(|value| Some((value.attribute("N")?, value)))
}

/// `_x000A_` stands for a character that XML does not have, or that is a line end.
fn unescaped(text: &str) -> String {
    let (mut units, mut rest): (Vec<u16>, &str) = (Vec::new(), text);
    while let Some((before, code)) = rest.split_once("_x") {
        units.extend(before.encode_utf16());
        let unit = code.get(..5).and_then(|code| u16::from_str_radix(code.strip_suffix('_')?, 16).ok());
        match unit {
            Some(unit) => units.push(unit),
            None => units.extend("_x".encode_utf16()),
        }
        rest = if unit.is_some() { code.get(5..).unwrap_or_default() } else { code };
    }
    units.extend(rest.encode_utf16());
    String::from_utf16_lossy(&units)
}
