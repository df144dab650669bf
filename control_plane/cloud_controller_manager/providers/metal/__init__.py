"""The bare-metal provider, which allocates LoadBalancer IPs from address pools."""
