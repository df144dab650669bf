"""The iptables proxy mode, which uses upstream's chains."""
