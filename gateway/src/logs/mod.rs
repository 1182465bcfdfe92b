//! The three logs of requests.
//!
//! | log | for | kept in |
//! | --- | --- | --- |
//! | `access_log` | operators | files of JSON lines |
//! | `activity` | the console and `ferrozone admin` | memory |
//! | `bucket_log` | the owner of a bucket | memory, until `log_delivery` stores it as an object |

pub(crate) mod access_log;
pub(crate) mod activity;
pub(crate) mod bucket_log;
mod callers;
