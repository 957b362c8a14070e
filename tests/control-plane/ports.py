"""Reserves ports with the same lock files as tests/src/ports.rs, so that other tests can run at the same time."""

import fcntl
import os
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

FIRST_PORT = 15_000
PORTS_PER_BLOCK = 100
BLOCKS = 170


def is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def free_ports() -> Iterator[int]:
    """Yields ports on 127.0.0.1, which stay reserved until this process ends."""
    locks = Path(tempfile.gettempdir()) / f"kvd-ports-{os.geteuid()}"
    locks.mkdir(exist_ok=True)

    for block in range(BLOCKS):
        lock = os.open(locks / str(block), os.O_WRONLY | os.O_CREAT, 0o666)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(lock)
            continue

        first = FIRST_PORT + block * PORTS_PER_BLOCK
        yield from filter(is_free, range(first, first + PORTS_PER_BLOCK))

    raise RuntimeError(f"no free port from {FIRST_PORT}: other tests have locked the files in {locks}")
