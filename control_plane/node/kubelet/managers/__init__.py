"""Parts of the machine that containers have for themselves: processors, memory, all of them near each other.

Loaded only where a policy asks for it; ``control_plane.node.kubelet.placement`` is what holds without.
"""
