"""Waits for conditions, never for lengths of time."""

import threading
import time

PAUSE_S = 0.02
# Some conditions start a process for each check. The default pause grows with the duration of the
# check, so that polling leaves most of the CPU to the server that it waits for.
PAUSE_PER_CHECK_TIME = 5
PAUSE_MAX_S = 0.5


def wait_until(what, ask, deadline_s=30.0, pause_s=None):
    """Asks until the answer is true and returns it; fails naming `what` after the deadline."""
    end = time.monotonic() + deadline_s
    pause = threading.Event()
    while True:
        started = time.monotonic()
        answer = ask()
        if answer:
            return answer

        now = time.monotonic()
        if now > end:
            raise AssertionError(f"{what}: not within {deadline_s} s")
        default_s = min(max(PAUSE_S, (now - started) * PAUSE_PER_CHECK_TIME), PAUSE_MAX_S)
        pause.wait(default_s if pause_s is None else pause_s)
