"""A long run of a cluster under load and faults."""
