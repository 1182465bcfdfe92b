"""Programs from conda-forge: s5cmd, mc, OpenTofu's state and Litestream."""

import os
import sqlite3

import pytest

from harness.clients import fresh_name, keys_of, pattern, refusal
from harness.running import read_tree, run, tree

FILES = {"empty": b"", "deep/ü b+%.txt": b"x", "big.bin": pattern(20 << 20)}


@pytest.fixture
def program(conda, environment):
    """Runs a program. The keyword `cwd` is its folder, `input` its standard input."""
    environment = {**environment, "PATH": f"{conda}/bin:{os.environ['PATH']}"}
    return lambda *words, **more: run(environment, *(str(word) for word in words), **more)


def test_s5cmd(program, s3, tmp_path):
    bucket = fresh_name()
    source, target = tree(tmp_path / "source", FILES), tmp_path / "target"
    program("s5cmd", "mb", f"s3://{bucket}")
    program("s5cmd", "cp", "--part-size", "5", f"{source}/*", f"s3://{bucket}/tree/")
    assert len(program("s5cmd", "ls", f"s3://{bucket}/tree/*").splitlines()) == len(FILES)
    program("s5cmd", "cp", f"s3://{bucket}/tree/*", f"s3://{bucket}/copy/")
    program("s5cmd", "sync", "--delete", f"s3://{bucket}/copy/*", f"{target}/")
    assert read_tree(target) == FILES
    program("s5cmd", "pipe", f"s3://{bucket}/piped", input="from a pipe")
    assert program("s5cmd", "cat", f"s3://{bucket}/piped") == "from a pipe"
    program("s5cmd", "bucket-version", "--set", "Enabled", f"s3://{bucket}")
    program("s5cmd", "rm", f"s3://{bucket}/*")
    assert len(program("s5cmd", "ls", "--all-versions", f"s3://{bucket}/*").splitlines()) == 14
    program("s5cmd", "rm", "--all-versions", f"s3://{bucket}/*")
    program("s5cmd", "rb", f"s3://{bucket}")


def test_mc(program, environment, tmp_path):
    bucket = f"fz/{fresh_name()}"
    source, target = tree(tmp_path / "source", FILES), tmp_path / "target"
    keys = [
        environment[name]
        for name in ("AWS_ENDPOINT_URL", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
    ]
    program("mc", "alias", "set", "fz", *keys)
    program("mc", "mb", "--with-lock", bucket)

    # Listings have whole seconds, as on AWS. So a file of this second would be newer than its copy.
    for file in source.rglob("*"):
        os.utime(file, (1e9, 1e9))
    program("mc", "mirror", source, f"{bucket}/tree")
    program("mc", "mirror", f"{bucket}/tree", target)
    assert read_tree(target) == FILES
    assert program("mc", "diff", source, f"{bucket}/tree") == ""

    # A pipe has no known length. Its parts have checksums, and the last request has the checksum of
    # those.
    program("mc", "pipe", f"{bucket}/piped", input="from a pipe")
    assert program("mc", "cat", f"{bucket}/piped") == "from a pipe"
    program("mc", "rm", f"{bucket}/piped")
    program("mc", "undo", f"{bucket}/piped")
    program("mc", "tag", "set", f"{bucket}/piped", "a=b c")
    assert "b c" in program("mc", "tag", "list", f"{bucket}/piped")

    program("mc", "legalhold", "set", f"{bucket}/piped")
    program("mc", "rm", "--versions", "--force", f"{bucket}/piped", expect=1)
    program("mc", "legalhold", "clear", f"{bucket}/piped")
    program("mc", "retention", "set", "--default", "governance", "5d", bucket)

    program("mc", "ilm", "rule", "add", "--expire-days", "3", bucket)
    program("mc", "rb", "--force", bucket)


STATE = """
terraform {
  backend "s3" {
    bucket         = "BUCKET"
    key            = "a/state.tfstate"
    region         = "us-east-1"
    use_lockfile   = true
    use_path_style = true
  }
}
resource "terraform_data" "a" { input = "one" }
output "a" { value = terraform_data.a.output }
"""


def test_opentofu_state(program, s3, bucket, tmp_path):
    """A lock is an object that only one of two runs can make."""
    (tmp_path / "main.tf").write_text(STATE.replace("BUCKET", bucket))
    program("tofu", "init", "-input=false", cwd=tmp_path)
    program("tofu", "apply", "-auto-approve", cwd=tmp_path)
    program("tofu", "workspace", "new", "second", cwd=tmp_path)
    assert keys_of(s3, bucket) == ["a/state.tfstate", "env:/second/a/state.tfstate"]
    program("tofu", "workspace", "select", "default", cwd=tmp_path)
    assert program("tofu", "output", "-raw", "a", cwd=tmp_path) == "one"
    s3.put_object(Bucket=bucket, Key="a/state.tfstate.tflock", Body=b'{"ID": "another run"}')
    program("tofu", "apply", "-auto-approve", cwd=tmp_path, expect=1)


BUCKET = """
terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}
provider "aws" {
  s3_use_path_style = true
}
resource "aws_s3_bucket" "b" {
  bucket        = "BUCKET"
  force_destroy = true
  tags          = { team = "web" }
}
resource "aws_s3_bucket_versioning" "b" {
  bucket = aws_s3_bucket.b.id
  versioning_configuration { status = "Enabled" }
}
resource "aws_s3_bucket_cors_configuration" "b" {
  bucket = aws_s3_bucket.b.id
  cors_rule {
    allowed_methods = ["GET"]
    allowed_origins = ["*"]
  }
}
resource "aws_s3_bucket_public_access_block" "b" {
  bucket              = aws_s3_bucket.b.id
  block_public_policy = false
}
resource "aws_s3_bucket_policy" "b" {
  bucket     = aws_s3_bucket.b.id
  depends_on = [aws_s3_bucket_public_access_block.b]
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = "*"
      Action    = "s3:GetObject"
      Resource  = "${aws_s3_bucket.b.arn}/*"
    }]
  })
}
resource "aws_s3_bucket_server_side_encryption_configuration" "b" {
  bucket = aws_s3_bucket.b.id
  rule {
    apply_server_side_encryption_by_default { sse_algorithm = "AES256" }
  }
}
resource "aws_s3_bucket_website_configuration" "b" {
  bucket = aws_s3_bucket.b.id
  index_document { suffix = "index.html" }
}
resource "aws_s3_object" "b" {
  bucket     = aws_s3_bucket.b.id
  depends_on = [aws_s3_bucket_server_side_encryption_configuration.b]
  key        = "a b/ü.txt"
  content    = "hello"
}
"""


IDENTITIES = """
data "aws_caller_identity" "own" {}
resource "aws_iam_user" "app" {
  name          = "BUCKET"
  force_destroy = true
  tags          = { team = "web" }
}
resource "aws_iam_access_key" "app" { user = aws_iam_user.app.name }
resource "aws_iam_policy" "read" {
  name = "BUCKET"
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "s3:ListBucket", Resource = aws_s3_bucket.b.arn }]
  })
}
resource "aws_iam_group" "readers" { name = "BUCKET" }
resource "aws_iam_group_policy" "readers" {
  group  = aws_iam_group.readers.name
  policy = aws_iam_policy.read.policy
}
resource "aws_iam_user_group_membership" "app" {
  user   = aws_iam_user.app.name
  groups = [aws_iam_group.readers.name]
}
resource "aws_iam_role" "reader" {
  name = "BUCKET"
  assume_role_policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Action    = "sts:AssumeRole"
      Principal = { AWS = data.aws_caller_identity.own.arn }
    }]
  })
}
resource "aws_iam_role_policy_attachment" "reader" {
  role       = aws_iam_role.reader.name
  policy_arn = aws_iam_policy.read.arn
}
"""


def test_terraform_provider(from_conda, conda, environment, root, s3, tmp_path):
    """Reads every setting of a bucket at each run, and must then find nothing to change."""
    # No DNS knows the host ACCOUNT.ENDPOINT of S3 Control, so the server is also the proxy for it.
    environment = {**environment, "HTTP_PROXY": environment["AWS_ENDPOINT_URL"]}

    def tofu(*words):
        run(environment, str(conda / "bin/tofu"), *words, cwd=tmp_path)

    bucket = fresh_name()
    resources = (BUCKET + IDENTITIES).replace("BUCKET", bucket)
    (tmp_path / "main.tf").write_text(resources)
    mirror = (
        f"provider_installation {{ filesystem_mirror {{ path = "
        f'"{from_conda("terraform")}/plugins" }} }}'
    )
    (tmp_path / ".tofurc").write_text(mirror)
    tofu("init", "-input=false")
    tofu("apply", "-auto-approve")
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == [{"Key": "team", "Value": "web"}]
    app = root.new_key(bucket)
    assert app.s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 1
    tofu("plan", "-detailed-exitcode")

    (tmp_path / "main.tf").write_text(resources.replace('team = "web"', 'cost = "low"'))
    tofu("apply", "-auto-approve")
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == [{"Key": "cost", "Value": "low"}]

    # Only `force_destroy` deletes the key that the provider has not created.
    tofu("destroy", "-auto-approve")
    assert refusal(s3.head_bucket, Bucket=bucket)[0] == 404
    assert refusal(root.iam.get_user, UserName=bucket)[0] == 404


def test_litestream(program, environment, bucket, tmp_path):
    database, restored = tmp_path / "a.db", tmp_path / "b.db"
    with sqlite3.connect(database) as connection:
        connection.execute("PRAGMA journal_mode = wal")
        connection.execute("CREATE TABLE numbers (n)")
        connection.executemany("INSERT INTO numbers VALUES (?)", [(n,) for n in range(1000)])
    replica = (
        f"type: s3, bucket: {bucket}, path: db, endpoint: '{environment['AWS_ENDPOINT_URL']}', "
        "force-path-style: true"
    )
    (tmp_path / "litestream.yml").write_text(f"dbs: [{{path: {database}, replica: {{{replica}}}}}]")
    config = ["-config", tmp_path / "litestream.yml"]
    program("litestream", "replicate", *config, "-once")
    program("litestream", "restore", *config, "-o", restored, database)
    with sqlite3.connect(restored) as connection:
        assert connection.execute("SELECT sum(n) FROM numbers").fetchone() == (499_500,)
