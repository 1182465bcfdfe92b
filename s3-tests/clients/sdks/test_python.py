"""Python libraries that store data in S3: file systems, tables, arrays, and Django's files."""

import asyncio
import datetime
import io
import pathlib
import urllib.request

import pytest

from harness.clients import body_of, keys_of, pattern, put
from harness.running import read_tree, run, tree
from harness.snapshots import Snapshots

BIG = pattern(12 << 20)
ROWS = 200_000


@pytest.fixture(autouse=True)
def settings(environment, monkeypatch):
    """The libraries read the variables in this process."""
    monkeypatch.delenv("AWS_CA_BUNDLE", raising=False)
    for name, value in environment.items():
        monkeypatch.setenv(name, value)


def test_s3fs(bucket, s3):
    s3fs = pytest.importorskip("s3fs")
    files = s3fs.S3FileSystem(version_aware=True, skip_instance_cache=True)
    with files.open(f"{bucket}/d/big", "wb", block_size=5 << 20) as file:
        file.write(BIG)
    with files.open(f"{bucket}/d/big", "ab") as file:
        file.write(b"more")
    assert files.cat_file(f"{bucket}/d/big", start=-10) == (BIG + b"more")[-10:]
    files.pipe(f"{bucket}/d/a b+ü", b"old")
    files.copy(f"{bucket}/d/big", f"{bucket}/d/copy")
    files.mv(f"{bucket}/d/copy", f"{bucket}/d/moved")
    assert files.find(f"{bucket}/d") == [f"{bucket}/d/{name}" for name in ("a b+ü", "big", "moved")]
    files.setxattr(f"{bucket}/d/moved", colour="green")
    assert files.getxattr(f"{bucket}/d/moved", "colour") == "green"
    files.rm(f"{bucket}/d", recursive=True)
    assert not files.exists(f"{bucket}/d")

    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for body in (b"old", b"new"):
        files.pipe(f"{bucket}/k", body)
    old = min(files.object_version_info(f"{bucket}/k"), key=lambda version: version["IsLatest"])
    with files.open(f"{bucket}/k", version_id=old["VersionId"]) as file:
        assert file.read() == b"old"


def test_smart_open(bucket):
    """Sends parts even for a few bytes."""
    smart_open = pytest.importorskip("smart_open")
    for name, body in (("big", BIG), ("few", b"few"), ("empty", b"")):
        with smart_open.open(f"s3://{bucket}/{name}", "wb") as file:
            file.write(body)
        with smart_open.open(f"s3://{bucket}/{name}", "rb") as file:
            assert file.read() == body
    with smart_open.open(f"s3://{bucket}/few", "rb") as file:
        file.seek(1)
        assert file.read() == b"ew"


def test_aiobotocore(bucket):
    session = pytest.importorskip("aiobotocore.session").get_session()

    async def work():
        async with session.create_client("s3") as client:
            await asyncio.gather(
                *(client.put_object(Bucket=bucket, Key=f"{n:02}", Body=b"x" * n) for n in range(40))
            )
            pages = [
                page
                async for page in client.get_paginator("list_objects_v2").paginate(
                    Bucket=bucket, PaginationConfig={"PageSize": 7}
                )
            ]
            objects = [{"Key": entry["Key"]} for page in pages for entry in page["Contents"]]
            assert (len(pages), len(objects)) == (6, 40)
            answer = await client.get_object(Bucket=bucket, Key="39", Range="bytes=30-")
            assert await answer["Body"].read() == b"x" * 9
            assert "Errors" not in await client.delete_objects(
                Bucket=bucket, Delete={"Objects": objects}
            )

    asyncio.run(work())


def test_obstore(environment, bucket):
    """The Rust crate object_store: replaces an object only if nobody else did."""
    obstore = pytest.importorskip("obstore")
    from obstore.store import S3Store

    store = S3Store(bucket, client_options={"allow_http": True})
    store.put("d/big", io.BytesIO(BIG), chunk_size=5 << 20, use_multipart=True)
    assert bytes(store.get_range("d/big", start=5, length=10)) == BIG[5:15]
    store.put(
        "d/a b+ü",
        b"small",
        attributes={"Content-Type": "text/css", "colour": "green"},
        tags={"a": "b"},
    )
    assert store.get("d/a b+ü").attributes == {"Content-Type": "text/css", "colour": "green"}

    store.copy("d/big", "d/copy")
    store.rename("d/copy", "d/moved")
    names = [entry["path"] for entries in store.list("d/") for entry in entries]
    assert names == ["d/a b+ü", "d/big", "d/moved"]

    first = store.put("lock", b"1", mode="create")
    with pytest.raises(obstore.exceptions.AlreadyExistsError):
        store.put("lock", b"2", mode="create")
    store.put("lock", b"2", mode={"e_tag": first["e_tag"]})
    with pytest.raises(obstore.exceptions.PreconditionError):
        store.put("lock", b"3", mode={"e_tag": first["e_tag"]})

    with urllib.request.urlopen(
        obstore.sign(store, "GET", "lock", datetime.timedelta(minutes=1))
    ) as answer:
        assert answer.read() == b"2"
    store.delete([*names, "lock"])
    assert list(store.list()) == []


def test_opendal(bucket, server):
    opendal = pytest.importorskip("opendal")
    files = opendal.Operator("s3", bucket=bucket, endpoint=server.endpoint, root="/root")

    files.create_dir("d/")
    files.write("d/a b+ü", b"small")
    with files.open("d/big", "wb") as file:
        for at in range(0, len(BIG), 1 << 20):
            file.write(BIG[at : at + (1 << 20)])
    assert files.read("d/big") == BIG

    files.copy("d/big", "copy")
    assert sorted(entry.path for entry in files.list("", recursive=True)) == [
        "copy",
        "d/",
        "d/a b+ü",
        "d/big",
    ]
    for name in ("copy", "d/a b+ü", "d/big", "d/"):
        files.delete(name)
    assert list(files.list("", recursive=True)) == []


def test_polars(bucket):
    """Reads a file's end first: `Range: bytes=-N`."""
    polars = pytest.importorskip("polars")
    options = {"aws_allow_http": "true"}
    numbers = polars.DataFrame({"n": range(ROWS), "part": [n % 3 for n in range(ROWS)]})
    numbers.write_parquet(f"s3://{bucket}/numbers.parquet", storage_options=options)
    lazy = polars.scan_parquet(f"s3://{bucket}/*.parquet", storage_options=options)
    assert lazy.filter(polars.col("n") >= ROWS - 9).collect().height == 9
    lazy.sink_csv(f"s3://{bucket}/numbers.csv", storage_options=options)
    assert (
        polars.scan_csv(f"s3://{bucket}/numbers.csv", storage_options=options)
        .collect()
        .equals(numbers)
    )


@pytest.fixture
def database(server, environment):
    """A DuckDB that can reach the server."""
    duckdb = pytest.importorskip("duckdb")
    httpfs = pytest.importorskip("duckdb_extension_httpfs")
    [extension] = pathlib.Path(httpfs.__file__).parent.rglob("*.duckdb_extension")
    database = duckdb.connect()
    database.execute(f"LOAD '{extension}'")
    keys = (
        f"KEY_ID '{environment['AWS_ACCESS_KEY_ID']}', "
        f"SECRET '{environment['AWS_SECRET_ACCESS_KEY']}'"
    )
    address = server.endpoint.removeprefix("http://")
    database.execute(
        f"CREATE SECRET (TYPE s3, ENDPOINT '{address}', URL_STYLE 'path', USE_SSL false, {keys})"
    )
    return database


def test_duckdb(bucket, database):
    numbers = f"SELECT range AS n, range % 4 AS part FROM range({ROWS})"
    database.execute(f"COPY ({numbers}) TO 's3://{bucket}/a b+ü.parquet'")
    database.execute(f"COPY ({numbers}) TO 's3://{bucket}/set' (FORMAT parquet, PARTITION_BY part)")

    for files, condition, count in (
        ("a b+ü.parquet", "n > 9", ROWS - 10),
        ("set/*/*.parquet", "part = 2", ROWS // 4),
    ):
        query = f"SELECT count(*) FROM read_parquet('s3://{bucket}/{files}') WHERE {condition}"
        assert database.execute(query).fetchone() == (count,)


def test_duckdb_reads_yesterdays_files_through_a_link(root, bucket, database):
    def write(name, rows):
        database.execute(f"COPY (FROM range({rows})) TO 's3://{bucket}/set/{name}.parquet'")

    def total(name):
        return database.execute(f"SELECT sum(range) FROM 's3://{name}/set/*.parquet'").fetchone()[0]

    for name in ("kept", "overwritten", "deleted"):
        write(name, ROWS)
    link = Snapshots(root, bucket).take("yesterday")
    for name in ("overwritten", "added"):
        write(name, 2)
    root.s3.delete_object(Bucket=bucket, Key="set/deleted.parquet")
    assert (total(link), total(bucket)) == (3 * sum(range(ROWS)), sum(range(ROWS)) + 2)


def test_pyiceberg(bucket, server, environment, tmp_path):
    pyarrow = pytest.importorskip("pyarrow")
    catalogs = pytest.importorskip("pyiceberg.catalog.sql")
    where = {
        "uri": f"sqlite:///{tmp_path}/catalog.db",
        "warehouse": f"s3://{bucket}/lake",
        "s3.endpoint": server.endpoint,
    }
    catalog = catalogs.SqlCatalog("test", **where)
    catalog.create_namespace("n")
    rows = pyarrow.table({"n": list(range(1000))})
    table = catalog.create_table("n.t", schema=rows.schema)
    table.append(rows)
    table.append(rows)
    table.delete("n < 10")
    assert len(catalog.load_table("n.t").scan(row_filter="n < 20").to_arrow()) == 20


def test_zarr(bucket):
    zarr = pytest.importorskip("zarr")
    from obstore.store import S3Store

    store = zarr.storage.ObjectStore(
        S3Store(bucket, prefix="zarr", client_options={"allow_http": True})
    )
    array = zarr.create_array(
        store=store, name="a", shape=(1000, 1000), chunks=(250, 250), dtype="i4"
    )
    array[:, 7] = range(1000)
    assert zarr.open_group(store, mode="r")["a"][500, 7] == 500


def test_awswrangler(bucket, s3):
    wrangler, pandas = pytest.importorskip("awswrangler"), pytest.importorskip("pandas")
    rows = pandas.DataFrame({"n": range(900), "part": [n % 3 for n in range(900)]})
    place = dict(path=f"s3://{bucket}/set/", dataset=True)
    wrangler.s3.to_parquet(rows, **place, partition_cols=["part"])
    wrangler.s3.to_parquet(
        rows[:300], **place, partition_cols=["part"], mode="overwrite_partitions"
    )
    assert len(wrangler.s3.read_parquet(**place)) == 300
    wrangler.s3.merge_datasets(place["path"], f"s3://{bucket}/copy/")
    wrangler.s3.delete_objects(place["path"])
    assert len(keys_of(s3, bucket)) == 3


def test_cloudpathlib(bucket):
    cloudpathlib = pytest.importorskip("cloudpathlib")
    file = cloudpathlib.S3Client().CloudPath(f"s3://{bucket}/d/a b+ü.txt")
    file.write_text("text")
    assert file.copy(file.with_suffix(".copy")).read_text() == "text"
    assert len(list(file.parent.parent.rglob("*"))) == 3
    file.parent.rmtree()
    assert not file.exists()


def test_django_storages(bucket):
    configuration = pytest.importorskip("django.conf").settings
    if not configuration.configured:
        configuration.configure()
    files = pytest.importorskip("django.core.files.base")
    storages = pytest.importorskip("storages.backends.s3")
    storage = storages.S3Storage(bucket_name=bucket, location="media", file_overwrite=False)

    names = [storage.save("a b/ü.txt", files.ContentFile(body)) for body in (b"first", b"second")]
    assert storage.open(names[0]).read() == b"first" and names[0] != names[1]
    assert sorted(storage.listdir("a b")[1]) == sorted(name.removeprefix("a b/") for name in names)
    with urllib.request.urlopen(storage.url(names[1])) as answer:
        assert answer.read() == b"second"

    with storage.open("big", "wb") as file:
        file.write(BIG)
    assert storage.size("big") == len(BIG)
    storage.delete("big")
    assert not storage.exists("big")


def test_dvc(environment, bucket, server, s3, tmp_path):
    pytest.importorskip("dvc_s3")
    files = {"data/big": BIG, **{f"data/{n}": b"%d" % n for n in range(9)}}
    tree(tmp_path, files)
    commands = f"""
        dvc init --quiet --no-scm
        dvc remote add --default ferrozone s3://{bucket}/dvc
        dvc remote modify ferrozone endpointurl {server.endpoint}
        dvc add --quiet data
        dvc push
        rm -r .dvc/cache data
        dvc pull
    """
    run({**environment, "DVC_NO_ANALYTICS": "1"}, "sh", "-ec", commands, cwd=tmp_path)
    assert read_tree(tmp_path / "data") == {
        name.removeprefix("data/"): body for name, body in files.items()
    }
    assert len(keys_of(s3, bucket)) == len(files) + 1


def test_s4cmd(environment, bucket, s3, tmp_path):
    pytest.importorskip("boto3")
    source, target = (
        tree(tmp_path / "source", {"a": b"a", "d/b+ü": b"b", "big": BIG}),
        tmp_path / "target",
    )
    put(s3, bucket, "other", b"")
    s4cmd = [
        "s4cmd.py",
        "--endpoint-url",
        environment["AWS_ENDPOINT_URL"],
        "--multipart-split-size",
        str(5 << 20),
    ]
    keys = {
        "S3_ACCESS_KEY": environment["AWS_ACCESS_KEY_ID"],
        "S3_SECRET_KEY": environment["AWS_SECRET_ACCESS_KEY"],
    }

    run({**environment, **keys}, *s4cmd, "dsync", "-r", str(source), f"s3://{bucket}/tree")
    run({**environment, **keys}, *s4cmd, "dsync", "-r", f"s3://{bucket}/tree", str(target))
    assert read_tree(target) == read_tree(source)
    assert body_of(s3, bucket, "tree/big") == BIG

    run({**environment, **keys}, *s4cmd, "del", "-r", f"s3://{bucket}/tree")
    assert keys_of(s3, bucket) == ["other"]
