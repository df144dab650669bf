"""Dynamic Resource Allocation: allocates devices to a pod's ResourceClaims.

``slices`` reads the devices that drivers publish, ``allocated_devices`` tracks those in use, and
``device_requests`` parses the claims. ``allocator`` searches one node, ``claims`` evaluates all nodes, and
``binder`` writes the result.
"""
