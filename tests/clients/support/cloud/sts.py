"""AssumeRoleWithWebIdentity."""

import datetime
import re
import secrets
import urllib.parse

from support.cloud.messages import Reply, Request, document, elements
from support.cloud.signature import Credentials

NAMESPACE = "https://sts.amazonaws.com/doc/2011-06-15/"
ROLE = "arn:aws:iam::123456789012:role/backups"


class Sts:
    def __init__(self, known: dict[str, Credentials]) -> None:
        self.known = known
        # The only web identity that is valid.
        self.token = "hush.first"
        self.life = datetime.timedelta(hours=1)
        self.issued: list[Credentials] = []
        self.last_expiry = datetime.datetime.now(datetime.UTC)

    def answer(self, request: Request) -> Reply:
        given = request.query | dict(urllib.parse.parse_qsl(request.body.decode()))
        rules = [
            (given.get("Action") == "AssumeRoleWithWebIdentity" and given.get("Version") == "2011-06-15", 400, "InvalidAction"),
            (re.fullmatch(r"[\w+=,.@-]{2,64}", given.get("RoleSessionName", "")), 400, "ValidationError"),
            (900 <= int(given.get("DurationSeconds", "3600")) <= 3600, 400, "ValidationError"),
            (given.get("WebIdentityToken") == self.token, 400, "InvalidIdentityToken"),
            (given.get("RoleArn") == ROLE, 403, "AccessDenied"),
        ]
        for holds, status, code in rules:
            if not holds:
                error = elements(Type="Sender", Code=code, Message=request.target)
                return Reply(status, document("ErrorResponse", f"<Error>{error}</Error>{elements(RequestId=1)}", NAMESPACE))
        key_id, credentials = f"hush{len(self.issued)}", Credentials(f"hush/{secrets.token_hex()}", f"hush+{secrets.token_hex()}=")
        self.known[key_id] = credentials
        self.issued.append(credentials)
        self.last_expiry = (datetime.datetime.now(datetime.UTC) + self.life).replace(microsecond=0)
        expiry = self.last_expiry.strftime("%Y-%m-%dT%H:%M:%SZ")
        keys = elements(SessionToken=credentials.token, SecretAccessKey=credentials.secret, Expiration=expiry, AccessKeyId=key_id)
        result = f"{elements(Audience='sts.amazonaws.com')}<AssumedRoleUser>{elements(Arn=ROLE)}</AssumedRoleUser><Credentials>{keys}</Credentials>"
        content = f"<AssumeRoleWithWebIdentityResult>{result}</AssumeRoleWithWebIdentityResult><ResponseMetadata>{elements(RequestId=1)}</ResponseMetadata>"
        return Reply(200, document("AssumeRoleWithWebIdentityResponse", content, NAMESPACE))
