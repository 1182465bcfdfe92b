//! `ferrozone admin failure-domain`: shows or chooses what holds at most one replica of a container.

use clap::ValueEnum;
use wire::scm::operator::{GetScmOverview, ScmOverview};
use wire::storage::domain::{FailureDomain, SetFailureDomain};

use crate::api::CliContext;

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum DomainArg {
    /// Place replicas on different disks, and on at least two nodes if there are several.
    Disk,
    /// Place replicas on different nodes, and in at least two racks if there are several.
    Node,
    /// Place replicas in different racks.
    Rack,
}

pub(super) async fn run(context: &CliContext, chosen: Option<DomainArg>) -> anyhow::Result<()> {
    if let Some(chosen) = chosen {
        let domain = match chosen {
            DomainArg::Disk => FailureDomain::Disk,
            DomainArg::Node => FailureDomain::Node,
            DomainArg::Rack => FailureDomain::Rack,
        };
        context.api.call(SetFailureDomain { domain }).await?;
    }

    let text = |scm: &ScmOverview| {
        let domain = scm.failure_domain;
        format!("The failure domain is {domain}: no {domain} gets two replicas of a container.\n")
    };
    context.show(GetScmOverview {}, text).await
}
