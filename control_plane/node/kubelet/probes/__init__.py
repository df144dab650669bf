"""Startup, liveness and readiness probes: one task for each probe of each running container."""
