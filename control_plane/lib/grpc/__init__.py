"""A small asyncio gRPC client and server, used mainly for etcd and the container runtime.

These calls are hot. grpc.aio takes 0.1 ms of CPU per call (a fifth of a pod creation), an extra thread and 12
MB per process.
"""
