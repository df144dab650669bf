"""Cleanup controllers for namespaces, dependents, pods, PodGroups and Jobs, plus backup metrics."""
