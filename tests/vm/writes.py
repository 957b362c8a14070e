"""Writes to a member until its machine loses power, or checks that the member has every acknowledged write.

DIR has the member's ca.crt, client.crt and client.key. `write` appends a line with the key and the revision of each
acknowledged write to DIR/acknowledged, and `check` reads that file.
"""

import argparse
import base64
import hashlib
import http.client
import json
import ssl
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

WRITERS = 4
# In bytes. The largest spans several blocks of the disk.
VALUE_SIZES = (32, 128, 640, 6400)
PREFIX = "writes/"
PREFIX_END = "writes0"
TIMEOUT_SECONDS = 1800
# The member's own time limit for a request can run out under emulation.
TIMEOUT_STATUSES = (http.HTTPStatus.SERVICE_UNAVAILABLE, http.HTTPStatus.GATEWAY_TIMEOUT)


class Client:
    """A connection to the member's JSON gateway."""

    def __init__(self, port: int, directory: Path):
        tls = ssl.create_default_context(cafile=directory / "ca.crt")
        tls.load_cert_chain(directory / "client.crt", directory / "client.key")
        self.connection = http.client.HTTPSConnection("127.0.0.1", port, context=tls, timeout=TIMEOUT_SECONDS)

    def call(self, method: str, **request: str) -> dict:
        """Repeats the request while the member is unavailable."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            self.connection.request("POST", f"/v3/kv/{method}", json.dumps(request))
            response = self.connection.getresponse()
            body = response.read()

            if response.status == http.HTTPStatus.OK:
                return json.loads(body)
            if response.status not in TIMEOUT_STATUSES or time.monotonic() > deadline:
                raise RuntimeError(f"{method} failed with status {response.status}: {body.decode()}")
            time.sleep(1)


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def value_of(key: str) -> str:
    """Derives the value from the key, so that the record does not have to hold it."""
    digest = hashlib.shake_128(key.encode())
    size = VALUE_SIZES[digest.digest(1)[0] % len(VALUE_SIZES)]
    return digest.hexdigest(size // 2)


def write(port: int, directory: Path) -> None:
    """Puts new keys over several connections, until one of them breaks."""
    stopped = threading.Event()

    def put_keys() -> None:
        try:
            client = Client(port, directory)
            with (directory / "acknowledged").open("a", buffering=1) as record:
                while not stopped.is_set():
                    key = f"{PREFIX}{uuid.uuid4().hex}"
                    answer = client.call("put", key=encode(key), value=encode(value_of(key)))
                    record.write(f"{key} {answer['header']['revision']}\n")
        finally:
            stopped.set()

    with ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(put_keys) for _ in range(WRITERS)]

    errors = [error for writer in writers if (error := writer.exception())]
    for error in errors:
        if not isinstance(error, (OSError, http.client.HTTPException)):
            raise error
    print(f"the writer lost its connection: {errors[0]}")


def check(port: int, directory: Path) -> None:
    """Exits with an error unless each acknowledged write has its value and its revision."""
    acknowledged = [line.split() for line in (directory / "acknowledged").read_text().splitlines()]
    if not acknowledged:
        sys.exit("no write was acknowledged")

    answer = Client(port, directory).call("range", key=encode(PREFIX), range_end=encode(PREFIX_END))
    stored = {kv["key"]: (kv.get("value"), kv["mod_revision"]) for kv in answer.get("kvs", [])}
    lost = [
        f"{key} at revision {revision}"
        for key, revision in acknowledged
        if stored.get(encode(key)) != (encode(value_of(key)), revision)
    ]

    print(f"{len(acknowledged)} writes acknowledged, {len(lost)} lost or changed")
    if lost:
        sys.exit("the first of them:\n" + "\n".join(lost[:10]))


def main() -> None:
    commands = {"write": write, "check": check}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("command", choices=commands)
    parser.add_argument("port", type=int, help="the member's client port on 127.0.0.1")
    parser.add_argument("directory", type=Path, metavar="DIR")

    arguments = parser.parse_args()
    commands[arguments.command](arguments.port, arguments.directory)


if __name__ == "__main__":
    main()
