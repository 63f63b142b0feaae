"""Starts Redis with an append-only file: start_redis.py DIRECTORY [OPTION...]

After a power cut, the file can end in zeros where the last writes should be. Redis loads a file that is cut short, but
refuses one that is padded. Every command ends in a newline, so removing the zeros loses nothing.
"""

import os
import sys
from pathlib import Path

CHUNK_BYTES = 1 << 20


def remove_padding(path: Path) -> None:
    with path.open("r+b") as file:
        size = end = file.seek(0, os.SEEK_END)
        while end:
            start = file.seek(max(0, end - CHUNK_BYTES))
            end = start + len(file.read(end - start).rstrip(b"\0"))
            if end > start:
                break
        if end < size:
            file.truncate(end)
            print(f"removed {size - end} bytes of padding from {path}", flush=True)


if __name__ == "__main__":
    directory, *options = sys.argv[1:]
    for log in Path(directory).glob("appendonlydir/*.incr.aof"):
        remove_padding(log)
    os.execvp("redis-server", ["redis-server", "--dir", directory, "--appendonly", "yes", *options])
