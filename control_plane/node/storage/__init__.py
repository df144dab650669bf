"""A CSI driver and provisioner for local volumes, which runs on each node.

``provisioner`` handles PVCs and PersistentVolumes, ``capacity`` informs the scheduler, and ``driver`` serves
the kubelet. They use ``directories`` and ``project_quota`` for the disk, and ``provisioning_rules`` for
decisions.
"""
