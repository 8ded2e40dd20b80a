#!/usr/bin/env python3
"""Backups by the rules of Amazon, Google and R2, at a stand-in: credentials, certificates, proxies, and old backups that can't be deleted.

    QUORATE_BIN=target/debug/quorate python tests/clients/clouds.py

Needs `openssl`, the package `redis`, and as root `setpriv`.
"""

import base64
import contextlib
import datetime
import json
import os
import shutil
import ssl
import subprocess
from collections.abc import Callable

from support.backups import Cluster, keys_of
from support.cloud.messages import Refusal, Reply, Request
from support.cloud.providers import AMAZON, GOOGLE, R2
from support.cloud.server import Cloud
from support.cloud.signature import Credentials
from support.cloud.sts import ROLE
from support.expect import equal
from support.s3 import SECRET
from support.wait import wait_until

PREFIX = "night ly/ü+%41~*&'="
URL = f"s3://bucket/{PREFIX}"
DAYS = [f"2020-01-0{day}T00-00-00Z" for day in (1, 2, 3)]
NO_KEYS = {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}


def backups(cloud: Cloud) -> list[str]:
    return sorted(key.split("/")[-2] for key in cloud.bucket.objects if key.endswith("/manifest.json"))


def add_days(cloud: Cloud) -> None:
    """Replaces the only backup by one for each of `DAYS`."""
    [name] = backups(cloud)
    cloud.bucket.objects = {key.replace(name, day): data for key, data in cloud.bucket.objects.items() for day in DAYS}


def providers(c: Cluster) -> None:
    for provider in AMAZON, GOOGLE, R2:
        cloud = Cloud(provider)
        strays = {f"{PREFIX}/{name}": b"" for name in ("", "/double", "../up", "tab\t", "0/mine")}
        cloud.bucket.objects |= strays
        c.quorate("backup", URL, env=cloud.variables())
        assert any(request.query.get("partNumber") == "3" for request in cloud.requests)
        equal((cloud.refusals, cloud.bucket.uploads), ([], {}))
        c.quorate("backup", "verify", URL, env=cloud.variables())


def passing_failures(c: Cluster) -> None:
    cloud = Cloud(AMAZON)
    faults = {
        "PUT": [Refusal(503, "SlowDown"), Refusal(400, "RequestTimeout"), Refusal(400, "BadDigest")],
        "POST": [Refusal(200, "InternalError"), Refusal(200, "ServiceUnavailable")],
    }

    def serve(request: Request) -> Reply:
        if "uploadId" in request.query and faults.get(request.method):
            raise faults[request.method].pop()
        reply = cloud.store(request)
        if "uploadId" in request.query and request.method == "POST":
            raise ConnectionAbortedError("the reply is lost")
        return reply

    cloud.serve = serve
    c.quorate("backup", URL, env=cloud.variables())
    equal((faults, cloud.refusals[-1], len(backups(cloud))), ({"PUT": [], "POST": []}, "NoSuchUpload", 1))


def wrong_settings(c: Cluster) -> None:
    cloud = Cloud(AMAZON)
    for variables, says in [
        ({"AWS_SECRET_ACCESS_KEY": "wrong"}, "SignatureDoesNotMatch"),
        ({"AWS_REGION": "us-east-1"}, "Set AWS_REGION=eu-west-1"),
        ({"AWS_SESSION_TOKEN": "hush"}, "InvalidToken"),
        ({"AWS_SESSION_TOKEN": "hush\nhush"}, "line breaks"),
        ({"AWS_ENDPOINT_URL_S3": "127.0.0.1:9"}, "AWS_ENDPOINT_URL_S3 must be a URL"),
        ({"AWS_SECRET_ACCESS_KEY": ""}, "AWS_SECRET_ACCESS_KEY is not"),
    ]:
        c.quorate("backup", URL, env=cloud.variables() | variables, code=2, says=says)
    cloud.requests.clear()
    services = {"AWS_EC2_METADATA_SERVICE_ENDPOINT": cloud.url, "AWS_CONTAINER_CREDENTIALS_FULL_URI": cloud.url}
    services |= {"AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": os.devnull}
    c.quorate("backup", URL, env=cloud.variables() | NO_KEYS | services, code=2, says="needs credentials")
    equal(cloud.requests, [])


def other_variables(c: Cluster) -> None:
    cloud = Cloud(AMAZON)
    cloud.known["temporary"] = Credentials(SECRET, "hush+/=")
    env = {"AWS_ACCESS_KEY_ID": "temporary\n", "AWS_SECRET_ACCESS_KEY": f"{SECRET}\n", "AWS_SESSION_TOKEN": "hush+/="}
    env |= {"AWS_DEFAULT_REGION": "eu-west-1", "AWS_ENDPOINT_URL_S3": f"{cloud.url}/", "AWS_ENDPOINT_URL": "unused"}
    c.quorate("backup", "s3://bucket", env=env)
    c.client.flushall()
    c.quorate("restore", f"s3://bucket/{backups(cloud)[0]}/", env=env)
    c.check_data()


def web_identity(c: Cluster) -> None:
    cloud, issuer, file = Cloud(AMAZON), Cloud(AMAZON), c.dir / "token"
    sts, cloud.known = issuer.sts, issuer.known
    env = cloud.variables() | NO_KEYS | {"AWS_WEB_IDENTITY_TOKEN_FILE": str(file), "AWS_ROLE_ARN": ROLE, "AWS_ENDPOINT_URL_STS": issuer.url}
    c.quorate("backup", URL, env=env, code=2, says="AWS_WEB_IDENTITY_TOKEN_FILE must name a readable file")
    file.write_text("hush.foreign")
    c.quorate("backup", URL, env=env, code=2, says=f"{issuer.url}: it gives no credentials: HTTP 400 InvalidIdentityToken")
    file.write_text(sts.token)
    c.quorate("backup", URL, env=env | {"AWS_ROLE_ARN": f"{ROLE}-other"}, code=2, says="AccessDenied")
    sts.life, expired = datetime.timedelta(seconds=1), []

    def serve(request: Request) -> Reply:
        """During the first upload, which is alone, the credentials expire and Kubernetes replaces the token."""
        if request.method == "PUT" and not expired:
            wait_until("the credentials expire", lambda: datetime.datetime.now(datetime.UTC) > sts.last_expiry + datetime.timedelta(seconds=0.2))
            expired.extend(sts.issued)
            for credentials in expired:
                credentials.is_expired = True
            sts.token, sts.life = "hush.second", datetime.timedelta(hours=1)
            file.write_text(sts.token)
        return cloud.store(request)

    cloud.serve = serve
    c.quorate("backup", URL, env=env)
    assert expired
    equal((len(sts.issued), cloud.refusals), (len(expired) + 1, []))
    # As at MinIO, whose STS has the address of its S3 API.
    file.write_text(cloud.sts.token)
    cloud.known = cloud.sts.known
    c.quorate("backup", "verify", URL, env=env | {"AWS_ENDPOINT_URL_STS": ""})


def self_signed(c: Cluster, name: str, common: str, alternative: str = "", days: int = 2) -> Cloud:
    """A server whose certificate, in NAME.pem, is marked as a CA."""
    file, key, extensions = (c.dir / f"{name}.{ending}" for ending in ("pem", "key", "txt"))
    extensions.write_text("basicConstraints = critical, CA:TRUE\n" + (f"subjectAltName = {alternative}\n" if alternative else ""))
    new = ["req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", key, "-subj", f"/CN={common}"]
    request = subprocess.run(["openssl", *new], check=True, capture_output=True).stdout
    # With 0 days, it ends in the second in which it is made.
    sign = ["x509", "-req", "-signkey", key, "-days", str(days), "-extfile", extensions, "-out", file]
    subprocess.run(["openssl", *sign], input=request, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file, key)
    return Cloud(AMAZON, context)


def certificates(c: Cluster) -> None:
    expired = self_signed(c, "expired", "s3", "IP:127.0.0.1", days=0)
    end = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=1)
    right = self_signed(c, "right", "s3", "IP:127.0.0.1")
    c.quorate("backup", URL, env=right.variables() | {"AWS_CA_BUNDLE": "right.pem"})
    c.quorate("backup", URL, env=right.variables(), code=2, says="AWS_CA_BUNDLE")
    c.quorate("backup", URL, env=right.variables() | {"AWS_CA_BUNDLE": "right.key"}, code=2, says="has no certificate")
    for common, alternative, says in [
        ("127.0.0.1", "", "there is no backup"),
        ("s3", "IP:127.0.0.2", "is not for 127.0.0.1"),
        ("127.0.0.1", "DNS:s3", "is not for 127.0.0.1"),
        ("s3", "DNS:127.0.0.1", "is not for 127.0.0.1"),
        ("*.0.0.1", "", "is not for 127.0.0.1"),
    ]:
        other = self_signed(c, "other", common, alternative)
        c.quorate("backup", "verify", URL, env=other.variables() | {"AWS_CA_BUNDLE": "other.pem"}, code=2, says=says)
    # The same name, but another key.
    self_signed(c, "other", "s3", "IP:127.0.0.1")
    c.quorate("backup", URL, env=right.variables() | {"AWS_CA_BUNDLE": "other.pem"}, code=2, says="the server's certificate")
    wait_until("the certificate has expired", lambda: datetime.datetime.now(datetime.UTC) > end)
    c.quorate("backup", URL, env=right.variables() | {"AWS_CA_BUNDLE": "expired.pem"}, code=2, says="no chain")
    c.quorate("backup", URL, env=expired.variables() | {"AWS_CA_BUNDLE": "expired.pem"}, code=2, says="has expired")


def proxies(c: Cluster) -> None:
    secure, plain, proxy = self_signed(c, "proxied", "s3", "IP:127.0.0.1"), Cloud(AMAZON), Cloud(AMAZON)
    address = proxy.url.replace("//", "//ann:hush@")
    for cloud, variables, is_used in [
        (secure, {"HTTPS_PROXY": address}, True),
        (secure, {"http_proxy": address}, True),
        (secure, {"HTTPS_PROXY": address, "NO_PROXY": "other, 127.0.0.1"}, False),
        (secure, {"ALL_PROXY": address, "no_proxy": "*"}, False),
        (plain, {"HTTP_PROXY": address}, False),
    ]:
        proxy.requests.clear()
        c.quorate("backup", "verify", URL, env=cloud.variables() | variables | {"AWS_CA_BUNDLE": "proxied.pem"}, code=2, says="there is no backup")
        logins = {request.headers["proxy-authorization"] for request in proxy.requests}
        equal(logins, {f"Basic {base64.b64encode(b'ann:hush').decode()}"} if is_used else set())


def repeat_job(run: Callable[..., object], names: Callable[[], list[str]], left: list[str]) -> None:
    """As systemd or a CronJob would."""
    for count in 1, 2:
        run(code=3, says="older ones can't be deleted")
        equal((names()[: len(left)], len(names())), (left, len(left) + count))


def undeletable_objects(c: Cluster) -> None:
    # Second case: the manifest goes, and the rest stays.
    for provider, retained, left in (GOOGLE, "", DAYS), (R2, "shard-", DAYS[1:]):
        cloud = Cloud(provider)
        c.quorate("backup", URL, env=cloud.variables())
        add_days(cloud)
        cloud.bucket.retained = (f"{PREFIX}/{DAYS[0]}/{retained}",)

        def run(cloud: Cloud = cloud, **expected: object) -> None:
            c.quorate("backup", URL, "--keep", "2", env=cloud.variables(), **expected)

        repeat_job(run, lambda cloud=cloud: backups(cloud), left)
        cloud.bucket.retained = ()
        run()
        equal((len(backups(cloud)), [key for key in cloud.bucket.objects if "/2020-" in key]), (2, []))


def undeletable_files(c: Cluster) -> None:
    # Root could delete anything.
    launcher = [shutil.which("setpriv") or "setpriv", "--bounding-set=-dac_override", "--inh-caps=-dac_override"] if os.geteuid() == 0 else []
    shelf = c.dir / "shelf"

    def run(**expected: object) -> None:
        c.quorate("backup", str(shelf), "--keep", "2", env={}, launcher=launcher, **expected)

    run()
    [first] = shelf.glob("2*")
    for day in DAYS:
        shutil.copytree(first, shelf / day)
    shutil.rmtree(first)
    mine = shelf / DAYS[0] / "mine"
    mine.touch()
    mine.parent.chmod(0o500)
    repeat_job(run, lambda: sorted(folder.name for folder in shelf.glob("2*")), DAYS)
    mine.parent.chmod(0o700)
    run()
    equal([json.loads(file.read_text())["format"] for file in shelf.rglob("manifest.json")], [1, 1])
    equal([*shelf.glob("2020*/*"), *shelf.glob(".unfinished*")], [mine])


def main() -> None:
    with contextlib.ExitStack() as stack:
        # Three parts, so that two can differ from each other and from the last.
        cluster = Cluster(stack, keys_of(34))
        small = [wrong_settings, other_variables, web_identity, certificates, proxies, undeletable_objects, undeletable_files]
        for test in providers, passing_failures, *small:
            if test is small[0]:
                cluster.fill(keys_of(0))
            test(cluster)
            print("ok", test.__name__, flush=True)


if __name__ == "__main__":
    main()
