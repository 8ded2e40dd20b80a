"""In what the providers differ."""

import dataclasses

S3_NAMESPACE = "http://s3.amazonaws.com/doc/2006-03-01/"


@dataclasses.dataclass(frozen=True)
class Provider:
    name: str
    # Those that a signature may name. Empty: any.
    regions: tuple[str, ...]
    # Of listings.
    namespace: str = S3_NAMESPACE
    # As with Object Lock.
    needs_checksums: bool = False
    knows_amz_checksums: bool = True
    needs_equal_parts: bool = False
    # Even for a POST without a body.
    needs_length: bool = False
    deletes_missing_objects: bool = True


AMAZON = Provider("amazon", ("eu-west-1",), needs_checksums=True)
GOOGLE = Provider("google", (), "http://doc.s3.amazonaws.com/2006-03-01", knows_amz_checksums=False, needs_length=True, deletes_missing_objects=False)
R2 = Provider("r2", ("auto", "us-east-1"), needs_equal_parts=True)
