//! The limit of open files of this process. Containers and shells often set a soft limit of 1,024, far below the hard one.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The present limit, if there is one. Simulated machines have none, because they share one process.
#[must_use]
pub fn limit() -> Option<u64> {
    if cfg!(feature = "simulation") { None } else { getrlimit(Resource::Nofile).current }
}

/// Raises the limit to `needed`, or as far as the kernel allows.
pub fn raise(needed: u64) {
    if limit().is_none_or(|current| current >= needed) {
        return;
    }
    let hard = getrlimit(Resource::Nofile).maximum;
    // Only root may raise the hard limit, so the second try leaves it as it is.
    for maximum in [hard.map(|hard| hard.max(needed)), hard] {
        let wanted = maximum.map_or(needed, |maximum| maximum.min(needed));
        if setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }).is_ok() {
            return;
        }
    }
}
