"""Decides the size of node pools, like upstream's cluster-autoscaler.

It uses our scheduler's filters, so the two never disagree. ``scale_up`` and ``scale_down`` work on a
``Simulation``, ``decisions`` combines them, ``status`` reports in upstream's format, and only ``service``
does I/O. There are no cloud providers: the provisioner runs this as a child process and exchanges
``messages`` with it.
"""
