"""Volumes of drivers that speak the container storage interface.

Drivers make themselves known through sockets (``registration``), the node tells the cluster of them
(``node_info``), and pods get their volumes from them (``volumes``). What is mounted is written down beside
each mount (``layout``), so that a kubelet that starts anew can take it down. ``plugin`` puts it together.
"""
