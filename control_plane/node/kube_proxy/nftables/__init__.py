"""Mode nftables: a table of our own."""
