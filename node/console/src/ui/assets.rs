//! The style sheet, the script and the icons. They are part of the program, and their addresses change with them.

use std::sync::LazyLock;

use http::{StatusCode, header};
use maud::Html;

use crate::response::{Response, response, set};

/// The only markup that is not escaped.
pub(crate) const ICONS: Html = Html::from_already_escaped_const(include_str!("../../assets/icons.svg"));

pub(crate) const STYLE: &str = "console.css";
pub(crate) const SCRIPT: &str = "console.js";
pub(crate) const ICON: &str = "icon.svg";

/// Name, media type and content.
const FILES: [(&str, &str, &str); 3] = [
    (STYLE, "text/css; charset=utf-8", include_str!("../../assets/console.css")),
    (SCRIPT, "text/javascript; charset=utf-8", include_str!("../../assets/console.js")),
    (ICON, "image/svg+xml", include_str!("../../assets/icon.svg")),
];

static FOLDER: LazyLock<String> = LazyLock::new(|| {
    let all: String = FILES.iter().map(|(_, _, content)| *content).collect();
    format!("/assets/{:016x}", xxhash_rust::xxh3::xxh3_64(all.as_bytes()))
});

pub(crate) fn address(name: &str) -> String {
    format!("{}/{name}", *FOLDER)
}

/// During an upgrade, a page of another node asks for its version. It gets this one, which browsers must not keep.
pub(crate) fn find(path: &str) -> Option<Response> {
    let (folder, wanted) = path.rsplit_once('/').filter(|_| path.starts_with("/assets/"))?;
    let (_, media_type, content) = FILES.iter().find(|(name, ..)| *name == wanted)?;
    let mut file = response(StatusCode::OK, media_type, *content);
    if folder == *FOLDER {
        set(&mut file, header::CACHE_CONTROL, "max-age=31536000, immutable");
    }
    Some(file)
}
