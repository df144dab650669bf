"""Mode ipvs: the kernel's virtual servers, with a table of nftables for what they cannot do."""
