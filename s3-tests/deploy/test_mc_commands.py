"""Everyday commands of `mc`, as init scripts and charts use them, give the same result in the
drop-in mode and on MinIO: the same exit code, and the same JSON apart from times and ids.
"""

import re

import pytest

from harness.iam import allow, document, s3_arn
from harness.minio import DropIn, Mc, RealMinio
from harness.server import ROOT_ACCESS_KEY, ROOT_SECRET_KEY

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

POLICY = document(
    allow(["s3:GetObject", "s3:ListenBucketNotification"], [s3_arn("app/*")], Principal="*"),
    allow(["s3:ListBucket"], [s3_arn("app")]),
)
HOOK = "arn:minio:sqs::HOOK:webhook"

# A command that begins with `!` must fail. One with `?` has only its exit code compared.
# `svcacct edit` gives the policy again, because MinIO drops it otherwise and we keep it.
COMMANDS = f"""
?ready m
?alias set other ENDPOINT {ROOT_ACCESS_KEY} {ROOT_SECRET_KEY}
mb m/app
mb --ignore-existing m/app
!mb m/app
mb --with-lock m/vault
version enable m/app
version info m/app
cp policy.json m/app/a.json
cp --tags class=open policy.json m/app/folder/b.json
cp m/app/a.json m/vault/copy.json
mv m/app/a.json m/app/c.json
cat m/app/c.json
ls --recursive m/app
ls --versions m/app/a.json
du m/app
find m/app --name *.json
find m/app --tags class=open
tag set m/app/c.json class=secret
tag list m/app/c.json
?mirror m/app m/vault/mirror
anonymous set download m/app/folder
anonymous get m/app/folder
anonymous set none m/app/folder
?share download m/app/c.json
retention set --default governance 1d m/vault
retention info --default m/vault
legalhold set m/vault/copy.json
?ilm rule add --expire-days 7 m/app
?ilm rule ls m/app
event add m/app {HOOK}
!event add m/app {HOOK}
event ls m/app
event rm m/app {HOOK}
quota set m/app --size 1GiB
quota info m/app
quota clear m/app
quota info m/app
!quota info m/missing
?admin info m
admin user add m alice a-password
admin user add m bert a-password
admin policy create m app policy.json
admin policy info m app
!admin policy info m missing
admin policy ls m
admin policy attach m app readonly --user alice
admin policy attach m app --user alice
admin group add m team alice bert
admin policy attach m readwrite --group team
admin group info m team
admin group ls m
admin user info m alice
!admin user info m missing
admin user ls m
admin user policy m alice
admin policy entities m --policy app
admin policy entities m --user alice
admin user svcacct add m alice --access-key alice-app --secret-key a-password --policy policy.json
!admin user svcacct add m alice --access-key alice-app --secret-key a-password
admin user svcacct info m alice-app
!admin user svcacct info m missing
admin user svcacct ls m alice
admin user svcacct disable m alice-app
admin user svcacct edit m alice-app --secret-key b-password --name backup --policy policy.json
admin user svcacct info m alice-app
admin user svcacct rm m alice-app
admin accesskey create m --access-key root-app --secret-key a-password
admin user svcacct ls m {ROOT_ACCESS_KEY}
?admin accesskey ls m
admin accesskey rm m root-app
admin user disable m bert
admin user info m bert
admin user enable m bert
admin group disable m team
admin group enable m team
!admin group rm m team
admin group rm m team alice bert
admin group rm m team
!admin policy rm m app
admin policy detach m app --user alice
admin policy rm m app
admin user rm m alice
admin user ls m
rm m/app/c.json
rm --recursive --force m/app/folder
rb --force m/app
ls m
""".strip().splitlines()

# These differ between any two servers. MinIO does not keep a principal or an empty Sid.
VOLATILE = """lastModified versionId versionID modTime url timestamp CreateDate UpdateDate id
    Principal Sid source duration speed transferred""".split()


def normalized(value):
    """Leaves out what is volatile, and sorts all lists."""
    if isinstance(value, str):
        return re.sub(r"^http://[^/]+", "", value)
    if isinstance(value, dict):
        # Unlike AWS, MinIO lists a storage class for a delete marker.
        if value.get("isDeleteMarker"):
            value = value | {"storageClass": None}
        return {name: normalized(inner) for name, inner in value.items() if name not in VOLATILE}
    return sorted(map(normalized, value), key=repr) if isinstance(value, list) else value


def results(server):
    mc, found = Mc(server), []
    for line in COMMANDS:
        command = line.lstrip("!?").replace("ENDPOINT", server.endpoint)
        if line[0] in "!?":
            found.append(mc.works(command, POLICY) == (line[0] == "?"))
        else:
            try:
                found.append(normalized(mc.json(command, POLICY)))
            except AssertionError as failure:
                found.append(str(failure))
    return found


def test_everyday_commands_give_the_same_results(tmp_path, make_webhook):
    hook = {
        "MINIO_NOTIFY_WEBHOOK_ENABLE_HOOK": "on",
        "MINIO_NOTIFY_WEBHOOK_ENDPOINT_HOOK": make_webhook().url,
    }
    servers = [kind(tmp_path / kind.__name__, **hook) for kind in (RealMinio, DropIn)]
    try:
        theirs, ours = (results(server.start()) for server in servers)
    finally:
        for server in servers:
            server.end()

    failed = [
        (line, it) for line, it in zip(COMMANDS, theirs) if it is False or isinstance(it, str)
    ]
    assert not failed, "these do not work on MinIO"
    different = [
        f"mc {line}\n  MinIO: {there}\n  here:  {here}"
        for line, there, here in zip(COMMANDS, theirs, ours)
        if there != here
    ]
    print(f"\n{len(COMMANDS) - len(different)} of {len(COMMANDS)} commands give the same result")
    assert not different, "\n".join(different)
