//! Rows and commands of OM and SCM, after their checksums were checked.
//!
//! An input has three sections: what to decode, the row key, and the value. The seeds are the
//! samples of the format tests.

use anyhow::{Result, ensure};

use crate::input::{SEPARATOR, split};

const OM_ROWS: &str = include_str!("../../../meta/tests/fixtures/rows_9.txt");
const OM_COMMANDS: &str = include_str!("../../../meta/tests/fixtures/commands_9.txt");
const SCM_SAMPLES: [&str; 3] = [
    include_str!("../../../storage/scm/src/state/tests/samples_v1.txt"),
    include_str!("../../../storage/scm/src/state/tests/samples_v2.txt"),
    include_str!("../../../storage/scm/src/state/tests/samples_v3.txt"),
];

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let columns = |text: &'static str| text.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    let bytes = |text: &str| hex::decode(text).expect("samples are hexadecimal");
    let seed = |kind: &str, key, value| [kind.into(), bytes(key), bytes(value)].join(SEPARATOR);

    let rows = columns(OM_ROWS).map(|line| seed(line[0], line[1], line[2]));
    let commands = columns(OM_COMMANDS).map(|line| seed("command", "", line[0]));
    // These rows of SCM are plain numbers or empty.
    let is_structure = |line: &Vec<&str>| !["active", "request", "tended"].contains(&line[0]);
    let of_scm = SCM_SAMPLES.into_iter().flat_map(columns).filter(is_structure);
    rows.chain(commands).chain(of_scm.map(|line| seed("scm", "", line[1]))).collect()
}

pub(crate) fn run(input: &[u8]) -> Result<()> {
    let [kind, key, value] = split(input);
    let is_decoded = match str::from_utf8(kind)? {
        "scm" => scm::is_row_or_command(value),
        "command" => meta::inspect::command(value).is_some(),
        table => meta::inspect::row(table, key, value).is_some(),
    };
    ensure!(is_decoded, "the value cannot be decoded");
    Ok(())
}
