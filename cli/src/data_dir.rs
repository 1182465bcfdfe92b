//! The data directory, as commands about one server take it.

use std::path::{Path, PathBuf};

use clap::Args;

/// Where `ferrozone server` puts its data unless it is told.
pub(crate) const DATA_DIR_DEFAULT: &str = "./ferrozone-data";

/// `--data-dir DIR`, as for all commands. The directory alone, the former spelling, still works.
#[derive(Debug, Clone, Args)]
pub(crate) struct DataDirArgs {
    /// The server's data directory [default: ./ferrozone-data].
    #[arg(long = "data-dir", value_name = "DIR")]
    named: Option<PathBuf>,
    #[arg(hide = true, conflicts_with = "named")]
    bare: Option<PathBuf>,
}

impl DataDirArgs {
    /// The directory, if one is given.
    pub(crate) fn given(&self) -> Option<&Path> {
        self.named.as_deref().or(self.bare.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use crate::Arguments;

    #[test]
    fn every_command_takes_the_directory_alike() {
        let takes = |words: &str| Arguments::try_parse_from(words.split(' ')).is_ok();
        for words in [
            "ferrozone server --data-dir d",
            "ferrozone env --data-dir d",
            "ferrozone cluster salvage --data-dir d",
            "ferrozone cluster restore --data-dir d --om o --scm s",
            "ferrozone cluster restore backup --data-dir d --replace",
            "ferrozone admin --data-dir d status",
            "ferrozone admin status --data-dir d",
            "ferrozone sh volume list --data-dir d",
            "ferrozone ls --data-dir d",
            // As it was spelled before.
            "ferrozone server d",
            "ferrozone env d",
            "ferrozone cluster salvage d",
        ] {
            assert!(takes(words), "{words}");
        }

        assert!(!takes("ferrozone env d --data-dir d"));
        Arguments::command().debug_assert();
    }
}
