"""Mode iptables: upstream's chains in the tables that iptables has."""
