//! Connection and rate limits, and the counts over the cluster that they are compared with. Pure: the current time is
//! an argument.

mod counts;
mod refusal;
mod window;

pub use counts::{
    ADDRESSES_OF_NETWORK, ClusterCounts, CountKey, CountValue, FAILED_LOGINS_MAX, FAILED_LOGINS_OF_USER_MAX,
    HELD_QUOTAS_MAX, Quota, QuotaAccount, QuotaUse, Report, RouteDemand, RouteShare,
};
pub use refusal::LimitRefusal;
pub use window::{SLOTS as WINDOW_SLOTS, Window};
