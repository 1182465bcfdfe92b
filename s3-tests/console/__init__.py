"""Tests of the web console, most of them in a browser."""
