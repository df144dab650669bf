"""What `up` would do, found out without doing it; see `kubeforge.stages.plan.stage`."""
