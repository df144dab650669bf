"""The aggregation layer, which routes API groups to extension API servers.

``services`` tracks the APIServices, ``availability`` probes them, and ``proxy`` forwards requests with
front-proxy headers. ``discovery`` and ``openapi`` merge their documents, ``registration`` maintains the local
APIServices, and ``handler`` combines these in front of the endpoints.
"""
