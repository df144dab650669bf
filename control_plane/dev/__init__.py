"""A single-process development cluster, started by ``kubeforge dev``.

It runs the API server with the embedded datastore, the controller manager, the scheduler and simulated nodes
on the loopback interface. It needs no root, machines or containers.
"""
