"""Runs the sections of a page of the manual one by one, so that a test can act between them."""

import os
import re

from cli.operations import DOCS, FENCE, SETTINGS, Shell, missing
from harness.server import binary

# The first line of a block that shows a file, such as "# /etc/caddy/Caddyfile".
FILE_NAME = re.compile(r"# (\S+)\n")


class Manual:
    """A shell in `directory` with `ferrozone` and the programs of `directory/bin` on its path."""

    def __init__(self, page, directory, environment=None):
        self.text = (DOCS / page).read_text()
        (directory / "bin").mkdir(exist_ok=True)
        (directory / "bin" / "ferrozone").symlink_to(binary())
        path = f"{directory / 'bin'}:{os.environ['PATH']}"
        own = {"HOME": str(directory), "PATH": path}
        self.shell = Shell(directory, SETTINGS | own | (environment or {}))

    def run(self, code, fails=False):
        """Runs commands and returns what they print."""
        status, printed = self.shell.run(code)
        assert (status != 0) == fails, f"exit code {status}:\n{code}\n{printed}"
        return printed

    def follow(self, heading):
        """Does what a section says. It runs the `sh` blocks, compares their output with the `text`
        blocks as `cli.operations` does, and writes the blocks that begin with a file's name.
        """
        section = re.search(rf"^##+ {heading}\n(.*?)(?=^##|\Z)", self.text, re.M | re.S)
        blocks = FENCE.findall(section[1])
        assert blocks, f"{heading} has no commands"

        printed = ""
        for kind, code in blocks:
            if kind == "sh":
                printed = self.run(code)
            elif kind == "text":
                assert not missing(code, printed), f"{missing(code, printed)} not in:\n{printed}"
            elif name := FILE_NAME.match(code):
                self.run(f"mkdir -p $(dirname {name[1]})\ncat > {name[1]} <<'END'\n{code}END\n")

    def close(self):
        self.shell.close()
