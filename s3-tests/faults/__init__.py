"""Tests with crashes, damaged and full disks, wrong clocks and attacks."""
