"""Device plugin support, for hardware such as GPUs.

``registration`` accepts plugins, ``plugin`` calls them, ``manager`` allocates devices, ``allocations``
checkpoints the result, and ``pod_resources`` serves it to monitoring agents.
"""
