"""Device plugin support, for hardware such as GPUs.

``registration`` accepts plugins, ``plugin`` calls them, ``manager`` allocates devices, ``checkpoint``
checkpoints the result, and ``pod_resources`` serves it to monitoring agents.
"""
