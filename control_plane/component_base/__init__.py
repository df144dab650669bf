"""Infrastructure that all components share: flags, run loop, health checks, metrics and logging."""
