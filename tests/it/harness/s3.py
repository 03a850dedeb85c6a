"""s3.py ADDRESS PORT FOLDER: moto's S3 with the buckets `one` and `two`, behind a check of signatures by AWS's own library.

FOLDER/fault says what is wrong with `one`; FOLDER/calls gets a line for each call that reaches moto.
"""

import pathlib
import re
import sys
import threading
import time

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from moto.moto_server.werkzeug_app import create_backend_app
from werkzeug import Request, Response
from werkzeug.serving import make_server

address, port, folder = sys.argv[1], int(sys.argv[2]), pathlib.Path(sys.argv[3])
moto, turn = create_backend_app("s3"), threading.Lock()


def fault(request):
    return (folder / "fault").read_text() if request.path.startswith("/one") else ""


def is_signed(request):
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


@Request.application
def serve(request):
    call = "list" if "list-type" in request.args else request.method.lower()
    if "partNumber" in request.args:
        call = f"part {request.args['partNumber']}"
    while fault(request) in ("hang", f"hang {call}"):
        time.sleep(0.05)
    if not is_signed(request):
        return refusal(request, 403, "SignatureDoesNotMatch")
    if fault(request) == "down":
        return refusal(request, 503, "ServiceUnavailable")
    if fault(request) == f"deny {call}":
        return refusal(request, 403, "AccessDenied")
    with turn, open(folder / "calls", "a") as calls:
        answer = Response.from_app(moto, request.environ, buffered=True)
        print(call, request.path, file=calls)
    if fault(request) == "flip" and call == "get" and ".db.zst" in request.path:
        body = bytearray(answer.get_data())
        body[len(body) // 2] ^= 1
        answer.set_data(bytes(body))
    return answer


for bucket in ("one", "two"):
    assert moto.test_client().put(f"/{bucket}").status_code == 200
server = make_server(address, port, serve, threaded=True)
(folder / "calls").touch()
server.serve_forever()
