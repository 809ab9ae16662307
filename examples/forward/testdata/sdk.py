"""A service that reads each request with the CloudEvents SDK.

It logs one line of JSON for each, in which all bytes are in base64.
"""

import base64
import json
import logging
import traceback
from urllib.parse import parse_qsl, unquote_to_bytes

import service
from cloudevents.core.bindings.http import HTTPMessage, from_http_event
from cloudevents.v1.http import from_http

log = logging.getLogger("sdk")


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


class Receiver(service.Handler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        headers = dict(self.headers.items())
        report: dict[str, object] = {"Offset": int(headers["Marshal-Offset"])}
        try:
            event = from_http_event(HTTPMessage(headers, body))
            report["ID"] = event.get_id()
            from_http(headers, body)  # the SDK's older interface
        except Exception:
            log.exception("the SDK has refused a request")
            report["Error"] = traceback.format_exc()

        if "Marshal-Tombstone" not in headers:
            report["Value"] = encode(body)
        if "Marshal-Key" in headers:
            report["Key"] = encode(unquote_to_bytes(headers["Marshal-Key"]))
        query = headers.get("Marshal-Headers", "")
        pairs = parse_qsl(query, keep_blank_values=True, encoding="latin-1")
        report["Headers"] = [encode(s.encode("latin-1")) for p in pairs for s in p]
        log.info("report %s", json.dumps(report))
        self.respond(200, b"")


service.serve(Receiver)
