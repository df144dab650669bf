"""The node agent: runs the node's pods through a CRI runtime and reports their status.

Each layer imports only those below it:

- ``kubelet``, ``assembly`` and ``startup``
- ``pods``: pod sources and workers
- ``runtime``, ``volumes``, ``probes``, ``status``, ``node``, ``eviction``, ``certificates`` and ``server``
- ``cri`` and the pure modules: ``pod_actions``, ``environment``, ``resource_conversion`` and ``pod_util``
"""
