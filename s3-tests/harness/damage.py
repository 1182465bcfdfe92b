"""Finds and damages bytes in a server's files, and shows what a client then reads."""

import os
import pathlib

import botocore.exceptions


def find_on_disk(server, data):
    """Yields (file, offset) for each file in the data directory that contains these bytes."""
    for path in pathlib.Path(server.data).rglob("*"):
        if path.is_file():
            content = path.read_bytes()
            at = content.find(data)
            if at >= 0:
                yield path, at


def flip(path, offset):
    """Flips one bit of the byte at this offset. A second call undoes it."""
    with open(path, "r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 0x40]))
        os.fsync(file.fileno())


def read_outcome(s3, key, **more):
    """Returns the body of a key in the bucket `box`, or None if the client received an error."""
    try:
        return s3.get_object(Bucket="box", Key=key, **more)["Body"].read()
    except (
        botocore.exceptions.ClientError,
        botocore.exceptions.HTTPClientError,
        botocore.exceptions.IncompleteReadError,
    ):
        return None
    except botocore.exceptions.ResponseStreamingError:
        return None


def last_written(path):
    """Returns the length of a file without the zeros at its end."""
    return len(path.read_bytes().rstrip(b"\0"))
