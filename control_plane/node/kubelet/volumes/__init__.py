"""Pod volumes: ``manager`` mounts them, ``payload`` computes their files, and ``atomic_writer``
writes those.
"""
