apiVersion: v2
name: ferrozone
description: An S3-compatible object store, as one server or as a cluster
type: application
version: 0.6.0
# The pods use the sleep action of a preStop hook.
kubeVersion: ">=1.30.0-0"
keywords: [s3, object-storage]
