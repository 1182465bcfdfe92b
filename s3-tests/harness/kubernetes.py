"""A real control plane of Kubernetes: etcd, API server, controller manager and scheduler.

It uses the usual ports, so it must run in a private network. `harness.kubelet` runs its pods.
"""

import json
import secrets
import subprocess

import urllib3

from harness.programs import program
from harness.waiting import wait_until

URL = "https://localhost:6443"
START_DEADLINE_S = 300
CONTROLLERS = [
    "disruption",
    "endpointslice",
    "garbagecollector",
    "persistentvolume-binder",
    "pvc-protection",
    "serviceaccount",
    "statefulset",
]


class ControlPlane:
    def __init__(self, directory):
        self.directory = directory
        self.token = secrets.token_hex(16)
        self.certificate = directory / "apiserver.crt"
        self.http = urllib3.PoolManager(ca_certs=str(self.certificate), retries=False, timeout=60)
        self.processes = []

    def start(self):
        directory = self.directory
        key = directory / "accounts.key"
        subprocess.run(["openssl", "genrsa", "-out", key], check=True, capture_output=True)
        (directory / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")

        self.launch("etcd", f"--data-dir={directory}/etcd")
        self.launch(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--cert-dir={directory}",
            f"--token-auth-file={directory}/tokens",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--advertise-address=192.0.2.1",
            # This etcd does not report the progress that the cache waits for.
            "--watch-cache=false",
            # No kubelet reports that a node is ready.
            "--disable-admission-plugins=TaintNodesByCondition",
        )
        wait_until("the API server", self.is_ready, START_DEADLINE_S)

        common = [f"--kubeconfig={self.kubeconfig('default')}", "--leader-elect=false"]
        # The scheduler can miss that a claim was bound, and by default retries after 5 minutes.
        retry = "--pod-max-in-unschedulable-pods-duration=10s"
        self.launch("kube-scheduler", *common, "--secure-port=0", retry)
        controllers = f"--controllers={','.join(CONTROLLERS)}"
        self.launch("kube-controller-manager", *common, "--secure-port=0", controllers)

    def launch(self, name, *arguments):
        with open(self.directory / f"{name}.log", "wb") as log:
            command = [program(name), *arguments]
            self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))

    def is_ready(self):
        for process in self.processes:
            assert process.poll() is None, f"{process.args[0]} ended: see {self.directory}"
        try:
            return self.send("GET", "/readyz").status == 200
        except urllib3.exceptions.HTTPError:
            return False

    def stop(self):
        for process in self.processes:
            process.kill()
            process.wait()

    def kubeconfig(self, namespace):
        """Writes the settings of a client whose default is this namespace. Returns the path."""
        cluster = {"server": URL, "certificate-authority": str(self.certificate)}
        context = {"cluster": "test", "user": "admin", "namespace": namespace}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": context}],
            "current-context": "test",
        }
        file = self.directory / f"{namespace}.kubeconfig"
        file.touch(0o600)
        file.write_text(json.dumps(config))
        return file

    def send(self, method, path, body=None):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        return self.http.request(method, URL + path, headers=headers, json=body)

    def call(self, method, path, body=None, may_fail_with=()):
        answer = self.send(method, path, body)
        assert answer.status < 300 or answer.status in may_fail_with, (path, answer.data)
        return answer.json()

    def items(self, path):
        return self.call("GET", path)["items"]
