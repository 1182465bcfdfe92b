//! Where the other nodes are, as far as this process knows.
//!
//! Normally SCM and the Raft groups know all addresses. But if every machine moves at once, no leader
//! can be elected, because each voter calls the others at their old addresses. So the nodes also find
//! each other without a leader:
//!
//! ```text
//!   A and C are started with B's new address.
//!   A asks B.   B records A's address as a lead.
//!   C asks B.   B's answer has the lead, so C asks A too.
//!   B asks its leads.
//! ```
//!
//! A *lead* is only an address to call. An address is *confirmed* once the node has answered there with
//! the cluster key, or SCM has heard from it. So outdated hearsay never replaces a working address, and
//! no timestamps are needed. Raft uses confirmed addresses as hints, and its membership never changes.
//!
//! Not here: making the calls (`cluster::peers`, `cluster::address_refresh`).

use std::collections::{BTreeMap, VecDeque};

use wire::host::HostPort;

/// Maximum number of leads. The oldest is dropped first.
const LEADS_MAX: usize = 32;

/// The addresses that were learned since the start.
#[derive(Default)]
pub(crate) struct AddressBook {
    /// By the name of the node.
    confirmed: BTreeMap<String, HostPort>,
    leads: VecDeque<HostPort>,
}

impl AddressBook {
    pub(crate) fn confirm(&mut self, node: &str, address: &HostPort) {
        self.confirmed.insert(node.to_owned(), address.clone());
    }

    pub(crate) fn confirmed(&self, node: &str) -> Option<&HostPort> {
        self.confirmed.get(node)
    }

    pub(crate) fn add_lead(&mut self, address: HostPort) {
        self.leads.retain(|known| *known != address);
        self.leads.truncate(LEADS_MAX - 1);
        self.leads.push_front(address);
    }

    pub(crate) fn leads(&self) -> impl Iterator<Item = &HostPort> {
        self.leads.iter()
    }

    /// Replaces everything with SCM's addresses of the nodes that run.
    pub(crate) fn reset(&mut self, live: impl IntoIterator<Item = (String, HostPort)>) {
        *self = Self { confirmed: live.into_iter().collect(), leads: VecDeque::new() };
    }
}
