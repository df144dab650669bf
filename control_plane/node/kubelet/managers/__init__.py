"""The CPU Manager, Memory Manager and Topology Manager.

``control_plane.node.kubelet.resource_manager_setup`` imports them only if a policy is set or a checkpoint
exists.
"""
