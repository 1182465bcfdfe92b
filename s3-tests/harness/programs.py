"""Other people's servers and tools, installed from conda-forge at their first use.

They stay in `target/programs` from run to run.
"""

import fcntl
import pathlib
import shutil
import subprocess

FOLDER = pathlib.Path(__file__).resolve().parents[2] / "target" / "programs"
INSTALL_TIMEOUT_S = 900

# The package and its version, by the name of a program.
PACKAGES = {
    "cosign": "cosign=3.0.4",
    "etcd": "etcd=3.4.16",
    "garage": "garage=2.2.0",
    "helm": "kubernetes-helm=4.2.0",
    "kube-apiserver": "kubernetes-server=1.34.3",
    "kube-controller-manager": "kubernetes-server=1.34.3",
    "kube-scheduler": "kubernetes-server=1.34.3",
    "kubectl": "kubernetes-client=1.34.3",
    "mc": "minio-client=2025.08.13.08.35.41",
    "minio": "minio-server=2025.01.20.14.49.07",
    "prometheus": "prometheus=2.34.0",
    "promtool": "prometheus=2.34.0",
    "traefik": "traefik=3.7.1",
    "vault": "vault=2.0.1",
    "weed": "seaweedfs=4.18",
}


def program(name, version=None):
    """Returns the path of a program of `PACKAGES`, or of another version of it. Installs it with
    micromamba if it is missing.
    """
    package = PACKAGES[name]
    if version:
        package = f"{package.partition('=')[0]}={version}"
    prefix = FOLDER / package.replace("=", "-")
    FOLDER.mkdir(parents=True, exist_ok=True)

    # Several workers of pytest may need the same program.
    with open(FOLDER / f"{prefix.name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (prefix / "complete").exists():
            assert shutil.which("micromamba"), f"micromamba is needed to install {package}"
            shutil.rmtree(prefix, ignore_errors=True)
            done = subprocess.run(
                ["micromamba", "create", "--yes", "--quiet", "--channel", "conda-forge"]
                + ["--prefix", str(prefix), package],
                capture_output=True,
                text=True,
                timeout=INSTALL_TIMEOUT_S,
            )
            assert done.returncode == 0, f"installing {package} failed:\n{done.stderr[-3000:]}"
            (prefix / "complete").touch()
    return prefix / "bin" / name
