"""The IPVS proxy mode, with an nftables table for filtering and masquerading."""
