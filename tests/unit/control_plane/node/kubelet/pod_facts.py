"""The facts about a node that volumes need."""

from control_plane.node.kubelet import downward_api

FACTS = downward_api.DownwardApiValues(node_name="n", host_ips=(), pod_ips=(), allocatable={})
