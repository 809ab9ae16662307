"""The example service, except that the key "poison" kills its process."""

import os

import service

handle = service.handle


def crash_or_handle(key: bytes | None, value: bytes) -> bytes:
    if key == b"poison":
        os._exit(1)
    return handle(key, value)


service.handle = crash_or_handle
service.serve(service.Handler)
