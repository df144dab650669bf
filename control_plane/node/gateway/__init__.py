"""The Ingress and Gateway API controller, which configures an HAProxy on each node.

``ingress`` compiles Ingresses into a ``model`` of sites, backends and certificates. ``gateway_api`` does the
same for Gateways, using ``listeners``, ``route_attachment`` and ``route_rules``. ``haproxy_config`` renders
the model. Those modules do no I/O: ``haproxy_process`` controls HAProxy and ``agent`` reconciles it with the
API. User input (hosts, paths, headers) reaches HAProxy only as map data or in encoded form.

The controller manager uses the same functions to report errors in these objects, and to grant the gateways
access to the Secrets that they need.
"""
