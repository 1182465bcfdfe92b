"""Tests with real S3 clients, one file each: create, upload, list, download, copy, delete, and
special features.
"""
