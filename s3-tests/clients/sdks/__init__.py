"""More clients and SDKs, which `cargo xtask clients` installs and runs. They are no part of
`cargo xtask test`.
"""

import pathlib

SOURCES = pathlib.Path(__file__).parent
