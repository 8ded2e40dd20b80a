"""Verifies Signature Version 4 in the Authorization header."""

import dataclasses
import datetime
import hashlib
import hmac
import re
import urllib.parse

from support.cloud.messages import Refusal, Request

AUTHORIZATION = re.compile(r"AWS4-HMAC-SHA256 Credential=([^/]+)/((\d{8})/([^/]+)/s3/aws4_request), ?SignedHeaders=([^,]+), ?Signature=(\w+)")
SKEW = datetime.timedelta(minutes=15)


@dataclasses.dataclass
class Credentials:
    secret: str
    token: str | None = None
    is_expired: bool = False


def verify(request: Request, known: dict[str, Credentials], regions: tuple[str, ...]) -> None:
    found = AUTHORIZATION.fullmatch(request.headers.get("authorization", ""))
    if not found:
        raise Refusal(403, "AccessDenied")
    key_id, scope, day, region, names, signature = found.groups()
    if regions and region not in regions:
        raise Refusal(400, "AuthorizationHeaderMalformed", Region=regions[0])
    if key_id not in known:
        raise Refusal(403, "InvalidAccessKeyId", AWSAccessKeyId=key_id)
    credentials = known[key_id]
    if request.headers.get("x-amz-security-token") != credentials.token:
        raise Refusal(400, "InvalidToken")
    if credentials.is_expired:
        raise Refusal(400, "ExpiredToken")
    moment = request.headers.get("x-amz-date", "")
    if not moment.startswith(day) or abs(datetime.datetime.fromisoformat(moment) - datetime.datetime.now(datetime.UTC)) > SKEW:
        raise Refusal(403, "RequestTimeTooSkewed")
    for name in request.headers:
        if (name in ("host", "content-type", "content-md5") or name.startswith("x-amz-")) and name not in names.split(";"):
            raise Refusal(403, "AccessDenied", HeadersNotSigned=name)
    if "x-amz-content-sha256" not in request.headers:
        raise Refusal(400, "InvalidRequest")
    key = f"AWS4{credentials.secret}".encode()
    digest = hashlib.sha256(canonical(request, names).encode()).hexdigest()
    for step in *scope.split("/"), f"AWS4-HMAC-SHA256\n{moment}\n{scope}\n{digest}":
        key = hmac.digest(key, step.encode(), "sha256")
    if key.hex() != signature:
        raise Refusal(403, "SignatureDoesNotMatch", AWSAccessKeyId=key_id)
    if request.headers["x-amz-content-sha256"] not in ("UNSIGNED-PAYLOAD", hashlib.sha256(request.body).hexdigest()):
        raise Refusal(400, "XAmzContentSHA256Mismatch")


def canonical(request: Request, names: str) -> str:
    pairs = sorted((urllib.parse.quote(name, ""), urllib.parse.quote(value, "")) for name, value in request.query.items())
    headers = "".join(f"{name}:{' '.join(request.headers.get(name, '').split())}\n" for name in sorted(names.split(";")))
    query = "&".join(map("=".join, pairs))
    return "\n".join([request.method, urllib.parse.quote(request.path), query, headers, names, request.headers["x-amz-content-sha256"]])
