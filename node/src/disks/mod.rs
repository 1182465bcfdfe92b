//! A node's disks: which directories it uses, and what they hold.
//!
//! ```text
//!        /d1               /d2            /d3           /d4
//!      datanode          datanode       datanode      datanode
//!      OM   SCM          OM   SCM       OM   SCM
//! ```
//!
//! Each disk is a datanode, so placement, repair and the balancer treat it as they treat a machine.
//! Every datanode and replica runs in a bulkhead (`platform::bulkhead`), so an error or a hang of its
//! disk stops nothing else. A node with one directory cannot continue without it. So its bulkheads
//! are inline, an error of its disk ends the start, and nothing watches the disk.
//!
//! Code map:
//! * `discovery`: which directories are used at a start. `data_dir`, `foreign_data`, `mount_record`
//!   and `only_copy` reject those of other stores, and disks that are not mounted;
//! * `adoption`: moves a disk to another node;
//! * `list`, `inventory`, `shared_files`: the files on each disk;
//! * `disk`: a disk in service, and its datanode. `set`: all of them;
//! * `stamps`: how far the metadata has come, according to the disks.
//!
//! Not here: taking disks out of service and back (`supervisor`), the reasons (docs/design/0032).

pub(crate) mod adoption;
pub(crate) mod blocking;
pub(crate) mod data_dir;
pub(crate) mod discovery;
pub(crate) mod disk;
mod foreign_data;
pub(crate) mod inventory;
pub(crate) mod list;
pub(crate) mod mount_record;
pub(crate) mod only_copy;
pub(crate) mod set;
pub(crate) mod shared_files;
pub(crate) mod stamps;

pub use self::adoption::allow_adoption;
pub use self::inventory::newest_page as newest_stamp_page;
pub use self::list::{allow_replacement, check_replacement, is_formatted};
