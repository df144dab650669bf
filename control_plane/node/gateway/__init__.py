"""The ways into the cluster: an HAProxy on each node, configured from Ingresses and Gateways.

``ingress`` makes of Ingresses one ``model`` of sites, backends and certificates; ``entrances`` does so for
Gateways, by way of ``listeners``, ``attachment`` and ``rules``. ``files`` writes it as HAProxy's
configuration. All of that is pure; ``process`` talks to HAProxy, ``agent`` keeps it as the API says. What
people write (hosts, paths, headers) stands in HAProxy's maps, which are data, or encoded in its files.

The controller manager reads the same objects with the same functions: it tells people what is wrong with
them, and gives the nodes' gateways the right to read the Secrets that they need.
"""
