"""A mock S3 server: moto with the buckets `one` and `two`, behind a signature check by AWS's own library.

Usage: s3.py SCHEME ADDRESS PORT FOLDER

FOLDER/fault selects a fault for bucket `one`. FOLDER/calls logs each request that reaches moto. For HTTPS, clients must trust
FOLDER/cert.pem. The server also accepts tokens of the service account FOLDER/google.json, because Google's XML API mirrors S3,
and it serves its credentials in the format of the EC2 metadata service.

FOLDER/old/listing adds a `NAME SIZE` line for each extra object under any prefix, because moto is too slow for large buckets.
Those that can be read are files in FOLDER/old.
"""

import base64
import datetime
import functools
import io
import ipaddress
import json
import pathlib
import re
import sys
import threading
import time

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from moto.core import DEFAULT_ACCOUNT_ID
from moto.moto_server.werkzeug_app import create_backend_app
from moto.s3.models import s3_backends
from werkzeug import Request, Response
from werkzeug.serving import make_server

scheme, address, port, folder = sys.argv[1], sys.argv[2], int(sys.argv[3]), pathlib.Path(sys.argv[4])
moto, turn = create_backend_app("s3"), threading.Lock()
key = rsa.generate_private_key(65537, 2048)
role = {"AccessKeyId": "tester", "SecretAccessKey": "open-sesame", "Token": "t", "Expiration": "2100-01-01T00:00:00Z"}
metadata = {
    "/latest/api/token": "token",
    "/latest/meta-data/iam/security-credentials/": "role",
    "/latest/meta-data/iam/security-credentials/role": json.dumps(role),
}


def write_keys():
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode()
    name = x509.Name.from_rfc4514_string("CN=store")
    draft = x509.CertificateBuilder(name, name, key.public_key(), 1, datetime.datetime(2000, 1, 1), datetime.datetime(2100, 1, 1))
    draft = draft.add_extension(x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(address))]), False)
    (folder / "cert.pem").write_bytes(draft.sign(key, hashes.SHA256()).public_bytes(pem))
    (folder / "key.pem").write_text(private)
    account = {"type": "service_account", "private_key": private, "private_key_id": "1", "client_email": "backup@example.net"}
    (folder / "google.json").write_text(json.dumps(account))


def fault(request):
    return (folder / "fault").read_text() if request.path.startswith("/one") else ""


def is_signed(request):
    if token := re.fullmatch(r"Bearer (.*)\.(.*)", request.headers.get("Authorization", "")):
        return key.sign(token[1].encode(), padding.PKCS1v15(), hashes.SHA256()) == base64.urlsafe_b64decode(token[2] + "==")
    found = re.search(r"SignedHeaders=(.*), *Signature=(.*)", request.headers.get("Authorization", ""))
    if not found:
        return False
    headers = {name: request.headers[name] for name in found[1].split(";")}
    again = AWSRequest(request.method, f"http://{request.host}{request.environ['RAW_URI']}", headers)
    again.context["timestamp"] = headers["x-amz-date"]
    signer = S3SigV4Auth(Credentials("tester", "open-sesame"), "s3", "us-east-1")
    return signer.signature(signer.string_to_sign(again, signer.canonical_request(again)), again) == found[2]


def refusal(request, status, code):
    request.get_data()
    return Response(f"<Error><Code>{code}</Code></Error>", status)


def changes_object(request):
    exists = request.path.removeprefix("/one/") in s3_backends[DEFAULT_ACCOUNT_ID]["aws"].buckets["one"].keys
    return "delete" in request.args or exists and request.method in ("PUT", "POST", "DELETE")


@functools.cache
def old_objects():
    return (folder / "old/listing").read_text().splitlines()


def serve_old(request, call):
    """Answers with a cloud's latency. Returns None for moto's objects, which form the last page of a listing."""
    file, prefix = folder / "old" / request.path.split("/")[-1], request.args.get("prefix")
    if call in ("get", "head") and file.is_file():
        time.sleep(0.02)
        with open(folder / "calls", "a") as calls:
            print(call, request.path, file=calls)
        answer = Response(file.read_bytes(), headers={"ETag": '"old"', "Last-Modified": "Wed, 01 Jan 2020 00:00:00 GMT"})
        return answer.make_conditional(request, accept_ranges=True, complete_length=file.stat().st_size)
    if call != "list" or not prefix or not prefix.endswith("/") or prefix.endswith("/kits/"):
        return None
    start = int(request.args.get("continuation-token", 0))
    if start >= len(old_objects()):
        request.environ["QUERY_STRING"] = f"list-type=2&delimiter=/&prefix={prefix}"
        with open(folder / "calls", "a") as calls:
            print("list old", file=calls)
        return None
    time.sleep(0.1)
    entry = "<Contents><Key>{}{}</Key><Size>{}</Size><LastModified>2020-01-01T00:00:00Z</LastModified></Contents>"
    page = "".join(entry.format(prefix, *line.split()) for line in old_objects()[start : start + 1000])
    return Response(f"<ListBucketResult>{page}<NextContinuationToken>{start + 1000}</NextContinuationToken></ListBucketResult>")


@Request.application
def serve(request):
    if request.path in metadata:
        return Response(metadata[request.path])
    if request.path == "/object-count":
        return Response(str(len(s3_backends[DEFAULT_ACCOUNT_ID]["aws"].buckets["one"].keys)))
    call = "list" if "list-type" in request.args else request.method.lower()
    if "partNumber" in request.args:
        call = f"part {request.args['partNumber']}"
    while fault(request) in ("hang", f"hang {call}"):
        time.sleep(0.05)
    while (how := fault(request)).startswith("stall ") and how.split()[1] in request.path:
        (folder / "stalled").touch()
        time.sleep(0.05)
    if not is_signed(request):
        return refusal(request, 403, "SignatureDoesNotMatch")
    if fault(request) == "down":
        return refusal(request, 503, "ServiceUnavailable")
    if fault(request) == f"deny {call}":
        return refusal(request, 403, "AccessDenied")
    if fault(request) == "checksum" and request.method == "PUT" and "x-amz-checksum-sha256" not in request.headers:
        return refusal(request, 400, "InvalidRequest")
    if fault(request).startswith("archive ") and call == "get" and fault(request).split()[1] in request.path:
        return refusal(request, 403, "InvalidObjectState")
    if (folder / "old/listing").exists() and (answer := serve_old(request, call)):
        return answer
    # A slow upload must not hold the lock.
    request.environ["wsgi.input"] = io.BytesIO(request.get_data())
    with turn, open(folder / "calls", "a") as calls:
        if fault(request) == "write-once" and changes_object(request):
            return refusal(request, 409, "ObjectLockedByBucketPolicy")
        answer = Response.from_app(moto, request.environ, buffered=True)
        print(call, request.path, file=calls)
    if fault(request) == "deny missing" and call in ("get", "head") and answer.status_code == 404:
        return refusal(request, 403, "AccessDenied")
    if fault(request) == "flip" and call == "get" and ".db.zst" in request.path:
        body = bytearray(answer.get_data())
        body[len(body) // 2] ^= 1
        answer.set_data(bytes(body))
    return answer


for bucket in ("one", "two"):
    assert moto.test_client().put(f"/{bucket}").status_code == 200
for foreign in ("/snapshot.db", "a%09b"):
    assert moto.test_client().put(f"/one/shared/{foreign}", data="x").status_code == 200
write_keys()
tls = (folder / "cert.pem", folder / "key.pem") if scheme == "https" else None
server = make_server(address, port, serve, threaded=True, ssl_context=tls)
(folder / "calls").touch()
server.serve_forever()
