"""Node-level duties: the Node object and Lease, pod admission, and systemd integration."""
