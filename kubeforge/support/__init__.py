"""Support bundles: one archive with what somebody needs to diagnose a cluster, and without its secrets."""
