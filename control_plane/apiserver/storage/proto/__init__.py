"""The part of etcd's v3 wire format that the backend speaks.

``etcd_pb2.py`` and ``etcd_pb2.pyi`` are generated from ``etcd.proto``; regenerate them from the top of the
repository with::

    .cache/protoc/bin/protoc -I. --python_out=. --pyi_out=. control_plane/apiserver/storage/proto/etcd.proto
"""
