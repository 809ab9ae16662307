"""A WSGI handler that sleeps, and then logs the message's number, key and time."""

import os
import time
from wsgiref.types import StartResponse, WSGIEnvironment


def application(request: WSGIEnvironment, respond: StartResponse) -> list[bytes]:
    number = request["wsgi.input"].read().decode()
    while os.path.exists("database-hangs"):
        time.sleep(0.1)
    time.sleep(float(os.environ["WORK_SECONDS"]))
    with open("finished.log", "a") as log:
        log.write(f"{number} {request['HTTP_MARSHAL_KEY']} {time.time()}\n")
    respond("200 OK", [("Content-Length", "2")])
    return [b"ok"]
