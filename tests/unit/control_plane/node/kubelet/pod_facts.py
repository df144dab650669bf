"""The facts about a node that volumes need."""

from __future__ import annotations

from control_plane.node.kubelet import environment

FACTS = environment.DownwardApiValues(node_name="n", host_ips=(), pod_ips=(), allocatable={})
