//! A node's disks: which directories it uses, and what they contain.
//!
//! ```text
//!        /d1               /d2            /d3           /d4
//!      datanode          datanode       datanode      datanode
//!      OM   SCM          OM   SCM       OM   SCM
//! ```
//!
//! Each data disk is a datanode, so SCM places, repairs and balances data per disk.
//! Every datanode, and every replica of OM or SCM, runs in a *bulkhead*, a dedicated set of threads
//! (`platform::bulkhead`), so a disk that fails or hangs stops nothing else.
//!
//! A node with only one directory gains nothing from this isolation, because it cannot continue
//! without that disk. Its bulkheads are *inline* (they have no threads of their own), a disk error
//! aborts startup, and the disk is not monitored.
//!
//! Code map:
//! * `discovery`: decides at startup which directories to use. `data_dir`, `foreign_data`,
//!   `mount_record` and `only_copy` reject directories of other stores and unmounted disks;
//! * `adoption`: moves a disk to another node. `replacement`: checks the directory of a new disk.
//!   Both find the machine's other disks with `nearby`;
//! * `list`, `inventory`, `shared_files`: the files on each disk;
//! * `disk`: one disk in service, and its datanode. `set`: all of them;
//! * `watermarks`: the committed log positions that the disks have recorded, for rollback
//!   detection.
//!
//! `supervisor` takes disks out of service and back. See docs/design/cluster.md#disks for the
//! design.

pub(crate) mod adoption;
pub(crate) mod blocking;
pub(crate) mod data_dir;
pub(crate) mod discovery;
pub(crate) mod disk;
mod foreign_data;
pub(crate) mod inventory;
pub(crate) mod list;
pub(crate) mod mount_record;
mod nearby;
pub(crate) mod only_copy;
mod replacement;
pub(crate) mod set;
pub(crate) mod shared_files;
pub(crate) mod watermarks;

pub use self::adoption::{Adoption, Obstacle};
pub use self::foreign_data::has_store;
pub use self::inventory::newest_page as newest_watermark_page;
pub use self::list::{allow_replacement, check_replacement, is_formatted};
pub use self::mount_record::directories_with_store;
pub use self::replacement::ReplacementSite;
