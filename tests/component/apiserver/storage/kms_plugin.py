"""A KMS v2 plugin process: ``kms_plugin.py SOCKET STATE``.

It encrypts with AES-GCM, using the key named in the JSON file STATE: ``{"current": id, "keys": {id: hex}}``.
The file is read on every call, so a test rotates the key by rewriting it.
"""

import json
import os
import sys
from concurrent import futures
from pathlib import Path
from typing import Any

import grpc
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from control_plane.apiserver.storage.encryption.proto import kms_pb2 as pb


class Plugin:
    def __init__(self, state: Path) -> None:
        self._path = state

    def _state(self) -> dict[str, Any]:
        state: dict[str, Any] = json.loads(self._path.read_text())
        return state

    def status(self, request: pb.StatusRequest, context: grpc.ServicerContext) -> pb.StatusResponse:
        state = self._state()
        return pb.StatusResponse(version="v2", healthz=state.get("healthz", "ok"), key_id=state["current"])

    def encrypt(self, request: pb.EncryptRequest, context: grpc.ServicerContext) -> pb.EncryptResponse:
        state = self._state()
        key_id, nonce = state["current"], os.urandom(12)
        ciphertext = AESGCM(bytes.fromhex(state["keys"][key_id])).encrypt(nonce, request.plaintext, None)
        response = pb.EncryptResponse(ciphertext=nonce + ciphertext, key_id=key_id)
        response.annotations["local.example.com"] = b"1"
        return response

    def decrypt(self, request: pb.DecryptRequest, context: grpc.ServicerContext) -> pb.DecryptResponse:
        key = bytes.fromhex(self._state()["keys"][request.key_id])
        assert request.annotations["local.example.com"] == b"1"
        plaintext = AESGCM(key).decrypt(request.ciphertext[:12], request.ciphertext[12:], None)
        return pb.DecryptResponse(plaintext=plaintext)


def main() -> None:
    socket, state = sys.argv[1:]
    plugin = Plugin(Path(state))
    handlers = {
        "Status": (plugin.status, pb.StatusRequest.FromString),
        "Encrypt": (plugin.encrypt, pb.EncryptRequest.FromString),
        "Decrypt": (plugin.decrypt, pb.DecryptRequest.FromString),
    }
    server = grpc.server(futures.ThreadPoolExecutor(max_workers=2))
    server.add_generic_rpc_handlers(
        [
            grpc.method_handlers_generic_handler(
                "v2.KeyManagementService",
                {
                    name: grpc.unary_unary_rpc_method_handler(
                        behaviour,
                        request_deserializer=request_type,
                        response_serializer=lambda message: message.SerializeToString(),
                    )
                    for name, (behaviour, request_type) in handlers.items()
                },
            )
        ]
    )
    server.add_insecure_port(f"unix:{socket}")
    server.start()
    print("serving", flush=True)
    server.wait_for_termination()


if __name__ == "__main__":
    main()
