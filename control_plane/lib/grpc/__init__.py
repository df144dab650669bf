"""A gRPC client on asyncio, for the few servers that this project calls all the time: etcd and the container
runtime.

Own code because it is hot: through grpc.aio a call costs 0.1 ms of CPU and a thread of its own, a fifth of a
pod's creation, and 12 MB of each process. Messages are protobuf's, header blocks are decoded by hpack.
"""
