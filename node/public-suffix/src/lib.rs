//! Questions to the Public Suffix List (publicsuffix.org). Names are in lower case, without a final dot.
//!
//! `psl` has the list as thousands of inline functions, which each calling crate compiles again. Only this crate calls it,
//! from functions that are never inlined.
#![forbid(unsafe_code)]

/// Whether the name ends in a suffix of the list, such as `com`.
#[inline(never)]
#[must_use]
pub fn has_known_suffix(name: &str) -> bool {
    psl::suffix(name.as_bytes()).is_some_and(|suffix| suffix.is_known())
}

/// Whether domains are registered right below `name`, as below `co.uk`.
#[inline(never)]
#[must_use]
pub fn is_registry(name: &str) -> bool {
    // The list has `*.np` and not `np`.
    let below = format!("x.{name}");
    psl::suffix(below.as_bytes()).is_some_and(|suffix| suffix.is_known() && suffix.as_bytes().len() >= name.len())
}

/// The domain that an organization has registered: `example.co.uk` for `mx.example.co.uk`.
#[inline(never)]
#[must_use]
pub fn registered_domain(name: &str) -> Option<&str> {
    psl::domain_str(name)
}
