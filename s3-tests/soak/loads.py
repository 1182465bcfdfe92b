"""Clients that work until they are told to end, and know what the store must hold."""

import hashlib
import itertools
import math
import random
import shutil
import subprocess
import threading
import time

import botocore.exceptions

from harness.clients import body_of, keys_of
from harness.disk_set import CLIENT_ERRORS
from harness.running import read_tree

KEYS = 40
# Time after which a failed change can no longer take effect.
SETTLE_S = 180
SIZES = [0, 100, 4000, 4000, 70_000, 70_000, 900_000, 2_500_000]
PROGRAM_TIMEOUT_S = 600


def digest(body):
    return None if body is None else hashlib.sha256(body).hexdigest()


def read(s3, bucket, key):
    """Returns the digest of an object, or None if it is missing."""
    try:
        return digest(body_of(s3, bucket, key))
    except botocore.exceptions.ClientError as error:
        if error.response["Error"]["Code"] != "NoSuchKey":
            raise
        return None


def differences(s3, bucket, model):
    """Returns the keys that are not as the model allows, in a read or in the listing."""
    listed = set(keys_of(s3, bucket))
    wrong = {key for key, allowed in model.items() if read(s3, bucket, key) not in allowed}
    unlisted = {key for key, allowed in model.items() if None not in allowed} - listed
    return wrong | unlisted | {key for key in listed if model.get(key, {None}) == {None}}


class Load:
    """Repeats `step`, which returns whether the store has served it."""

    pause_s = 0.05

    def __init__(self, name):
        self.name, self.chance = name, random.Random()
        self.served = self.refused = 0
        # It is held during each step.
        self.lock = threading.Lock()

    def run(self, ended):
        while not ended.wait(self.pause_s):
            with self.lock:
                is_served = self.step()
            self.served += is_served
            self.refused += not is_served


class CheckedLoad(Load):
    """Writes, renames, deletes and reads in one bucket, through any of the gateways.

    `model` has the digests that each key may have. A change that failed may still take effect, so
    its keys keep both possibilities and are only read for `SETTLE_S`. Then they are used again, so
    that the store does not grow, and growing memory means a leak.
    """

    def __init__(self, bucket, clients):
        super().__init__(bucket)
        self.clients, self.model, self.numbers = clients, {}, itertools.count()
        # The keys that are only read, each with the time until which that holds.
        self.read_only = {}

    def step(self):
        s3 = self.chance.choice(self.clients)
        for key, until in self.read_only.items():
            if until < time.monotonic():
                return self.check(s3, key, settles=True)

        certain = [key for key in self.model if key not in self.read_only]
        if len(certain) < KEYS:
            self.model[f"key{next(self.numbers)}"] = {None}
            return True

        key, other = self.chance.sample(certain, 2)
        target, kind = {"Bucket": self.name, "Key": key}, self.chance.random()
        if kind < 0.4:
            return self.check(s3, self.chance.choice(list(self.model)))
        if kind < 0.5:
            return self.change({key: None}, s3.delete_object, **target)
        if kind < 0.6 and None not in self.model[other]:
            changes = {key: min(self.model[other]), other: None}
            return self.change(changes, s3.rename_object, **target, RenameSource=other)
        body = self.chance.randbytes(self.chance.choice(SIZES))
        return self.change({key: digest(body)}, s3.put_object, **target, Body=body)

    def keep(self, s3, prefix):
        """Writes an object of each size that no step changes. It can be repeated if it fails."""
        for number, size in enumerate(SIZES):
            key = f"{prefix}/{number}"
            body = random.Random(f"{self.name}/{key}").randbytes(size)
            s3.put_object(Bucket=self.name, Key=key, Body=body)
            with self.lock:
                self.model[key], self.read_only[key] = {digest(body)}, math.inf

    def change(self, changes, call, **arguments):
        try:
            call(**arguments)
        except CLIENT_ERRORS as error:
            self.check_refusal(error)
            for key, new in changes.items():
                self.model[key] = self.model[key] | {new}
                self.read_only[key] = time.monotonic() + SETTLE_S
            return False
        self.model |= {key: {new} for key, new in changes.items()}
        return True

    def check(self, s3, key, settles=False):
        try:
            found = read(s3, self.name, key)
        except CLIENT_ERRORS as error:
            self.check_refusal(error)
            return False
        assert found in self.model[key], f"a wrong read of {self.name}/{key}"
        if settles:
            self.model[key] = {found}
            del self.read_only[key]
        return True

    @staticmethod
    def check_refusal(error):
        """A fault excuses a broken connection and a 503, and nothing else."""
        if isinstance(error, botocore.exceptions.ClientError):
            assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 503, error.response


class ProgramLoad(Load):
    """Changes a tree of files, and has a program store it."""

    pause_s = 5

    def __init__(self, name, directory, environment):
        super().__init__(name)
        self.source, self.copy = directory / name / "source", directory / name / "copy"
        self.source.mkdir(parents=True)
        self.environment = environment

    def call(self, *words):
        words, pipes = [self.name, *map(str, words)], dict(capture_output=True, text=True)
        return subprocess.run(words, env=self.environment, timeout=PROGRAM_TIMEOUT_S, **pipes)

    def succeeds(self, *words):
        done = self.call(*words)
        assert done.returncode == 0, (words, done.stdout, done.stderr)

    def change_files(self):
        size = self.chance.choice([1000, 300_000, 6_000_000])
        (self.source / f"file{self.chance.randrange(6)}").write_bytes(self.chance.randbytes(size))


class Restic(ProgramLoad):
    def step(self):
        self.change_files()
        # A run that has failed leaves its lock.
        steps = [("unlock",), ("backup", self.source), ("forget", "--keep-last", 2, "--prune")]
        return all(self.call(*words).returncode == 0 for words in steps)

    def verify(self):
        self.succeeds("unlock")
        self.succeeds("backup", self.source)
        self.succeeds("check", "--read-data")
        self.succeeds("restore", "latest", "--target", self.copy)
        assert read_tree(self.copy / self.source.relative_to("/")) == read_tree(self.source)


class Rclone(ProgramLoad):
    def step(self):
        self.change_files()
        shutil.rmtree(self.copy, ignore_errors=True)
        steps = [("sync", self.source, "fz:rclone"), ("sync", "fz:rclone", self.copy)]
        if not all(self.call(*words).returncode == 0 for words in steps):
            return False
        assert read_tree(self.copy) == read_tree(self.source), "rclone has read other bytes"
        return True

    def verify(self):
        assert self.step()
