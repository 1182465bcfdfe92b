"""Lack of space never lowers the redundancy of an object that is acknowledged."""

import contextlib
import io
import itertools
import json

import pytest

from harness.admin import admin
from harness.clients import client_of, pattern
from harness.disk_set import CLIENT_ERRORS, check
from harness.disks import on_each_file_system, small_disk

MIB = 1 << 20


@pytest.mark.slow
@pytest.mark.parametrize("coding", ["off", "auto"])
@pytest.mark.parametrize("size", [300_000, 3 * MIB])
@on_each_file_system
def test_two_large_disks_take_nothing_beside_four_full_ones(
    make_disk_server, tmp_path, coding, size, file_system
):
    with contextlib.ExitStack() as stack:
        sizes = enumerate([64 * MIB] * 4 + [1024 * MIB] * 2)
        disks = [
            stack.enter_context(small_disk(tmp_path / f"d{n}", it, file_system)) for n, it in sizes
        ]
        config = {"metadata_dirs": [str(tmp_path / f"meta{number}") for number in range(3)]}
        server = make_disk_server(disks, config=config).start()
        stack.callback(server.end)
        admin(server, "coding", "set", coding)
        s3, body, stored, refusals = client_of(server), pattern(size), [], []
        s3.create_bucket(Bucket="box")

        # The small disks have room for one replica each of 256 MiB, or for shards of that much.
        for key in map(str, itertools.count()):
            assert len(stored) * size < 300 * MIB, "the large disks take objects alone"
            try:
                s3.put_object(Bucket="box", Key=key, Body=io.BytesIO(body))
                stored.append(key)
            except CLIENT_ERRORS as error:
                refusals.append(error)
            if len(refusals) == 20:
                break

        print(f"{len(stored) * size / MIB:.0f} MiB, refusals: {set(map(str, refusals))}")
        assert len(stored) * size > 64 * MIB
        for key in stored[-10:]:
            blocks = json.loads(admin(server, "where", f"s3://box/{key}", "--json"))["blocks"]
            assert all(len(block["replicas"]) >= 3 for block in blocks), blocks
        check(server, dict.fromkeys(stored[-10:], body))
