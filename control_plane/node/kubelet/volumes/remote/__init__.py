"""Volumes on other machines without a CSI driver, by the distribution's tools.

``volumes`` is what the volume manager sees -> ``nfs``, ``iscsi`` (mounts) -> ``initiator`` (sessions and
devices) -> ``host`` (which tools there are, and servers that do not answer).
"""
