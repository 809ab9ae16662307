"""A service for `marshal forward`. It turns each order into an invoice."""

import argparse
import contextlib
import json
import logging
import signal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote_to_bytes

log = logging.getLogger("service")


class BadMessage(Exception):
    """A message that no retry can fix."""


def handle(key: bytes | None, value: bytes) -> bytes:
    """Return the reply. Calls run concurrently, but in order for each key.

    A message can arrive more than once, so make its effects safe to repeat.
    """
    try:
        order = json.loads(value)
        invoice = {"order": order["id"], "cents": 250 * int(order["quantity"])}
    except (ValueError, KeyError, TypeError, OverflowError) as error:
        raise BadMessage("not an order") from error
    log.info("key %r: invoice %r", key, invoice)
    return json.dumps(invoice).encode()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"  # keeps connections open
    disable_nagle_algorithm = True  # or each reply can wait 40 ms

    def do_POST(self) -> None:
        length = int(self.headers.get("Content-Length", "0"))
        value = self.rfile.read(length)
        if len(value) < length:  # the forwarder has gone, and will send it again
            return
        if self.path != "/orders":
            self.respond(404, b"")
            return
        key = self.headers.get("Marshal-Key")
        try:
            reply = handle(None if key is None else unquote_to_bytes(key), value)
        except BadMessage as error:
            self.respond(422, str(error).encode())  # a dead letter at once
        except Exception:
            log.exception("offset %s failed", self.headers.get("Marshal-Offset"))
            self.respond(500, b"")  # retried; a dropped connection would mean a crash
        else:
            self.respond(200, reply)  # committed

    def respond(self, status: int, body: bytes) -> None:
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Server(ThreadingHTTPServer):
    request_queue_size = 1024  # the forwarder opens many connections at once


def serve(handler: type[Handler]) -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=8080)
    port = parser.parse_args().port
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with (
        Server(("127.0.0.1", port), handler) as server,
        contextlib.suppress(KeyboardInterrupt),
    ):
        log.info("listening on http://localhost:%d/orders", server.server_port)
        server.serve_forever()


if __name__ == "__main__":
    serve(Handler)
