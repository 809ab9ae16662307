"""Measures a Python handler that waits, behind marshal forward or in a poll loop.

Both print one line of JSON: the messages that were handled in a window of time.
"""

import argparse
import json
import multiprocessing
import threading
import time
from collections.abc import Callable
from multiprocessing.sharedctypes import Synchronized

import service
from confluent_kafka import Consumer, KafkaException

WINDOW = 5.0  # seconds


def measure(handled: Callable[[], int]) -> None:
    before, began = handled(), time.monotonic()
    time.sleep(WINDOW)
    result = {"Messages": handled() - before, "Seconds": time.monotonic() - began}
    print(json.dumps(result), flush=True)


def serve(delay: float) -> None:
    """Run the example service with another handler. The first line is its port."""
    lock, started, handled = threading.Lock(), threading.Event(), 0

    def handle(key: bytes | None, value: bytes) -> bytes:
        nonlocal handled
        time.sleep(delay)
        with lock:
            handled += 1
        started.set()
        return b""

    service.handle = handle
    server = service.Server(("127.0.0.1", 0), service.Handler)
    print(server.server_port, flush=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    started.wait()
    measure(lambda: handled)
    threading.Event().wait()  # until the forwarder has drained


def poll_loop(
    options: argparse.Namespace,
    owned: Synchronized[int],
    handled: Synchronized[int],
) -> None:
    consumer = Consumer(
        {
            "bootstrap.servers": options.brokers,
            "group.id": options.group,
            "auto.offset.reset": "earliest",
        }
    )
    consumer.subscribe([options.topic])
    while True:
        message = consumer.poll(1.0)
        if message is None:
            continue
        if message.error():
            raise KafkaException(message.error())
        time.sleep(options.delay)
        handled.value += 1
        owned.value = len(consumer.assignment())


def poll(options: argparse.Namespace) -> None:
    """Run a process for each partition. The window starts when each reads its own."""
    owned = [multiprocessing.Value("q", 0) for _ in range(options.processes)]
    handled = [multiprocessing.Value("q", 0) for _ in range(options.processes)]
    processes = [
        multiprocessing.Process(target=poll_loop, args=(options, *pair), daemon=True)
        for pair in zip(owned, handled, strict=True)
    ]
    for process in processes:
        process.start()
    while any(n.value != 1 for n in owned):
        if not all(process.is_alive() for process in processes):
            raise SystemExit("a consumer has failed")
        time.sleep(0.1)
    measure(lambda: sum(n.value for n in handled))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mode", choices=["serve", "poll"])
    parser.add_argument("--delay", type=float, required=True, help="in seconds")
    parser.add_argument("--processes", type=int)
    for name in ("--brokers", "--topic", "--group"):
        parser.add_argument(name)
    options = parser.parse_args()
    if options.mode == "serve":
        serve(options.delay)
    else:
        poll(options)


if __name__ == "__main__":
    main()
