"""Renews a machine's own certificates in time, so that a cluster that nobody touches lives on.

A timer starts it (role `renewal`). ``renew`` decides by the clock it is given and writes the files, ``units``
has services take them up. A control-plane machine has the authorities' keys and signs itself; a worker asks
the API, by its kubelet's certificate. Kubelets renew theirs without it.
"""
