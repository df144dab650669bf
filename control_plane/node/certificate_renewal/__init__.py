"""Renews a machine's certificates before they expire, so that an unattended cluster keeps working.

A timer from the role `renewal` starts it. ``renew`` reissues the certificates that are due, and
``service_restarts`` restarts the services that use them. A control-plane machine signs with its CA keys. A
worker submits a CSR with its kubelet's credentials. Kubelets rotate their own certificates while those
are valid.

Control-plane machines hold all CA keys, so that their renewal depends on nothing else. The controller manager
needs `ca.key` anyway, which already lets root impersonate anyone. Machines that run only etcd get long-lived
certificates instead, because whoever can steal one can already read the data.
"""
