"""Volumes of a pod.

What goes into them (``payload``, pure) and how it gets to disk (``atomic_writer``, ``manager``).
"""
