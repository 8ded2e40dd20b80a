"""URLs that name several nodes. No error quotes any part of one, since that could be a piece of the password."""

import re
from typing import Any
from urllib.parse import parse_qsl, unquote, urlencode

from ._cluster import DEADLINE_SECONDS, Cluster, is_address

URL = re.compile(r"(?P<scheme>(?i:rediss?))://(?P<login>[^/?#]*@)?(?P<hosts>[^/?#@]*)(?P<path>/[^?#@]*)?(?:\?(?P<query>[^#]*))?(?:#[^@]*)?")
FORM = "write redis://user:password@host:port,host:port/db or redis://host:port/db?node=host:port, and percent-encode the password"


def for_redis_py(url: str, options: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    """Returns a URL with only the first node, and options that have the cluster. As in redis-py, the URL wins over the options."""
    parts = URL.fullmatch(url.strip())
    query = parse_qsl(parts["query"] or "", keep_blank_values=True) if parts else []
    if not parts or any("@" in name for name, _ in query):
        raise ValueError(f"the URL is not valid: {FORM}")
    hosts = [unquote(host) for host in parts["hosts"].split(",")]
    if len(hosts) == 1 and hosts[0][:1] in ("", ":"):
        hosts = [options.get("host", "localhost") + hosts[0]]
    hosts += [value for name, value in query if name == "node"]
    nodes = [host if ":" in host.rpartition("]")[2] else f"{host}:{options.get('port', 6379)}" for host in hosts]
    for number, node in enumerate(nodes, 1):
        if not is_address(node):
            raise ValueError(f"node {number} of the URL is no host:port or [host]:port: {FORM}")
    options = dict(options)
    further, deadline = options.pop("nodes", None) or [], options.pop("deadline", DEADLINE_SECONDS)
    try:
        deadline = float(dict(query).get("deadline", deadline))
    except ValueError:
        raise ValueError("deadline is no number: give it in seconds") from None
    options["cluster"] = Cluster.checked([*nodes, *([further] if isinstance(further, str) else further)], deadline)
    rest = urlencode([(name, value) for name, value in query if name not in ("node", "deadline")])
    return f"{parts['scheme'].lower()}://{parts['login'] or ''}first-node{parts['path'] or ''}?{rest}", options
