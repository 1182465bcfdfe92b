"""Support for the tests: server processes, raw HTTP, signatures, checksums, waiting for
conditions.
"""
