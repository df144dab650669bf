"""Responses of real object stores that an imitation never gives."""

import http.server
import threading

import pytest

from control_plane.lib.s3 import bucket, signature


class _Handler(http.server.BaseHTTPRequestHandler):
    def do_PUT(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, code = self.server.responses.pop(0)
        body = f"<Error><Code>{code}</Code><Message>text</Message></Error>".encode() if code else b""
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_DELETE = do_PUT

    def log_message(self, *arguments):
        pass


@pytest.fixture
def answering():
    with http.server.HTTPServer(("127.0.0.1", 0), _Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()

        def connect(*responses):
            server.responses = list(responses)
            location = bucket.Location(
                url="s3://backups",
                endpoint=f"http://127.0.0.1:{server.server_port}",
                path_style=True,
                credentials=signature.Credentials(access_key="a", secret_key="b"),
            )
            return bucket.Bucket(location, pause=lambda seconds: None)

        yield connect
        server.shutdown()


@pytest.mark.parametrize(
    "response", [(400, "RequestTimeout"), (400, "IncompleteBody"), (409, "OperationAborted")]
)
def test_temporary_failure_with_a_4xx_status_is_retried(answering, tmp_path, response):
    (file := tmp_path / "backup.tar").write_text("data")
    answering(response, (200, "")).put(file, "backup.tar")
    with pytest.raises(bucket.StoreError, match=response[1]) as raised:
        answering(*[response] * 3).put(file, "backup.tar")
    assert not raised.value.is_permanent


def test_deleting_what_is_gone_succeeds_unless_the_bucket_is(answering):
    assert answering((404, "NoSuchKey")).delete("backup.tar") is False
    with pytest.raises(bucket.StoreError, match="NoSuchBucket"):
        answering((404, "NoSuchBucket")).delete("backup.tar")
