"""Predicts what a change does to workloads: which pods restart, which cannot return, and which data is lost.

A step describes its change as a `model.Disruption`, `assessment` compares that with the cluster, and
`report` formats the result. Nothing here changes the cluster.

Uses: config, inventory, objects, state, workloads.
"""
