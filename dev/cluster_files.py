#!/usr/bin/env python3
"""Writes the files of a cluster with fixed voters and roles, as version 0.3.0 did.

    OUT/ca/     ca.key, ca.pem, cluster.json, credentials.json, nodes.json (what `add` needs)
    OUT/NODE/   node.toml, cluster.json, credentials.json, ca.pem, node.pem, node.key

A host is `IPV4[:PORT]`, with the port of the internal listener. S3 listens two ports below it, and
the admin API one below. A node is named `IPV4`, or `IPV4-PORT` if its host has several nodes.

This is a fixture for tests and benchmarks, so it checks nothing. It needs the program `openssl`.
"""

import argparse
import json
import os
import pathlib
import secrets
import shutil
import subprocess
import uuid


def init(out, hosts, datanodes, gateways, data_dir, tls):
    """Writes a new cluster. `hosts` run OM, SCM, and the roles that have no hosts of their own."""
    meta_roles = ["om", "scm"]
    meta_roles += [] if datanodes else ["datanode"]
    meta_roles += [] if gateways else ["gateway"]
    groups = [(hosts, meta_roles), (datanodes, ["datanode"]), (gateways, ["gateway"])]
    ips = [split_host(host)[0] for host in hosts + datanodes + gateways]

    def name_of(host):
        ip, port = split_host(host)
        return ip if ips.count(ip) == 1 else f"{ip}-{port}"

    cluster = {
        "id": str(uuid.uuid4()),
        "data_dir": data_dir,
        "tls": tls,
        "replication": "three" if len(datanodes or hosts) >= 3 else "one",
        "meta": [new_member(name_of(host), host, at + 1) for at, host in enumerate(hosts)],
        "next_raft_id": len(hosts) + 1,
    }

    ca = out / "ca"
    ca.mkdir(parents=True)
    root = {"access_key": secrets.token_hex(10).upper(), "secret_key": secrets.token_hex(20)}
    write_json(ca / "credentials.json", root)
    write_json(ca / "cluster.json", {"id": cluster["id"], "key": secrets.token_hex(32)})
    write_json(ca / "nodes.json", cluster)
    extensions = ["basicConstraints=critical,CA:TRUE,pathlen:0", "keyUsage=keyCertSign,cRLSign"]
    write_certificate(ca / "ca", f"ferrozone cluster {cluster['id']}", extensions)

    for group, roles in groups:
        for host in group:
            write_node(out, cluster, name_of(host), host, [*roles, "admin"])


def add(out, name, host, roles, gone):
    """Writes one more node. Its OM and SCM wait for `ferrozone admin om|scm add-peer`."""
    cluster = json.loads((out / "ca/nodes.json").read_text())
    cluster["meta"] = [member for member in cluster["meta"] if member["name"] not in gone]
    joining = new_member(name, host, cluster["next_raft_id"]) if "om" in roles else None
    write_node(out, cluster, name, host, roles, joining)

    # Later files list this node, in place of one that had the same address.
    if joining:
        others = [member for member in cluster["meta"] if member["address"] != joining["address"]]
        cluster["meta"] = [*others, joining]
        cluster["next_raft_id"] += 1
    write_json(out / "ca/nodes.json", cluster)


def split_host(host):
    ip, _, port = host.partition(":")
    return ip, int(port or 9002)


def new_member(name, host, raft_id):
    ip, port = split_host(host)
    return dict(name=name, raft_id=raft_id, address=f"{ip}:{port}", incarnation=str(uuid.uuid4()))


def write_node(out, cluster, name, host, roles, joining=None):
    ca, directory = out / "ca", out / name
    directory.mkdir()
    for file in ("ca.pem", "cluster.json", "credentials.json"):
        shutil.copy(ca / file, directory)
    (directory / "node.toml").write_text(node_toml(cluster, name, host, roles, joining))

    extensions = [
        f"subjectAltName=IP:{split_host(host)[0]},IP:127.0.0.1,IP:::1,DNS:localhost",
        "keyUsage=digitalSignature",
        "extendedKeyUsage=serverAuth,clientAuth",
        "authorityKeyIdentifier=keyid",
    ]
    issuer = ["-CA", ca / "ca.pem", "-CAkey", ca / "ca.key"]
    write_certificate(directory / "node", name, extensions, issuer)


def node_toml(cluster, name, host, roles, joining):
    ip, port = split_host(host)
    listen_ip, admin_ip = (ip, ip) if ip.startswith("127.") else ("0.0.0.0", "127.0.0.1")

    if "..." not in cluster["data_dir"]:
        text = table("", data_dir=cluster["data_dir"])
    elif "datanode" in roles:
        text = table("", disks=[cluster["data_dir"]])
    else:
        text = table("", data_dir="data")

    text += table("[node]", name=name, roles=roles, rack="")
    text += table(
        "[cluster]", id=cluster["id"], key_file="cluster.json", credentials_file="credentials.json"
    )
    text += table(
        "[internal]",
        transport="http",
        address=f"{listen_ip}:{port}",
        advertise=f"{ip}:{port}",
        tls=cluster["tls"],
        certificate="node.pem",
        key="node.key",
        ca="ca.pem",
    )
    text += table("[admin]", address=f"{admin_ip}:{port - 1}")
    if "gateway" in roles:
        text += table("[s3]", address=f"{listen_ip}:{port - 2}")

    if joining:
        replica = dict(join=True, raft_id=joining["raft_id"], incarnation=joining["incarnation"])
        text += table("[om]", **replica) + table("[scm]", **replica)
    elif "om" in roles:
        text += table("[om]", replication=cluster["replication"])
    return text + "".join(table("[[meta]]", **member) for member in cluster["meta"])


def table(header, **values):
    """Returns a TOML table. JSON writes these simple values in the same way."""
    lines = [f"{key} = {json.dumps(value)}\n" for key, value in values.items()]
    return f"{header}\n{''.join(lines)}\n"


def write_json(file, value):
    """Writes a file that only its owner may read, as servers demand of secrets."""
    file.touch(mode=0o600)
    file.write_text(json.dumps(value, indent=2) + "\n")


def write_certificate(stem, name, extensions, issuer=()):
    """Writes `stem.key`, and `stem.pem`, which is valid for ten years from now."""
    # The default configuration would make every certificate an authority.
    command = ["openssl", "req", "-config", os.devnull, "-x509", "-days", "3650", *issuer]
    command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc"]
    command += ["-subj", f"/CN={name}", "-keyout", f"{stem}.key", "-out", f"{stem}.pem"]
    command += [f"-addext={it}" for it in ["subjectKeyIdentifier=hash", *extensions]]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


def main():
    listed = dict(type=lambda text: text.split(",") if text else [], default=[])
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    commands = parser.add_subparsers(dest="command", required=True)

    command = commands.add_parser("init", help=init.__doc__)
    command.add_argument("out", type=pathlib.Path)
    command.add_argument("--hosts", required=True, **listed)
    command.add_argument("--datanodes", **listed)
    command.add_argument("--gateways", **listed)
    command.add_argument("--data-dir", default="data", help="or disks, such as d{1...4}")
    command.add_argument("--tls", action="store_true", help="use TLS between the nodes")

    command = commands.add_parser("add", help=add.__doc__)
    command.add_argument("out", type=pathlib.Path)
    command.add_argument("--name", required=True)
    command.add_argument("--host", required=True)
    command.add_argument("--roles", required=True, **listed)
    command.add_argument("--gone", help="meta nodes that files no longer list", **listed)

    arguments = vars(parser.parse_args())
    {"init": init, "add": add}[arguments.pop("command")](**arguments)


if __name__ == "__main__":
    main()
