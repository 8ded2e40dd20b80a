"""Requests, replies and refusals."""

import dataclasses
import urllib.parse
from xml.sax.saxutils import escape


@dataclasses.dataclass
class Request:
    method: str
    target: str
    headers: dict[str, str]
    body: bytes = b""

    @property
    def path(self) -> str:
        return urllib.parse.unquote(self.target.partition("?")[0])

    @property
    def key(self) -> str:
        return self.path[1:].partition("/")[2]

    @property
    def query(self) -> dict[str, str]:
        return dict(urllib.parse.parse_qsl(self.target.partition("?")[2], keep_blank_values=True))


@dataclasses.dataclass
class Reply:
    status: int
    body: bytes = b""
    headers: dict[str, str] = dataclasses.field(default_factory=dict)


class Refusal(Exception):
    def __init__(self, status: int, code: str, **details: str) -> None:
        super().__init__(code)
        self.status, self.code, self.details = status, code, details

    def reply(self, request: Request) -> Reply:
        # Real servers quote the request too, with its key id and tokens.
        message = f"{request.target} {request.headers}"
        return Reply(self.status, document("Error", elements(Code=self.code, Message=message, **self.details)))


def elements(**fields: object) -> str:
    return "".join(f"<{name}>{escape(str(value), {chr(34): '&quot;'})}</{name}>" for name, value in fields.items())


def document(root: str, content: str, namespace: str = "", padding: str = "") -> bytes:
    attribute = f' xmlns="{namespace}"' if namespace else ""
    return f'<?xml version="1.0" encoding="UTF-8"?>\n{padding}<{root}{attribute}>{content}</{root}>'.encode()
