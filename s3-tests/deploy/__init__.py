"""Tests of ways to run Ferrozone: images, packages, Kubernetes, monitoring, moving from MinIO."""
