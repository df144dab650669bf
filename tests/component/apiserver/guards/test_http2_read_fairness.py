"""HTTP/2 over real TLS, where the server pauses and resumes reading to share the event loop."""

import json
import socket
import ssl

import h2.connection
import h2.events

from tests.component.apiserver.running_server import RunningServer


def test_large_http2_body_in_small_frames_arrives_intact(apiserver: RunningServer) -> None:
    context = ssl.create_default_context(cafile=str(apiserver.authority.cafile))
    context.load_cert_chain(*apiserver.authority.issue("kubernetes-admin", ("system:masters",)))
    context.set_alpn_protocols(["h2"])
    data = {"key": "0123456789" * 70_000}
    body = json.dumps({"metadata": {"name": "small-frames"}, "data": data}).encode()
    path = "/api/v1/namespaces/default/configmaps?dryRun=All"
    client = h2.connection.H2Connection()
    client.initiate_connection()
    pseudo = {":method": "POST", ":scheme": "https", ":authority": "localhost", ":path": path}
    client.send_headers(1, [*pseudo.items(), ("content-type", "application/json")])
    sent, response, ended = 0, b"", False
    with (
        socket.create_connection(("127.0.0.1", apiserver.port), timeout=60) as raw,
        context.wrap_socket(raw, server_hostname="localhost") as tls,
    ):
        while not ended:
            while sent < len(body) and (size := min(50, client.local_flow_control_window(1))):
                client.send_data(1, body[sent : sent + size], end_stream=sent + size >= len(body))
                sent += size
            tls.sendall(client.data_to_send())
            received = tls.recv(1 << 16)
            assert received
            for event in client.receive_data(received):
                if isinstance(event, h2.events.DataReceived):
                    response += event.data
                    client.acknowledge_received_data(event.flow_controlled_length, 1)
                ended = ended or isinstance(event, h2.events.StreamEnded)
    assert json.loads(response)["data"] == data
