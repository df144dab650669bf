"""Volumes on the nodes' own disks: a CSI driver that provisions for itself, one process on each node.

Layers: ``__main__`` -> ``provisioner`` (claims and volumes), ``capacity`` (what the scheduler knows),
``driver`` (what the kubelet asks) -> ``folders`` (the disk) -> ``project_quota``, ``volumes`` (pure).
"""
