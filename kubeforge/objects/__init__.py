"""The API objects that every cluster needs: join permissions, network and DNS RBAC, the DNS Service.

Uses: config, inventory, pki, software, state, workloads.
"""
