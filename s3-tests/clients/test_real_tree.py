"""Runs the real tree test at a small size for CI. For the full size, run real_tree.py by hand."""

import pathlib
import shutil

import pytest

from clients.real_tree import Run

pytestmark = pytest.mark.clients


def test_a_small_real_tree(tmp_path):
    source = pathlib.Path(__file__).parent.parent.parent / "docs"
    run = Run(tmp_path / "run")
    try:
        run.run(source if source.is_dir() else None, files=150, total=20 << 20, big=30 << 20)
    finally:
        run.server.end()
        shutil.rmtree(tmp_path / "run")
