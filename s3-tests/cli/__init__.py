"""Tests of the `ferrozone` command: starting and stopping, S3 commands, the package."""
