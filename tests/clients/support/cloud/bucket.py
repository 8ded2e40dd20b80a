"""The operations on a bucket in memory. Those that one of the providers lacks, such as Google's bulk delete, are refused for all."""

import base64
import hashlib
import re
import secrets
from xml.etree import ElementTree

from support.cloud.messages import Refusal, Reply, Request, document, elements
from support.cloud.providers import S3_NAMESPACE, Provider

PART_BYTES_MIN = 5 << 20
PARTS_MAX = 10_000
# A page may have fewer entries than the usual 1,000.
PAGE = 3


def etag(data: bytes) -> str:
    """Not the MD5, as with encryption by KMS."""
    return f'"{hashlib.sha1(data).hexdigest()[:32]}"'


class Bucket:
    def __init__(self, provider: Provider) -> None:
        self.provider = provider
        self.objects: dict[str, bytes] = {}
        self.uploads: dict[tuple[str, str], dict[int, bytes]] = {}
        # Prefixes of objects that can't be deleted.
        self.retained: tuple[str, ...] = ()

    def answer(self, request: Request) -> Reply:
        if request.path.split("/")[1] != "bucket":
            raise Refusal(404, "NoSuchBucket")
        self.check_body(request)
        if not request.key and request.method == "GET" and request.query.get("list-type") == "2":
            return self.list(request.query)
        operations = {
            ("GET",): self.get,
            ("HEAD",): self.get,
            ("PUT",): self.put,
            ("DELETE",): self.delete,
            ("POST", "uploads"): self.create,
            ("PUT", "partNumber", "uploadId"): self.put_part,
            ("POST", "uploadId"): self.complete,
            ("DELETE", "uploadId"): self.abort,
        }
        operation = operations.get((request.method, *sorted(request.query)))
        if not request.key or not operation:
            raise Refusal(501, "NotImplemented")
        return operation(request)

    def check_body(self, request: Request) -> None:
        needs_length = request.method == "PUT" or (request.method == "POST" and self.provider.needs_length)
        if needs_length and "content-length" not in request.headers:
            raise Refusal(411, "MissingContentLength")
        has_amz_checksum = any(name.startswith("x-amz-") and "checksum" in name for name in request.headers)
        if has_amz_checksum and not self.provider.knows_amz_checksums:
            raise Refusal(400, "InvalidArgument")
        given = request.headers.get("content-md5")
        if given and given != base64.b64encode(hashlib.md5(request.body).digest()).decode():
            raise Refusal(400, "BadDigest")
        if request.method == "PUT" and self.provider.needs_checksums and not (given or has_amz_checksum):
            raise Refusal(400, "InvalidRequest")

    def list(self, query: dict[str, str]) -> Reply:
        prefix, delimiter = query.get("prefix", ""), query.get("delimiter")
        rests = [key.removeprefix(prefix) for key in self.objects if key.startswith(prefix)]
        names = {prefix + ("".join(rest.partition(delimiter)[:2]) if delimiter else rest) for rest in rests}
        after = base64.b64decode(query.get("continuation-token", "")).decode().removeprefix("~~~")
        left = sorted(name for name in names if name > after)
        page, is_truncated = left[:PAGE], len(left) > PAGE
        content = elements(Name="bucket", Prefix=prefix, KeyCount=len(page), MaxKeys=1000, IsTruncated=str(is_truncated).lower())
        if is_truncated:
            # The padding gives it a plus, which a client must escape.
            content += elements(NextContinuationToken=base64.b64encode(f"~~~{page[-1]}".encode()).decode())
        folders = [name for name in page if delimiter and name != prefix and name.endswith(delimiter)]
        for name in sorted(set(page) - set(folders)):
            facts = elements(Key=name, LastModified="2026-01-01T00:00:00.000Z", ETag=etag(self.objects[name]), Size=len(self.objects[name]))
            content += f"<Contents>{facts}<StorageClass>STANDARD</StorageClass></Contents>"
        content += "".join(f"<CommonPrefixes>{elements(Prefix=name)}</CommonPrefixes>" for name in folders)
        return Reply(200, document("ListBucketResult", content, self.provider.namespace))

    def get(self, request: Request) -> Reply:
        if request.key not in self.objects:
            raise Refusal(404, "NoSuchKey")
        data = self.objects[request.key]
        headers = {"ETag": etag(data), "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
        wanted = re.fullmatch(r"bytes=(\d+)-(\d*)", request.headers.get("range", ""))
        if not wanted:
            return Reply(200, data, headers)
        first, last = int(wanted[1]), min(int(wanted[2] or len(data)), len(data) - 1)
        if first > last:
            raise Refusal(416, "InvalidRange")
        return Reply(206, data[first : last + 1], headers | {"Content-Range": f"bytes {first}-{last}/{len(data)}"})

    def put(self, request: Request) -> Reply:
        self.objects[request.key] = request.body
        return Reply(200, headers={"ETag": etag(request.body)})

    def delete(self, request: Request) -> Reply:
        if request.key.startswith(self.retained):
            raise Refusal(403, "AccessDenied")
        if self.objects.pop(request.key, None) is None and not self.provider.deletes_missing_objects:
            raise Refusal(404, "NoSuchKey")
        return Reply(204)

    def create(self, request: Request) -> Reply:
        name = f"{secrets.token_urlsafe()}+/="
        self.uploads[request.key, name] = {}
        return Reply(200, document("InitiateMultipartUploadResult", elements(Bucket="bucket", Key=request.key, UploadId=name), S3_NAMESPACE))

    def parts(self, request: Request) -> dict[int, bytes]:
        if (request.key, request.query["uploadId"]) not in self.uploads:
            raise Refusal(404, "NoSuchUpload")
        return self.uploads[request.key, request.query["uploadId"]]

    def put_part(self, request: Request) -> Reply:
        number = int(request.query["partNumber"])
        if not 1 <= number <= PARTS_MAX:
            raise Refusal(400, "InvalidArgument")
        self.parts(request)[number] = request.body
        return Reply(200, headers={"ETag": etag(request.body)})

    def complete(self, request: Request) -> Reply:
        parts = self.parts(request)
        named = [(int(part.findtext("{*}PartNumber", "0")), part.findtext("{*}ETag")) for part in ElementTree.fromstring(request.body)]
        numbers = [number for number, _ in named]
        if not numbers or numbers != sorted(set(numbers)):
            raise Refusal(400, "InvalidPartOrder")
        if any(number not in parts or etag(parts[number]) != tag for number, tag in named):
            raise Refusal(400, "InvalidPart")
        *sizes, last = (len(parts[number]) for number in numbers)
        if any(size < PART_BYTES_MIN for size in sizes):
            raise Refusal(400, "EntityTooSmall")
        if self.provider.needs_equal_parts and any(size != sizes[0] or size < last for size in sizes):
            raise Refusal(400, "InvalidPart")
        self.objects[request.key] = b"".join(parts[number] for number in numbers)
        self.abort(request)
        # Spaces keep the connection alive while the parts are joined.
        facts = elements(Bucket="bucket", Key=request.key, ETag=etag(self.objects[request.key]))
        return Reply(200, document("CompleteMultipartUploadResult", facts, S3_NAMESPACE, padding="   "))

    def abort(self, request: Request) -> Reply:
        self.parts(request)
        del self.uploads[request.key, request.query["uploadId"]]
        return Reply(204)
