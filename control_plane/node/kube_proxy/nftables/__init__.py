"""The nftables proxy mode, which uses a dedicated table."""
