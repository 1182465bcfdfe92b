"""Counts the instructions and allocations of a server under valgrind's callgrind.

Timings on a shared machine vary by tens of percent, which hides small regressions. Instruction
counts do not depend on the machine's load. They cover user space only, not the kernel.

The server also does periodic work, such as heartbeats, Raft ticks and checkpoints. Its amount
depends on elapsed time, which callgrind stretches about fifty times, and some of it happens only
while requests arrive. So we measure two windows, one with a trickle of requests and one at full
speed. Each gives an equation, and together they separate the two costs:

    total = requests * cost per request + seconds * cost per second
"""

import os
import re
import subprocess
import time
import typing

from harness.server import Server

# The functions of glibc and mimalloc that allocate. Their calls of each other do not count.
ALLOCATOR = re.compile(r"malloc|calloc|realloc|posix_memalign|mi_w?(m|z|re)alloc\w*")
IN_MIMALLOC = re.compile(r"_?mi_\w+.*")
WARM_UP_REQUESTS = 5
# The slow window lasts about as long as the fast one, and spans several checkpoints.
TRICKLE_REQUESTS = 30
TRICKLE_PAUSE_S = 0.4


class Cost(typing.NamedTuple):
    instructions: float
    allocations: float


def read_profile(text):
    """Returns the `Cost` in a profile of callgrind.

    Format: https://valgrind.org/docs/manual/cl-format.html. A function's name appears only with
    the first use of its number, and a line `calls=` follows the line that names the callee.
    """
    names = dict(re.findall(r"^c?fn=\((\d+)\) (.*)", text, re.M))
    allocations, caller = 0, ""
    for function, callee, count in re.findall(
        r"^fn=\((\d+)\)|^cfn=\((\d+)\).*\ncalls=(\d+)", text, re.M
    ):
        if function:
            caller = names[function]
        elif ALLOCATOR.fullmatch(names[callee]) and not IN_MIMALLOC.fullmatch(caller):
            allocations += int(count)
    return Cost(int(re.search(r"^summary: (\d+)", text, re.M)[1]), allocations)


class CountedServer(Server):
    """A server under callgrind."""

    start_deadline_s = 300

    def wrapper(self):
        # The server sizes its thread pools by the number of CPUs, so give it the same everywhere.
        pin = ["taskset", "--cpu-list", str(min(os.sched_getaffinity(0)))]
        output = f"--callgrind-out-file={self.directory}/profile"
        return [*pin, "valgrind", "--quiet", "--tool=callgrind", "--fair-sched=yes", output]

    def _dump(self):
        """Returns the cost of everything since the last call."""
        dump = ["vgdb", f"--pid={self.process.pid}", "dump"]
        subprocess.run(dump, check=True, capture_output=True)
        (profile,) = self.directory.glob("profile.*")
        return read_profile(profile.replace(self.directory / "latest-profile").read_text())

    def _measure(self, send, requests, pause_s=0):
        """Returns the total cost of a window of requests, and its length in seconds."""
        self._dump()
        started = time.monotonic()
        for _ in range(requests):
            send()
            time.sleep(pause_s)
        return self._dump(), time.monotonic() - started

    def cost_per_request(self, send, requests):
        """Returns the `Cost` of one call of `send`, averaged over this many."""
        # Fill the caches.
        for _ in range(WARM_UP_REQUESTS):
            send()

        slow, slow_s = self._measure(send, TRICKLE_REQUESTS, TRICKLE_PAUSE_S)
        fast, fast_s = self._measure(send, requests)

        # Scale the slow window to the same length, so that the periodic work cancels out.
        scale = fast_s / slow_s
        extra_requests = requests - scale * TRICKLE_REQUESTS
        return Cost(*((more - scale * less) / extra_requests for more, less in zip(fast, slow)))
