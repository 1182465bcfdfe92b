"""The Helm chart and the commands of docs/guides/kubernetes.md.

A real control plane accepts and schedules the pods, in namespaces that enforce the `restricted` Pod
Security Standard. No kubelet runs them, but the stand-in of `harness.kubelet`. Needs root.
"""

import base64
import concurrent.futures
import contextlib
import os
import pathlib
import re
import secrets
import shlex
import shutil
import ssl
import subprocess
import types

import pytest
import yaml

from harness import console, kubelet
from harness.clients import client_of
from harness.kubernetes import ControlPlane
from harness.manual import Manual
from harness.private_network import private_network
from harness.programs import program
from harness.waiting import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(1800),
    pytest.mark.filterwarnings("ignore:Unverified HTTPS request"),
]

DEPLOY = pathlib.Path(__file__).resolve().parents[2] / "deploy"
CHART = DEPLOY / "helm" / "ferrozone"
UPGRADE = "helm upgrade ferrozone deploy/helm/ferrozone --reuse-values"
INSTALL = "helm install ferrozone deploy/helm/ferrozone --set mode=cluster,image.tag=v1"
DEADLINE_S = 300
# Small files and short deadlines. The large number must not reach the TOML file as a float.
SMALL = {
    "admin": {"disk_full_percent": 100},
    "s3": {"connections_max": 1_000_000},
    "om": {"log_segment": "4MiB"},
    "scm": {"stale_after": "8s", "dead_after": "15s", "repair_delay": "1s"},
    "datanode": {"growth_step": "4MiB", "reserve": "16MiB"},
}
SERVICE_MONITOR = {
    "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
    "spec": {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {
                    "openAPIV3Schema": {
                        "type": "object",
                        "x-kubernetes-preserve-unknown-fields": True,
                    }
                },
            }
        ],
    },
}


def helm(*words):
    return subprocess.run([program("helm"), *words], capture_output=True, text=True)


@pytest.mark.parametrize("mode", ["server", "cluster"])
def test_lint(mode):
    everything = "ingress.enabled=true,ingress.host=a.test,serviceMonitor.enabled=true,tlsSecret=a"
    for values in (f"mode={mode}", f"mode={mode},{everything},ingress.consoleHost=b.test"):
        done = helm("lint", "--strict", CHART, "--set", f"image.tag=v1,{values}")
        assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    "values, message",
    [
        ("mode=distributed", "/mode"),
        ("cluster.replicas=2", "/cluster/replicas"),
        ("cluster.decommissioned={2}", "take it off the list"),
        ("mode=cluster", "cannot use the tag latest"),
        ("server.storage.size=20", "/server/storage/size"),
        ("server.storge.size=20Gi", "storge"),
        ("config.data_dir=/tmp", "/config/data_dir"),
        ("config.users[0].secret_key=secret", "/config/users"),
        ("ingress.enabled=true", "/ingress/host"),
        ("ingress.enabled=true,ingress.host=a.test,ingress.consoleHost=a.test", "must differ"),
    ],
)
def test_bad_values_are_refused(values, message):
    done = helm("template", CHART, "--set", values)
    assert done.returncode != 0 and message in done.stderr, done.stderr


@pytest.mark.parametrize("mode", ["server", "cluster"])
def test_the_longest_release_name_leaves_room_for_the_names_of_pods(mode):
    rendered = helm("template", "x" * 53, CHART, "--set", f"mode={mode},image.tag=v1").stdout
    (found,) = (it for it in yaml.safe_load_all(rendered) if it["kind"] == "StatefulSet")
    # A prefix of another length would not find the claims of an earlier install.
    assert re.fullmatch("x{43}-[a-z]{1,8}", found["metadata"]["name"])


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    # The private network reaches no registry, so the programs are installed first.
    for name in ("etcd", "kube-apiserver", "kubectl", "helm"):
        program(name)

    with private_network():
        api = ControlPlane(tmp_path_factory.mktemp("control-plane"))
        try:
            api.start()
            kubelet.prepare(api)
            definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
            api.call("POST", definitions, SERVICE_MONITOR)
            yield api
        finally:
            api.stop()
            shutil.rmtree(api.directory / "etcd", ignore_errors=True)


class Namespace:
    """A namespace with its pods, and the shell of its operator."""

    def __init__(self, api, directory):
        self.api, self.name = api, f"test-{secrets.token_hex(4)}"
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": self.name, "labels": labels}})
        self.kubelet = kubelet.Kubelet(api, self.name, directory / "kubelet")

        # `kubectl exec POD -- COMMAND` would call the kubelet.
        (directory / "bin").mkdir()
        (directory / "bin" / "kubectl").write_text(
            f'#!/bin/sh\n[ "$1" = exec ] || exec {program("kubectl")} "$@"\npod=$2; shift 3\n'
            f'exec {shlex.join(self.kubelet.runc)} exec "$pod" "$@" < /dev/null\n'
        )
        (directory / "bin" / "kubectl").chmod(0o755)
        (directory / "bin" / "helm").symlink_to(program("helm"))

        self.chart = shutil.copytree(CHART, directory / "deploy" / "helm" / "ferrozone")
        with self.default_values() as values:
            values["config"] = SMALL
        environment = {"KUBECONFIG": str(api.kubeconfig(self.name))}
        self.manual = Manual("guides/kubernetes.md", directory, environment)
        self.run, self.follow = self.manual.run, self.manual.follow

    @contextlib.contextmanager
    def default_values(self):
        """Lets a test change values that the page's commands do not set."""
        values = yaml.safe_load((self.chart / "values.yaml").read_text())
        yield values
        (self.chart / "values.yaml").write_text(yaml.safe_dump(values))

    def get(self, path, group="/api/v1"):
        return self.api.call("GET", f"{group}/namespaces/{self.name}/{path}")

    def secret(self, name):
        data = self.get(f"secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def addresses(self, service):
        """Returns the addresses of the pods to which a Service sends connections."""
        found = wait_until(service, lambda: self.kubelet.endpoints(service), DEADLINE_S)
        return [endpoint["addresses"][0] for _, endpoint in found]

    def s3(self, address=None, root="ferrozone-root"):
        """Returns a client that does not retry."""
        pod = types.SimpleNamespace(
            endpoint=f"http://{address or self.addresses('ferrozone')[0]}:9000"
        )
        return client_of(pod, *self.secret(root).values(), proxies={})

    def put(self, objects, key):
        """Stores an encrypted object, which can be read only with the same cluster key."""
        objects[key] = os.urandom(300_000)
        self.s3().put_object(
            Bucket="photos", Key=key, Body=objects[key], ServerSideEncryption="AES256"
        )

    def check(self, objects, **options):
        """Reads all objects through each pod of the Service."""
        for address in self.addresses("ferrozone"):
            s3 = self.s3(address, **options)
            for key, body in objects.items():
                assert s3.get_object(Bucket="photos", Key=key)["Body"].read() == body

    def evict(self, pod):
        """Asks as `kubectl drain` does. Returns whether the disruption budget allows it."""
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        answer = self.api.send("POST", f"{self.kubelet.path}/pods/{pod}/eviction", body)
        assert answer.status in (201, 429), answer.data
        return answer.status == 201


@pytest.fixture
def namespace(api, tmp_path):
    namespace = Namespace(api, tmp_path)
    try:
        yield namespace
        assert namespace.kubelet.thread.is_alive(), "the stand-in for the kubelet has failed"
    finally:
        namespace.manual.close()
        namespace.kubelet.end()
        shutil.rmtree(tmp_path / "kubelet" / "volumes", ignore_errors=True)

    assert all(code == 0 for _, code in namespace.kubelet.stopped), namespace.kubelet.stopped
    for log in (tmp_path / "kubelet").glob("*.log"):
        assert "panicked" not in log.read_text(), log


@pytest.fixture
def no_kubelet(api, tmp_path):
    """A namespace whose pods never start."""
    namespace = Namespace(api, tmp_path)
    namespace.kubelet.end()
    yield namespace
    namespace.manual.close()


def wait_for(namespace, kind, count):
    """Returns the objects of a kind, by name, when there are this many."""

    def found():
        items = namespace.get(kind)["items"]
        return len(items) == count and {item["metadata"]["name"]: item for item in items}

    return wait_until(f"{count} {kind}", found, DEADLINE_S)


def test_no_restart_while_a_lower_pod_is_down(no_kubelet):
    def report(down):
        for number in range(3):
            ready = {"type": "Ready", "status": str(number != down)}
            path = f"{no_kubelet.kubelet.path}/pods/ferrozone-node-{number}/status"
            no_kubelet.api.call("PATCH", path, {"status": {"conditions": [ready]}})

    run = no_kubelet.run
    run(INSTALL)
    wait_for(no_kubelet, "pods", 3)
    report(down=0)
    for change in ("image.tag=v2", "config.om.cache=32MiB", "cluster.resources.limits.memory=8Gi"):
        printed = run(f"{UPGRADE} --set {change}", fails=True)
        assert "restart ferrozone-node-1 while ferrozone-node-0 is not ready" in printed

    # The cluster can be mended if the highest pod is down, or by a stop.
    report(down=2)
    run(f"{UPGRADE} --set config.om.cache=32MiB --dry-run=server")
    report(down=0)
    run(f"{UPGRADE} --set config.om.cache=32MiB,cluster.stopped=true")
    run(f"{UPGRADE} --set cluster.stopped=false")


def test_stale_values_are_refused_even_after_an_uninstall(no_kubelet):
    run = no_kubelet.run
    values = "cluster.replicas=5"
    run(f"{INSTALL} --set '{values}'")
    wait_for(no_kubelet, "persistentvolumeclaims", 5)

    def check_refusals(command):
        for change, message in [
            ("cluster.replicas=4", "leaves out ferrozone-node-4"),
            ("cluster.replicas=3,cluster.decommissioned={4}", "ferrozone-node-3"),
            ("mode=server", "mode cannot be changed"),
        ]:
            assert message in run(f"{command} --set '{change}'", fails=True)

    check_refusals(UPGRADE)
    run("helm uninstall ferrozone")
    check_refusals(f"{INSTALL} --set '{values}'")
    run(f"{INSTALL} --set '{values}'")

    # The ways out that the messages name.
    run(f"{UPGRADE} --set 'cluster.replicas=3,cluster.decommissioned={{3,4}}'")
    run(f"{UPGRADE} --set-json 'cluster.replicas=5,cluster.decommissioned=[]'")
    run("helm uninstall ferrozone\nkubectl delete pvc --all --wait=false")
    run(INSTALL)


def test_volumes_grow(no_kubelet):
    run = no_kubelet.run
    growing = {"metadata": {"name": "growing"}, "provisioner": "test", "allowVolumeExpansion": True}
    no_kubelet.api.call("POST", "/apis/storage.k8s.io/v1/storageclasses", growing)
    # The API server stores this size as 512Gi, which is no change.
    storage = "cluster.storage"
    run(f"{INSTALL} --set {storage}.size=0.5Ti,{storage}.className=growing")
    run(UPGRADE)
    for change, message in [
        ("storage.size=800Gi", "storage.size=512Gi"),
        ("storage.volumes=2", "storage.volumes=1"),
        ("storage.className=other", 'storage.className="growing"'),
    ]:
        assert message in run(f"{UPGRADE} --set cluster.{change}", fails=True)

    pods = wait_for(no_kubelet, "pods", 3)
    no_kubelet.kubelet.provision_volumes()
    run("kubectl wait --for=jsonpath={.status.phase}=Bound pvc --all --timeout 5m")
    no_kubelet.follow("Grow the volumes")
    claim = no_kubelet.get("persistentvolumeclaims/data-ferrozone-node-2")
    assert claim["spec"]["resources"]["requests"] == {"storage": "800Gi"}

    # The new StatefulSet adopts the pods, and sees no reason to restart them.
    adopted = "jsonpath={.status.updatedReplicas}=3"
    run(f"kubectl wait --for={adopted} statefulset/ferrozone-node --timeout 5m")
    for name, pod in wait_for(no_kubelet, "pods", 3).items():
        assert pod["metadata"]["uid"] == pods[name]["metadata"]["uid"]


def test_one_server(namespace):
    objects = {}
    namespace.follow("Install a single server")
    namespace.put(objects, "first")
    assert namespace.run("kubectl exec ferrozone-server-0 -- id -u") == "10001\n"
    assert "first" in namespace.run("kubectl exec ferrozone-server-0 -- ferrozone ls s3://photos/")

    # The command of NOTES.txt shows keys with which one can sign in to the console.
    notes = namespace.run("helm get notes ferrozone")
    shown = namespace.run(re.search(r"kubectl .* get secret .*\n.*", notes)[0])
    keys = [line.split("=")[1] for line in shown.split()]
    (address,) = namespace.addresses("ferrozone-console")
    assert console.sign_in((address, 9003), *keys).status == 204

    # An uninstall loses nothing.
    namespace.run("helm uninstall ferrozone")
    namespace.run("kubectl wait --for=delete pod/ferrozone-server-0 --timeout 5m")
    namespace.follow("Install a single server")
    assert namespace.addresses("ferrozone") != [address]
    namespace.check(objects)

    assert "delete it" in namespace.run(f"{UPGRADE} --set server.storage.volumes=3", fails=True)
    assert "mode cannot be changed" in namespace.run(f"{UPGRADE} --set mode=cluster", fails=True)
    namespace.follow("Use several volumes")
    namespace.put(objects, "second")

    # One of the volumes is lost after the object has been copied to the others.
    status = "kubectl exec ferrozone-server-0 -- ferrozone status"
    namespace.run(f"until {status} | grep -E 'Tolerates|the same device'; do sleep 1; done")
    namespace.run("kubectl delete pvc data-ferrozone-server-0 --wait=false")
    namespace.run("kubectl delete pod ferrozone-server-0")
    namespace.run(f"until {status} | grep '/data is offline'; do sleep 1; done")
    namespace.check(objects)
    namespace.run("kubectl exec ferrozone-server-0 -- ferrozone disk replace /data")
    namespace.run(f"until {status} | grep -E 'Tolerates|the same device'; do sleep 1; done")

    # The root user gets other keys.
    namespace.run(
        "kubectl create secret generic own --from-literal AWS_ACCESS_KEY_ID=admin "
        f"--from-literal AWS_SECRET_ACCESS_KEY={secrets.token_hex(16)}\n"
        f"{UPGRADE} --set existingSecrets.root=own\n"
        "kubectl rollout status statefulset/ferrozone-server"
    )
    namespace.check(objects, root="own")


def test_https_follows_its_secret(namespace, tmp_path):
    def issue():
        namespace.run(
            "openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=s3.test -keyout key -out crt\n"
            "kubectl create secret tls https --cert crt --key key --dry-run=client --output yaml "
            "| kubectl apply --filename -"
        )
        return (tmp_path / "crt").read_text()

    def served():
        return {ssl.get_server_certificate((address, port)) for port in (9000, 9003)}

    first = issue()
    namespace.run("helm install ferrozone deploy/helm/ferrozone --set tlsSecret=https")
    (address,) = namespace.addresses("ferrozone")
    assert served() == {first}

    second = issue()
    wait_until("the new certificate", lambda: served() == {second}, DEADLINE_S)


def test_a_cluster(namespace):
    objects = {}
    namespace.follow("Install a cluster")
    assert len(namespace.addresses("ferrozone")) == 3
    assert len(namespace.addresses("ferrozone-console")) == 1
    namespace.put(objects, "first")
    namespace.check(objects)
    assert "replication  3 datanodes" in namespace.run("ferrozone admin where s3://photos/first")

    assert len({pod["spec"]["nodeName"] for pod in namespace.get("pods")["items"]}) == 3

    # One pod may be away, but no second one. It returns with a new address.
    before = set(namespace.addresses("ferrozone-pods"))
    namespace.run(f"kubectl cordon {' '.join(kubelet.NODES)}")
    wait_until("the eviction", lambda: namespace.evict("ferrozone-node-0"))
    assert not namespace.evict("ferrozone-node-1")
    wait_until("the pod's end", lambda: namespace.kubelet.stopped, DEADLINE_S)
    namespace.put(objects, "while a pod was away")
    namespace.check(objects)

    namespace.run(f"kubectl uncordon {' '.join(kubelet.NODES)}\nready")
    namespace.run("until ferrozone status --check; do sleep 1; done")
    assert len(set(namespace.addresses("ferrozone-pods")) - before) == 1
    namespace.check(objects)

    def pods_stopped_by(heading):
        namespace.kubelet.stopped.clear()
        namespace.follow(heading)
        namespace.run("ready")
        namespace.check(objects)
        return {pod for pod, _ in namespace.kubelet.stopped}

    assert pods_stopped_by("Scale up or down") == {"ferrozone-node-3"}
    assert pods_stopped_by("Replace a volume") == {"ferrozone-node-1"}
    namespace.put(objects, "after the replacement")

    # Writes go on while a new image restarts every pod. A change of settings does the same.
    namespace.kubelet.stopped.clear()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        upgrade = pool.submit(namespace.follow, "Upgrade Ferrozone")
        while not upgrade.done():
            namespace.put(objects, "during the restarts")
            namespace.check(objects)
        upgrade.result()
    assert len({pod for pod, _ in namespace.kubelet.stopped}) == 3
    assert "feature level 8" in namespace.run("ferrozone admin upgrade status")
    namespace.check(objects)

    # The secret is changed while the cluster is stopped.
    secret = namespace.secret("ferrozone-join")
    namespace.run(
        f"{UPGRADE} --set cluster.stopped=true\n"
        "kubectl wait --for=delete pod --all --timeout 5m\n"
        "kubectl delete secret ferrozone-join\n"
        f"{UPGRADE} --set cluster.stopped=false\nready"
    )
    assert namespace.secret("ferrozone-join") != secret
    namespace.check(objects)

    # An empty first pod joins by the new secret, and founds no second store.
    namespace.manual.text = namespace.manual.text.replace("ferrozone-node-1", "ferrozone-node-0")
    assert pods_stopped_by("Replace a volume") == {"ferrozone-node-0"}


def test_a_cluster_from_helm_template(namespace):
    with namespace.default_values() as values:
        values["bindAddress"] = "[::]"
        values["cluster"]["topologyKey"] = ""
        values["cluster"]["storage"]["volumes"] = 2
    namespace.follow("Deploy with Argo CD or `helm template`")
    namespace.run("kubectl rollout status statefulset/ferrozone-node")
    namespace.s3().create_bucket(Bucket="photos")
    objects = {}
    namespace.put(objects, "first")
    namespace.check(objects)

    listed = namespace.run("kubectl exec ferrozone-node-0 -- ferrozone disk list")
    assert listed.count(" live ") == 6, listed

    # The API server refuses newly generated keys.
    key = namespace.secret("ferrozone-join")
    printed = namespace.run(
        "helm template ferrozone deploy/helm/ferrozone "
        "--set mode=cluster,image.tag=v1 "
        "| kubectl apply --server-side --force-conflicts --filename -",
        fails=True,
    )
    assert 'Secret "ferrozone-join" is invalid' in printed, printed
    assert namespace.secret("ferrozone-join") == key


@pytest.mark.parametrize(
    "section, pods", [("Install a single server", "server"), ("Install a cluster", "node")]
)
def test_ingress_and_service_monitor(namespace, section, pods):
    namespace.follow(section)
    namespace.follow("Ingress, TLS and monitoring")
    namespace.run(f"kubectl rollout status statefulset/ferrozone-{pods}")
    objects = {}
    namespace.put(objects, "first")

    def target(service, port_name):
        (port,) = (p for p in namespace.get(f"services/{service}")["spec"]["ports"])
        assert port["name"] == port_name
        return namespace.addresses(service)[0], port["port"]

    # Each host leads to a port that knows it, with the protocol that this port speaks.
    ingresses = namespace.get("ingresses", "/apis/networking.k8s.io/v1")["items"]
    routes, has_tls = {}, {}
    for ingress in ingresses:
        annotations = ingress["metadata"]["annotations"]
        assert annotations["nginx.ingress.kubernetes.io/proxy-body-size"] == "0"
        protocol = annotations.get("nginx.ingress.kubernetes.io/backend-protocol")
        for rule in ingress["spec"]["rules"]:
            service = rule["http"]["paths"][0]["backend"]["service"]
            routes[rule["host"]] = target(service["name"], service["port"]["name"])
            has_tls[rule["host"]] = protocol == "HTTPS"
    assert all(sorted(routes) == ingress["spec"]["tls"][0]["hosts"] for ingress in ingresses)

    keys, host = namespace.secret("ferrozone-root").values(), "console.example.com"
    session = console.session_of(console.sign_in(routes[host], *keys, tls=has_tls[host]))
    answer = console.send(routes[host], "GET", "/api/session", session, tls=has_tls[host])
    assert b'"https://s3.example.com"' in answer.body
    for host, path in [("s3.example.com", "/absent"), ("*.s3.example.com", "/")]:
        answer = console.send(routes[host], "GET", path, {"Host": host.replace("*", "absent")})
        assert b"NoSuchBucket" in answer.body and not has_tls[host]

    # A scrape as the ServiceMonitor describes it sees the buckets.
    monitor = namespace.get("servicemonitors/ferrozone", "/apis/monitoring.coreos.com/v1")["spec"]
    selector = ",".join(f"{k}={v}" for k, v in monitor["selector"]["matchLabels"].items())
    (service,) = namespace.get(f"services?labelSelector={selector}")["items"]
    (endpoint,) = monitor["endpoints"]
    _, port = target(service["metadata"]["name"], endpoint["port"])
    credentials = endpoint["authorization"]["credentials"]
    headers = {
        "Authorization": f"Bearer {namespace.secret(credentials['name'])[credentials['key']]}"
    }
    scheme = endpoint.get("scheme", "http")
    assert scheme == "http" or endpoint["tlsConfig"]["insecureSkipVerify"]

    def scrape():
        addresses = namespace.addresses(service["metadata"]["name"])
        urls = [f"{scheme}://{address}:{port}{endpoint['path']}" for address in addresses]
        return b"".join(kubelet.HTTP.request("GET", url, headers=headers).data for url in urls)

    wait_until("the bucket's metrics", lambda: b'bucket="photos"' in scrape(), DEADLINE_S)
