"""In-tree NFS and iSCSI volumes, mounted with the distribution's tools.

``volumes`` is the entry point, and ``nfs`` and ``iscsi`` mount. ``initiator`` manages iSCSI sessions and
devices. ``host`` checks for tools and guards against unresponsive servers.
"""
