"""Events at real brokers, read with other people's libraries, and rules that `mc` sets."""

import asyncio
import hashlib
import json
import os
import pathlib
import socket
import subprocess
from unittest.mock import ANY

import pytest

from harness.authority import Authority
from harness.clients import put
from harness.iam import Caller
from harness.ports import free_ports
from harness.programs import FOLDER, program
from harness.server import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from harness.targets import CHANGES, Target, key_of, notify
from harness.waiting import wait_until

pytestmark = [pytest.mark.clients, pytest.mark.brokers]

USER, PASSWORD = "store", "the-password"


class Broker:
    """A broker with a password, which keeps its ports and its data when it is killed.

    With an `authority` it speaks TLS on `tls_port`.
    """

    def __init__(self, directory):
        self.directory, self.process, self.authority = directory, None, None
        self.port, self.tls_port, self.controller_port = free_ports(3)

    def start(self):
        with open(self.directory / "broker.log", "ab") as log:
            self.process = subprocess.Popen(self.words(), stdout=log, stderr=log)

        def listens():
            assert self.process.poll() is None, (self.directory / "broker.log").read_text()
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.port)) == 0

        wait_until("the broker", listens, 120, pause_s=0.1)

    def kill(self):
        self.process.kill()
        self.process.wait(30)


class Nats(Broker):
    scheme, tls_scheme, user = "nats", "tls", USER

    def words(self):
        tls = []
        if self.authority:
            self.port = self.tls_port
            tls = ["--tls", "--tlscert", self.authority.certificate, "--tlskey", self.authority.key]
        where = ["-a", "127.0.0.1", "-p", str(self.port), "-sd", self.directory]
        return ["nats-server", "-js", *where, *tls, "--user", USER, "--pass", PASSWORD]

    def with_streams(self, work):
        import nats

        async def run():
            client = await nats.connect(f"127.0.0.1:{self.port}", user=USER, password=PASSWORD)
            try:
                return await work(client.jetstream())
            finally:
                await client.close()

        return asyncio.run(run())

    def create(self):
        self.with_streams(lambda streams: streams.add_stream(name="s3", subjects=["events"]))

    def messages(self):
        async def read(streams):
            last = (await streams.stream_info("s3")).state.last_seq
            return [(await streams.get_msg("s3", at + 1)).data for at in range(last)]

        return self.with_streams(read)


class Redis(Broker):
    scheme, tls_scheme, user = "redis", "rediss", "default"

    def words(self):
        where = ["--bind", "127.0.0.1", "--port", str(self.port), "--dir", self.directory]
        durable = ["--appendonly", "yes", "--appendfsync", "always"]
        if self.authority:
            where += ["--tls-port", str(self.tls_port), "--tls-auth-clients", "no"]
            where += ["--tls-cert-file", self.authority.certificate]
            where += ["--tls-key-file", self.authority.key]
        return ["redis-server", *where, *durable, "--requirepass", PASSWORD]

    def create(self):
        """The first event creates the stream."""

    def messages(self):
        import redis

        client = redis.Redis("127.0.0.1", self.port, password=PASSWORD)
        return [fields[b"event"] for _, fields in client.xrange("events")]


class Kafka(Broker):
    scheme, tls_scheme, user = "kafka", "kafkas", USER
    # The broker whose cluster it joins.
    first = None

    def words(self):
        jars = FOLDER / "kafka"
        pom = pathlib.Path(__file__).with_name("kafka") / "pom.xml"
        java = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-cp", f"{jars}/*"]
        file = self.directory / "kafka.properties"
        if not file.exists():
            copy = ["dependency:copy-dependencies", f"-DoutputDirectory={jars}"]
            subprocess.run(["mvn", "-q", "-B", "-f", pom, *copy], check=True)
            login = "org.apache.kafka.common.security.plain.PlainLoginModule required "
            login += f'username="{USER}" password="{PASSWORD}" user_{USER}="{PASSWORD}";'
            scram = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
            first = self.first or self
            own, controller = (f"127.0.0.1:{it}" for it in (self.port, first.controller_port))
            listeners = f"SASL_PLAINTEXT://{own}" + (
                "" if self.first else f",CONTROLLER://{controller}"
            )
            file.write_text(f"""
                process.roles={"broker" if self.first else "broker,controller"}
                node.id={2 if self.first else 1}
                controller.quorum.voters=1@{controller}
                controller.listener.names=CONTROLLER
                listeners={listeners}
                listener.security.protocol.map=SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
                inter.broker.listener.name=SASL_PLAINTEXT
                sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512
                listener.name.sasl_plaintext.scram-sha-256.sasl.jaas.config={scram}
                listener.name.sasl_plaintext.scram-sha-512.sasl.jaas.config={scram}
                listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config={scram}
                listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config={scram}
                sasl.mechanism.inter.broker.protocol=PLAIN
                listener.name.sasl_plaintext.plain.sasl.jaas.config={login}
                listener.name.sasl_ssl.plain.sasl.jaas.config={login}
                log.dirs={self.directory}/data
            """)
            words = ["kafka.tools.StorageTool", "format", "-t", "A" * 21 + "Q", "-c", file]
            for bits in () if self.first else (256, 512):
                words += ["--add-scram", f"SCRAM-SHA-{bits}=[name={USER},password={PASSWORD}]"]
            subprocess.run([*java, *words], check=True)
        if self.authority:
            keys = self.directory / "keys.pem"
            keys.write_text(self.authority.key.read_text() + self.authority.certificate.read_text())
            text = file.read_text().replace("map=", "map=SASL_SSL:SASL_SSL,")
            text = text.replace(" listeners=", f" listeners=SASL_SSL://127.0.0.1:{self.tls_port},")
            file.write_text(f"{text}\nssl.keystore.type=PEM\nssl.keystore.location={keys}\n")
        return [*java, "kafka.Kafka", file]

    def client(self, kind, **more):
        return kind(
            bootstrap_servers=f"127.0.0.1:{self.port}",
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism="PLAIN",
            sasl_plain_username=USER,
            sasl_plain_password=PASSWORD,
            **more,
        )

    def create(self):
        import kafka.admin

        client = self.client(kafka.KafkaAdminClient)
        client.create_topics([kafka.admin.NewTopic("events", 3, 1)])
        client.close()

    def limit_producers(self, bytes_per_s):
        login = "org.apache.kafka.common.security.plain.PlainLoginModule required "
        settings = f"""
            bootstrap.servers=127.0.0.1:{self.port}
            security.protocol=SASL_PLAINTEXT
            sasl.mechanism=PLAIN
            sasl.jaas.config={login}username="{USER}" password="{PASSWORD}";
        """
        source = pathlib.Path(__file__).with_name("kafka") / "LimitProducers.java"
        words = ["java", "-cp", f"{FOLDER}/kafka/*", source, settings, USER, str(bytes_per_s)]
        subprocess.run(words, check=True)

    def messages(self, numbers=range(3)):
        import kafka

        client = self.client(kafka.KafkaConsumer, auto_offset_reset="earliest")
        partitions = [kafka.TopicPartition("events", number) for number in numbers]
        client.assign(partitions)
        count, found = sum(client.end_offsets(partitions).values()), []
        while len(found) < count:
            found += [it.value for batch in client.poll(1000).values() for it in batch]
        client.close()
        return found


@pytest.mark.timeout(900)
@pytest.mark.parametrize("kind", [Nats, Redis, Kafka])
def test_a_broker_gets_every_event_although_it_is_killed(make_server, tmp_path, request, kind):
    server, broker = make_server().start(), kind(tmp_path)
    broker.start()
    request.addfinalizer(broker.kill)
    broker.create()
    s3, url = Caller(server).s3, f"{broker.scheme}://127.0.0.1:{broker.port}/events"
    target = Target(server, url, "--user", broker.user, secret="wrong")
    s3.create_bucket(Bucket="box")
    notify(s3, "box", target.rule())

    def write(keys):
        for key in keys:
            put(s3, "box", key, b"x")
            s3.delete_object(Bucket="box", Key=key)

    keys = [f"k{number}" for number in range(40)]
    write(keys[:20])
    assert target.wait_for("the refusal", lambda state: state["last_error"])["pending"] == 40
    (tmp_path / "password").write_text(PASSWORD)
    target.command("set", url, "--user", broker.user, "--secret-file", str(tmp_path / "password"))
    target.wait_until_idle()

    broker.kill()
    write(keys[20:])
    assert target.wait_for("the outage", lambda state: state["last_error"])["pending"] == 40
    broker.start()
    assert target.wait_until_idle(120)["failures"] == 0

    events = {}
    for (record,) in (json.loads(message)["Records"] for message in broker.messages()):
        of_key = events.setdefault(key_of(record), {})
        of_key.setdefault(record["s3"]["object"]["sequencer"], record["eventName"])
    expected = ["ObjectCreated:Put", "ObjectRemoved:Delete"]
    assert {key: list(it.values()) for key, it in events.items()} == dict.fromkeys(keys, expected)

    broker.kill()
    url = f"{broker.tls_scheme}://127.0.0.1:{broker.tls_port}/events"
    words = [url, "--user", broker.user, "--secret-file", str(tmp_path / "password")]
    target.command("set", *words)
    write(["secure"])
    target.wait_for("the new address", lambda state: f":{broker.tls_port}" in str(state))
    broker.authority = Authority(tmp_path)
    broker.start()
    assert target.wait_for("distrust", lambda it: "certificate" in str(it), 60)["pending"] == 2
    target.command("set", *words, "--target-ca", str(broker.authority.ca))
    assert target.wait_until_idle(120)["failures"] == 0

    assert PASSWORD not in server.log()
    server.check_log()


def started(request, broker):
    broker.start()
    request.addfinalizer(broker.kill)
    return broker


def test_two_targets_on_one_stream_both_arrive(server, s3, bucket, tmp_path, request):
    broker = started(request, Nats(tmp_path))
    broker.with_streams(lambda streams: streams.add_stream(name="s3", subjects=["a", "b"]))
    urls = (f"nats://127.0.0.1:{broker.port}/{subject}" for subject in "ab")
    targets = [Target(server, url, "--user", USER, secret=PASSWORD) for url in urls]
    notify(s3, bucket, *(target.rule() for target in targets))

    put(s3, bucket, "k", b"x")
    for target in targets:
        target.wait_until_idle()
    assert sum(b"Records" in message for message in broker.messages()) == 2


def kafka_target(server, s3, bucket, url):
    target = Target(server, url, "--user", USER, secret=PASSWORD)
    notify(s3, bucket, target.rule())
    return target


def keys_in(broker, **more):
    messages = map(json.loads, broker.messages(**more))
    return sorted(key_of(it["Records"][0]) for it in messages if "Records" in it)


@pytest.mark.timeout(900)
def test_kafka_takes_scram_and_any_bootstrap_broker(server, s3, bucket, tmp_path, request):
    broker = started(request, Kafka(tmp_path))
    broker.create()
    brokers = f"127.0.0.1:{broker.tls_port},127.0.0.1:{broker.port}"
    for bits in "256", "512":
        target = kafka_target(server, s3, bucket, f"kafka://{brokers}/events?sasl=scram-sha-{bits}")
        put(s3, bucket, bits, b"x")
        target.wait_until_idle()
    assert keys_in(broker) == ["256", "512"]


@pytest.mark.timeout(900)
def test_a_throttling_kafka_gets_each_event_once(server, s3, bucket, tmp_path, request):
    broker = started(request, Kafka(tmp_path))
    broker.create()
    broker.limit_producers(bytes_per_s=1500)
    target = kafka_target(server, s3, bucket, f"kafka://127.0.0.1:{broker.port}/events")

    keys = [f"k{number:02}" for number in range(40)]
    for key in keys:
        put(s3, bucket, key, b"x")
    target.wait_until_idle(240)
    assert keys_in(broker) == keys


@pytest.mark.timeout(900)
def test_a_partition_without_a_leader_delays_only_its_keys(server, s3, bucket, tmp_path, request):
    import kafka.admin

    (tmp_path / "second").mkdir()
    first, second = started(request, Kafka(tmp_path)), Kafka(tmp_path / "second")
    second.first = first
    started(request, second)
    client = first.client(kafka.KafkaAdminClient)
    wait_until("both brokers", lambda: len(client.describe_cluster()["brokers"]) == 2, 60)
    homes = {0: [1], 1: [1], 2: [2]}
    client.create_topics([kafka.admin.NewTopic("events", -1, -1, replica_assignments=homes)])
    client.close()
    second.process.terminate()
    second.process.wait(120)

    target = kafka_target(server, s3, bucket, f"kafka://127.0.0.1:{first.port}/events")
    keys = [f"k{number:02}" for number in range(60)]
    for key in keys:
        put(s3, bucket, key, b"x")
    partition = lambda key: int(hashlib.sha256(f"{bucket}/{key}".encode()).hexdigest()[:4], 16) % 3
    reachable = [key for key in keys if partition(key) < 2]
    wait_until(
        "the other keys", lambda: keys_in(first, numbers=[0, 1]) == reachable, 120, pause_s=1
    )

    second.start()
    assert target.wait_until_idle(240)["failures"] == 0
    assert keys_in(first) == keys


def minio_server(make_either, kind, **targets):
    """Starts a server whose bucket `box` sends to targets, given as settings by their ids."""
    variables = {
        f"MINIO_NOTIFY_{kind.upper()}_{name}_{id}": value
        for id, settings in targets.items()
        for name, value in {"ENABLE": "on", **settings}.items()
    }
    s3 = Caller(make_either(**variables).start()).s3
    s3.create_bucket(Bucket="box")
    arns = [f"arn:minio:sqs::{id}:{kind}" for id in targets]
    notify(s3, "box", *({"QueueArn": arn, "Events": CHANGES} for arn in arns))
    return s3


def test_minios_variables_fill_a_hash_and_a_list_of_redis(make_either, tmp_path, request):
    import redis

    broker = Redis(tmp_path)
    broker.start()
    request.addfinalizer(broker.kill)
    client = redis.Redis("127.0.0.1", broker.port, password=PASSWORD)
    where = {"ADDRESS": f"127.0.0.1:{broker.port}", "PASSWORD": PASSWORD}
    keys, log = dict(KEY="keys", FORMAT="namespace"), dict(KEY="log", FORMAT="access")
    s3 = minio_server(make_either, "redis", A=where | keys, B=where | log)

    put(s3, "box", "a/b", b"x")
    (record,) = json.loads(wait_until("the field", lambda: client.hget("keys", "box/a/b")))[
        "Records"
    ]
    assert (record["eventName"], record["s3"]["object"]["key"]) == ("s3:ObjectCreated:Put", "a%2Fb")
    first = json.loads(wait_until("the entry", lambda: client.lindex("log", 0)))
    assert first == [{"Event": [record | {"eventTime": ANY}], "EventTime": ANY}]
    s3.delete_object(Bucket="box", Key="a/b")
    wait_until("the deletion", lambda: client.llen("log") == 2 and not client.exists("keys"))


@pytest.mark.parametrize("jetstream", ["on", "off"])
def test_minios_variables_publish_to_nats(make_either, tmp_path, request, jetstream):
    import nats

    broker = Nats(tmp_path)
    broker.start()
    request.addfinalizer(broker.kill)
    if jetstream == "on":
        broker.create()
    address = f"127.0.0.1:{broker.port}"
    settings = dict(ADDRESS=address, SUBJECT="events", USERNAME=USER, PASSWORD=PASSWORD)
    s3 = minio_server(make_either, "nats", A=settings | {"JETSTREAM": jetstream})

    async def receive():
        client = await nats.connect(address, user=USER, password=PASSWORD)
        subscription = await client.subscribe("events")
        await client.flush()
        put(s3, "box", "k", b"x")
        message = await subscription.next_msg(30)
        await client.close()
        return json.loads(message.data)

    expected = {"EventName": "s3:ObjectCreated:Put", "Key": "box/k", "Records": [ANY]}
    assert asyncio.run(receive()) == expected


@pytest.mark.timeout(900)
def test_minios_variables_publish_to_kafka(make_either, tmp_path, request):
    broker = Kafka(tmp_path)
    broker.start()
    request.addfinalizer(broker.kill)
    broker.create()
    login = dict(SASL="on", SASL_USERNAME=USER, SASL_PASSWORD=PASSWORD)
    settings = dict(BROKERS=f"127.0.0.1:{broker.port}", TOPIC="events", **login)

    put(minio_server(make_either, "kafka", A=settings), "box", "k", b"x")
    expected = {"EventName": "s3:ObjectCreated:Put", "Key": "box/k", "Records": [ANY]}
    assert json.loads(wait_until("the event", broker.messages)[0]) == expected


def test_plain_nats_that_forbids_the_subject_fails_the_test_event(make_server, tmp_path, request):
    server, broker = make_server().start(), Nats(tmp_path)
    user = f'{{user: {USER}, password: "{PASSWORD}", permissions: {{publish: "open"}}}}'
    config = tmp_path / "nats.conf"
    config.write_text(f"listen: 127.0.0.1:{broker.port}\nauthorization {{users: [{user}]}}\n")
    broker.words = lambda: ["nats-server", "-c", config]
    broker.start()
    request.addfinalizer(broker.kill)

    def test(subject):
        url, words = f"nats://127.0.0.1:{broker.port}/{subject}", ["--format", "minio-plain-nats"]
        return Target(server, url, "--user", USER, *words, secret=PASSWORD).command("test")

    assert "accepted" in test("open")
    with pytest.raises(AssertionError, match="(?i)permissions violation"):
        test("closed")


def test_libraries_for_aws_and_for_webhooks_accept_the_events(server, s3, versioned, make_webhook):
    from aws_lambda_powertools.utilities.parser.models import S3Model
    from standardwebhooks.webhooks import Webhook

    webhook = make_webhook()
    target = Target(server, webhook.url)
    notify(s3, versioned, target.rule([*CHANGES, "s3:ObjectTagging:*"]))
    version = put(s3, versioned, "a b", b"123")["VersionId"]
    s3.put_object_tagging(
        Bucket=versioned, Key="a b", Tagging={"TagSet": [{"Key": "a", "Value": ""}]}
    )
    s3.delete_object(Bucket=versioned, Key="a b")
    s3.delete_object(Bucket=versioned, Key="a b", VersionId=version)
    webhook.wait_for(4)

    verifier = Webhook(target.secret)
    events = [verifier.verify(body, headers) for headers, body in webhook.requests]
    # The library demands a size of all but removals, which AWS's own events of tags lack.
    parsed = [S3Model(**event).Records[0] for event in events if "Tagging" not in str(event)]
    assert [(it.s3.bucket.name, it.s3.object.key) for it in parsed] == [(versioned, "a+b")] * 3
    assert (parsed[0].s3.object.size, parsed[0].s3.object.versionId) == (3, version)


def test_mc_adds_lists_and_removes_a_rule(server, s3, bucket, make_webhook, tmp_path):
    host = server.endpoint.replace("//", f"//{ROOT_ACCESS_KEY}:{ROOT_SECRET_KEY}@")
    environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "MC_HOST_f": host}

    def mc(verb, *words):
        words = [program("mc"), "event", verb, f"f/{bucket}", *words]
        return subprocess.check_output(words, env=environment, text=True, timeout=60)

    webhook = make_webhook()
    arn = f"arn:minio:sqs::{Target(server, webhook.url).name}:webhook"
    mc("add", arn, "--event", "put,delete", "--suffix", ".jpg")
    for key in ("a.png", "a.jpg"):
        put(s3, bucket, key, b"")
    assert [key_of(record) for record in webhook.wait_for(1)] == ["a.jpg"]
    assert arn in mc("ls")
    mc("rm", arn, "--event", "put,delete", "--suffix", ".jpg")
    assert arn not in mc("ls")
