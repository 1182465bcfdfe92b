"""`cargo xtask release`: the files that it adds to the packages, and what it refuses to publish."""

import html.parser
import json
import os
import tarfile
import urllib.parse

import pytest

from harness import docker
from harness.programs import program
from harness.server import binary

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

DESTINATIONS = {
    "IMAGE_REPOSITORY": "registry.example.com/owner/ferrozone",
    "CHART_REPOSITORY": "registry.example.com/owner/charts",
    "PACKAGE_MAINTAINER": "A Maintainer <maintainer@example.com>",
}


def xtask(*words, check=True, **variables):
    built = docker.ROOT / "target/debug/xtask"
    command = [built] if built.exists() else ["cargo", "xtask"]
    return docker.run(*command, *words, check=check, env=os.environ | variables, cwd=docker.ROOT)


def version():
    return docker.run(binary(), "--version").stdout.split()[1]


class Page(html.parser.HTMLParser):
    def __init__(self, file):
        super().__init__()
        self.links, self.ids = [], {""}
        self.feed(file.read_text())

    def handle_starttag(self, _, attributes):
        attributes = dict(attributes)
        self.ids.add(attributes.get("id"))
        self.links += [attributes[name] for name in ("href", "src") if attributes.get(name)]


def broken_links(site):
    # One shows all pages at once, and the other is served under any path.
    files = [it for it in site.rglob("*.html") if it.name not in ("print.html", "404.html")]
    pages = {file.resolve(): Page(file) for file in files}
    for file, page in pages.items():
        for url in map(urllib.parse.urlsplit, page.links):
            target = (file.parent / url.path).resolve() if url.path else file
            has_place = target not in pages or url.fragment in pages[target].ids
            if not url.scheme and not (target.exists() and has_place):
                yield file.name, url.geturl()


def test_the_tag_and_the_variables_are_checked():
    xtask("release", "check", f"v{version()}", **DESTINATIONS)
    assert "Cargo.toml has" in xtask("release", "check", "v0.0.1", check=False).stderr
    for name in DESTINATIONS:
        done = xtask("release", "check", f"v{version()}", check=False, **DESTINATIONS | {name: ""})
        assert done.returncode == 1 and f"set {name}" in done.stderr


def test_the_files_of_a_release(tmp_path):
    out, site, cosign = tmp_path / "out", tmp_path / "site", program("cosign")
    xtask("package", "tarball", "deb", "--binary", binary(), "--out", out, **DESTINATIONS)
    xtask("release", "finish", "--out", out, **DESTINATIONS)
    (deb,) = out.glob("*.deb")
    assert "A Maintainer" in docker.run("dpkg-deb", "-f", deb, "Maintainer").stdout

    chart = docker.run(program("helm"), "template", out / f"ferrozone-{version()}.tgz").stdout
    assert f'image: "{DESTINATIONS["IMAGE_REPOSITORY"]}:{version()}"' in chart

    sbom = json.loads((out / f"ferrozone-{version()}.cdx.json").read_text())
    assert {"redb", "preact"} <= {it["name"] for it in sbom["components"]}
    licences = (out / "THIRD-PARTY-LICENSES").read_text()
    assert all(f"## {name} " in licences for name in ("redb", "ring", "preact", "hyparquet"))
    assert "## mimalloc, the C library" in licences
    assert "## proptest" not in licences

    with tarfile.open(out / f"ferrozone-{version()}-manual.tar.gz") as archive:
        archive.extractall(site)
    assert list(broken_links(site)) == []
    assert "rotate-key" in next(site.glob("searchindex*.js")).read_text()

    # The signature covers the checksums, and these cover all else.
    password = {"COSIGN_PASSWORD": "password"}
    docker.run(cosign, "generate-key-pair", cwd=tmp_path, env=os.environ | password)
    key = (tmp_path / "cosign.key").read_text()
    xtask("release", "sign", "--out", out, COSIGN_KEY=key, **password)
    verify = [cosign, "verify-blob", "--key", tmp_path / "cosign.pub", "--insecure-ignore-tlog"]
    verify += ["--bundle", "SHA256SUMS.sigstore.json", "SHA256SUMS"]
    docker.run(*verify, cwd=out)
    assert len((out / "SHA256SUMS").read_text().splitlines()) == len(os.listdir(out)) - 2

    def refusal():
        secrets = dict.fromkeys(["REGISTRY_USER", "REGISTRY_PASSWORD", "PYPI_TOKEN"], "x")
        done = xtask("release", "publish", "--out", out, check=False, **DESTINATIONS, **secrets)
        assert done.returncode == 1 and "+ docker" not in done.stderr
        return done.stderr

    assert "the release has no" in refusal()
    deb.write_bytes(b"changed")
    assert "did NOT match" in refusal()
    (out / "SHA256SUMS").write_text("changed")
    assert not docker.succeeds(*verify, cwd=out)
