"""Tests of what a plain `cargo build --release` produces: its budget and its default features."""
