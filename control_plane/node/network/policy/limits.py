"""Limits on what NetworkPolicies compile to. All are listed in docs/limits.md.

Every node holds the rules of all policies. A policy beyond a limit fails closed: it isolates its pods and
allows nothing. A namespace's older policies use its budget first.
"""

from typing import Final

#: nftables rules, which number about peers times ports for each rule of a policy.
POLICY_RULES: Final = 4000
NAMESPACE_POLICY_RULES: Final = 20_000
#: The text of those rules, which also grows with IP blocks and port ranges.
NAMESPACE_POLICY_BYTES: Final = 4 * 1024 * 1024
#: Distinct peers with a namespaceSelector. Each is matched against every pod in the cluster.
NAMESPACE_CLUSTER_PEERS: Final = 500
#: Distinct peer selectors and named ports. Each is an nftables set.
NAMESPACE_POLICY_SETS: Final = 2000
