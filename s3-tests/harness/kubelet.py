"""A stand-in for the kubelet, the network plugin, the storage driver and DNS, in one namespace.

It runs the pods that the real scheduler has placed, with runc and with the binary under test in
place of their image. Everything else comes from the pod as the API server has it: arguments,
variables, user, mounts, memory limit, probes, preStop hook and grace period. It imitates what a
program can stumble over:

* Each pod has a network namespace and an address that no pod had before.
* A name resolves only if an EndpointSlice publishes it, and only after a delay.
* Files of Secrets and ConfigMaps belong to root, are read-only, and are links into `..data`.
* Volumes belong to root, have a `lost+found`, and get the modes that `fsGroup` gives them.

It does not delay the first probe or restart a container whose probes fail, and it has no addresses
for Services. The tag v2 gets the build that stands for the next release.
"""

import base64
import collections
import itertools
import json
import os
import pathlib
import re
import signal
import subprocess
import threading
import time

import urllib3

from harness.private_network import ip
from harness.server import binary, next_binary

DOCKERFILE = pathlib.Path(__file__).resolve().parents[2] / "Dockerfile"
NETWORK = "10.244.0"
NODES = [f"node{number}" for number in range(1, 5)]
POLL_INTERVAL_S = 0.5
# How long DNS gives old answers.
DNS_DELAY_S = 3
RESTART_DELAY_S = 3
UNITS = {"Mi": 1 << 20, "Gi": 1 << 30}
# Like the kubelet's probes, this client checks no certificate.
HTTP = urllib3.PoolManager(cert_reqs="CERT_NONE")


def prepare(api):
    """Registers the nodes, and makes the bridge between the pods and the test."""
    ip("link add pods type bridge", f"address add {NETWORK}.1/24 dev pods", "link set pods up")
    for name in NODES:
        room = {"cpu": "8", "memory": "16Gi", "pods": "100"}
        node = {
            "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
            "status": {"capacity": room, "allocatable": room},
        }
        api.call("POST", "/api/v1/nodes", node)


def image_variables():
    """Returns the variables that the Dockerfile sets for all its images."""
    stage = DOCKERFILE.read_text().split(" AS base\n")[1].split("\nFROM ")[0]
    return dict(re.findall(r"(\w+)=(\S+)", " ".join(re.findall(r"^ENV (.*)", stage, re.M))))


class Kubelet:
    addresses = (f"{NETWORK}.{number}" for number in itertools.count(2))

    def __init__(self, api, namespace, directory):
        self.api, self.namespace, self.directory = api, namespace, directory
        self.path = f"/api/v1/namespaces/{namespace}"
        self.runc = ["runc", "--root", str(directory / "runc")]
        self.pods = {}
        # The name and the exit code of each pod that was running when it was deleted.
        self.stopped = []
        self.dns_history = collections.deque()
        self.make_image()

        self.ending = threading.Event()
        self.thread = threading.Thread(target=self.loop)
        self.thread.start()

    def make_image(self):
        etc = self.directory / "etc"
        (etc / "ferrozone").mkdir(parents=True)
        (etc / "nsswitch.conf").write_text("hosts: files\n")
        (self.directory / "root").mkdir()
        for name in ("bin", "lib", "lib64"):
            (self.directory / "root" / name).symlink_to(f"usr/{name}")

    def loop(self):
        while not self.ending.wait(POLL_INTERVAL_S):
            self.provision_volumes()
            self.publish_names()
            for manifest in self.api.items(f"{self.path}/pods"):
                name = manifest["metadata"]["name"]
                if name not in self.pods and "nodeName" in manifest["spec"]:
                    self.pods[name] = Pod(self, manifest)
                if name in self.pods and not self.pods[name].sync(manifest):
                    self.pods.pop(name).end()

    def end(self):
        self.ending.set()
        self.thread.join()
        for pod in self.pods.values():
            pod.end()

    def log(self, pod):
        """Returns what all pods of this name have printed."""
        file = self.directory / f"{pod}.log"
        return file.read_text() if file.exists() else ""

    def provision_volumes(self):
        for claim in self.api.items(f"{self.path}/persistentvolumeclaims"):
            name = claim["metadata"]["uid"]
            volume = self.directory / "volumes" / name
            if not volume.exists():
                (volume / "lost+found").mkdir(0o700, parents=True)
                spec = {
                    "accessModes": claim["spec"]["accessModes"],
                    "capacity": claim["spec"]["resources"]["requests"],
                    "storageClassName": claim["spec"].get("storageClassName"),
                    "hostPath": {"path": str(volume)},
                    "claimRef": {k: claim["metadata"][k] for k in ("name", "namespace", "uid")},
                }
                body = {"metadata": {"name": name}, "spec": spec}
                self.api.call("POST", "/api/v1/persistentvolumes", body)

    def endpoints(self, service=None):
        """Returns the service and the endpoint for all that are ready."""
        path = f"/apis/discovery.k8s.io/v1/namespaces/{self.namespace}/endpointslices"
        return [
            (name, endpoint)
            for part in self.api.items(path)
            for name in [part["metadata"]["labels"]["kubernetes.io/service-name"]]
            for endpoint in part["endpoints"] or []
            if endpoint["conditions"]["ready"] and service in (None, name)
        ]

    def publish_names(self):
        domain = f"{self.namespace}.svc.cluster.local"
        lines = [
            f"{endpoint['addresses'][0]} {endpoint['hostname']}.{service}.{domain}\n"
            for service, endpoint in self.endpoints()
            if "hostname" in endpoint
        ]
        self.dns_history.append((time.monotonic() + DNS_DELAY_S, "".join(lines)))
        while self.dns_history[0][0] < time.monotonic():
            (self.directory / "hosts").write_text(self.dns_history.popleft()[1])
            (self.directory / "hosts").rename(self.directory / "etc" / "hosts")


class Pod:
    def __init__(self, kubelet, manifest):
        self.kubelet, self.api = kubelet, kubelet.api
        self.metadata, self.spec = manifest["metadata"], manifest["spec"]
        (self.container,) = self.spec["containers"]
        self.name = self.metadata["name"]
        self.path = f"{kubelet.path}/pods/{self.name}"
        self.group = self.spec["securityContext"]["fsGroup"]
        self.directory = kubelet.directory / "pods" / self.metadata["uid"]
        self.directory.mkdir(parents=True)
        self.process, self.is_ready = None, None
        self.start_at, self.probe_at, self.signal_at, self.kill_at = 0, 0, None, None
        self.connect()

    def connect(self):
        """Makes the pod's network namespace. It lasts as long as the process that holds it."""
        self.address = next(self.kubelet.addresses)
        holder = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
        self.sandbox = subprocess.Popen(holder, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.sandbox.stdout.readline()
        link = f"veth{self.sandbox.pid}"
        ip(
            f"link add {link} type veth peer name eth0 netns {self.sandbox.pid}",
            f"link set {link} master pods up",
        )
        address = f"address add {self.address}/24 dev eth0"
        ip("link set lo up", address, "link set eth0 up", process=self.sandbox)

    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def sync(self, manifest):
        """Takes the next step. Returns false when the pod is gone."""
        now = time.monotonic()
        if manifest["metadata"]["uid"] != self.metadata["uid"]:
            return False
        if "deletionTimestamp" in manifest["metadata"]:
            return self.terminate(now)

        if not self.is_running() and now >= self.start_at:
            self.start()
        if self.is_running():
            self.start_at = now + RESTART_DELAY_S
        if now >= self.probe_at:
            self.refresh_files()
            probes = ["startupProbe", "livenessProbe", "readinessProbe"]
            self.report(all(self.probe(self.container[name]["httpGet"]) for name in probes))
            self.probe_at = now + self.container["readinessProbe"]["periodSeconds"]
        return True

    def terminate(self, now):
        if self.kill_at is None:
            hook = self.container.get("lifecycle", {}).get("preStop")
            self.signal_at = now + (hook["sleep"]["seconds"] if hook else 0)
            self.kill_at = now + self.spec["terminationGracePeriodSeconds"]
            self.was_ready = self.is_ready
        if self.is_running() and now < self.kill_at:
            if self.signal_at is not None and now >= self.signal_at:
                self.process.send_signal(signal.SIGTERM)
                self.signal_at = None
            return True

        if self.was_ready:
            self.kubelet.stopped.append((self.name, self.process.poll()))
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
        self.api.call("DELETE", self.path, options, may_fail_with=[404, 409])
        return False

    def end(self):
        subprocess.run([*self.kubelet.runc, "delete", "--force", self.name], capture_output=True)
        if self.process:
            self.process.wait()
        self.sandbox.communicate()

    def probe(self, request):
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        url = f"{request['scheme']}://{self.address}:{ports[request['port']]}{request['path']}"
        try:
            return HTTP.request("GET", url, retries=False, timeout=10).status == 200
        except urllib3.exceptions.HTTPError:
            return False

    def report(self, is_ready):
        if is_ready != self.is_ready:
            self.is_ready = is_ready
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
            status = {"phase": "Running", "podIPs": [{"ip": self.address}], "conditions": [ready]}
            body = {"status": status | {"podIP": self.address}}
            self.api.call("PATCH", f"{self.path}/status", body, may_fail_with=[404])

    def refresh_files(self):
        """Updates the volumes of Secrets and ConfigMaps in the way of the kubelet."""
        for volume in self.spec["volumes"]:
            if source := volume.get("secret"):
                path, decode = f"secrets/{source['secretName']}", base64.b64decode
            elif source := volume.get("configMap"):
                path, decode = f"configmaps/{source['name']}", str.encode
            else:
                continue

            found = self.api.call("GET", f"{self.kubelet.path}/{path}", may_fail_with=[404])
            root = self.directory / volume["name"]
            version = root / f"..{found['metadata'].get('resourceVersion')}"
            if "data" not in found or version.exists():
                continue
            version.mkdir(parents=True)
            for name, text in found["data"].items():
                (version / name).write_bytes(decode(text))
                os.chown(version / name, 0, self.group)
                (version / name).chmod(source["defaultMode"] | 0o440)
                if not (root / name).is_symlink():
                    (root / name).symlink_to(f"..data/{name}")
            (root / "..new").symlink_to(version.name)
            (root / "..new").rename(root / "..data")

    def source_of(self, volume):
        """Returns the directory of a volume, and gives a new one to the pod's group."""
        source = self.directory / volume["name"]
        if "emptyDir" in volume:
            source.mkdir(exist_ok=True)
            source.chmod(0o2777)
            os.chown(source, 0, self.group)
        elif claim := volume.get("persistentVolumeClaim"):
            claims = f"{self.kubelet.path}/persistentvolumeclaims"
            name = self.api.call("GET", f"{claims}/{claim['claimName']}")["spec"]["volumeName"]
            source = self.kubelet.directory / "volumes" / name
            # Some storage drivers do this at every start, whatever fsGroupChangePolicy says.
            for path in [source, *source.rglob("*")]:
                os.chown(path, -1, self.group)
                path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))
        return source

    def command_and_variables(self):
        def expand(text):
            return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), text)

        variables = {"PATH": "/image:/usr/bin"} | image_variables()
        for entry in self.container["env"]:
            if field := entry.get("valueFrom"):
                key = field["fieldRef"]["fieldPath"].removeprefix("metadata.")
                variables[entry["name"]] = self.metadata[key]
            else:
                variables[entry["name"]] = expand(entry["value"])
        command = ["ferrozone", *map(expand, self.container["args"])]
        return command, [f"{name}={value}" for name, value in variables.items()]

    def start(self):
        def bind(source, target, is_read_only=True):
            options = ["bind", "ro" if is_read_only else "rw"]
            return {"source": str(source), "destination": target, "options": options}

        program = next_binary() if self.container["image"].endswith(":v2") else binary()
        self.refresh_files()
        sources = {volume["name"]: self.source_of(volume) for volume in self.spec["volumes"]}
        mounts = [
            {"type": "proc", "source": "proc", "destination": "/proc"},
            {"type": "tmpfs", "source": "tmpfs", "destination": "/dev", "options": ["mode=755"]},
            {"type": "tmpfs", "source": "tmpfs", "destination": "/dev/shm"},
            {"type": "sysfs", "source": "sysfs", "destination": "/sys", "options": ["ro"]},
            bind("/usr", "/usr"),
            bind(self.kubelet.directory / "etc", "/etc"),
            bind(pathlib.Path(program).resolve(), "/image/ferrozone"),
        ] + [
            bind(sources[mount["name"]], mount["mountPath"], mount.get("readOnly", False))
            for mount in self.container["volumeMounts"]
        ]

        user, security = self.spec["securityContext"], self.container["securityContext"]
        command, variables = self.command_and_variables()
        memory = self.container["resources"]["limits"]["memory"]
        root = str(self.kubelet.directory / "root")
        network = {"type": "network", "path": f"/proc/{self.sandbox.pid}/ns/net"}
        bundle = {
            "ociVersion": "1.0.2",
            "root": {"path": root, "readonly": security["readOnlyRootFilesystem"]},
            "mounts": mounts,
            "process": {
                "args": command,
                "env": variables,
                "cwd": "/data",
                "user": {
                    "uid": user["runAsUser"],
                    "gid": user["runAsGroup"],
                    "additionalGids": [self.group],
                },
                "capabilities": {},
                "noNewPrivileges": not security["allowPrivilegeEscalation"],
            },
            "linux": {
                "namespaces": [network, {"type": "mount"}, {"type": "pid"}],
                "cgroupsPath": f"ferrozone-{self.metadata['uid']}",
                "resources": {"memory": {"limit": int(memory[:-2]) * UNITS[memory[-2:]]}},
            },
        }
        (self.directory / "config.json").write_text(json.dumps(bundle))
        with open(self.kubelet.directory / f"{self.name}.log", "ab") as log:
            run = [*self.kubelet.runc, "run", "--bundle", str(self.directory), self.name]
            self.process = subprocess.Popen(run, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
