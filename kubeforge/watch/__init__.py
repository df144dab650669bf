"""Continuous reconciliation for `kubeforge watch`.

`observations` reads the cluster, `repair_policy`, `pools` and `autoscaler_client` decide, and `loop` ties
them together. The stages of `kubeforge.commands.pipeline` make the changes.
"""
