"""Builds and sends the forms by which browsers upload."""

from harness.raw import exchange, head_bytes

BOUNDARY = "----x"


def form(fields, file=b"hello", file_name="a.txt", more=b""):
    parts = [
        f'--{BOUNDARY}\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n'
        for name, value in fields
    ]
    parts.append(
        f'--{BOUNDARY}\r\nContent-Disposition: form-data; name="file"; filename="{file_name}"\r\n'
        "\r\n"
    )
    return "".join(parts).encode() + file + f"\r\n--{BOUNDARY}".encode() + more + b"--\r\n"


def post(raw, bucket, body, content_type=f"multipart/form-data; boundary={BOUNDARY}", length=None):
    head = [
        ("Host", raw.host),
        ("Content-Type", content_type),
        ("Content-Length", str(length or len(body))),
    ]
    return exchange(raw.address, head_bytes("POST", f"/{bucket}", head) + body, "POST")
