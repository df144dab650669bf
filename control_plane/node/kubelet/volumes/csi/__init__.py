"""Container Storage Interface (CSI) volumes.

``registration`` discovers drivers, ``node_info`` publishes them, and ``volumes`` mounts their volumes.
``layout`` stores a state file beside each mount for cleanup after a restart. ``plugin`` connects them.
"""
