"""The filters that run before routing: authentication, audit, flow control and authorization."""
