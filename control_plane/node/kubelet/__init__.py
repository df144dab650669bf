"""The node agent: runs the pods bound to its node through a CRI runtime and reports what became of them.

Layers, each importing only downwards: ``kubelet`` (assembly), ``startup`` -> ``pods`` (sources, workers) ->
``runtime``, ``volumes``, ``probes``, ``status``, ``node``, ``eviction``, ``certificates``, ``server`` ->
``cri`` and the pure modules (``pod_actions``, ``environment``, ``resources``, ``pod_util``).
"""
