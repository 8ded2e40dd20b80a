"""Builds the packages of src/clients, and talks to their drivers: small applications whose sources are in tests/clients/drivers.

`driver CONFIG` takes JSON with `nodes`, and optionally `user`, `password`, `db`, `ca` (use TLS), `resp3`, `deadline_ms`, `timeout_ms` (the
library's own timeouts), `url` (in place of `nodes`, `user`, `password` and `db`), where the library has them `cache` (a client-side one) and `prefix` (of keys),
`plain` (the library alone, at the first node), and for benchmarks `sentinel` (the library alone, and the nodes are Sentinels).

It answers each line {"op": OP, FIELD…} with a line {"ok": VALUE} or {"error": TEXT}; an unknown outcome adds "id".

    open config              closes the client, and makes a new one
    call args                any command
    pipeline|multi commands  a list of replies, in which an error is {"error": TEXT}
    watch key                adds 1 by WATCH, GET, MULTI, SET and EXEC, again after a conflict; the new number
    conditional commands conditions key args
                             as `multi`, by the package's way to give conditions, such as ["NX", KEY]; null if one doesn't hold. Unless they
                             are empty, it watches `key` first, and then sends the command `args`
    script source keys args [multi]
                             by the library's helper for scripts; only ioredis has `multi`, which sends it between MULTI and EXEC
    begin args               sends a command in the background, on a connection of its own
    abandon                  gives that command up, as an application does: by cancelling it, or by closing its connection
    burst key count          so many concurrent calls of INCR, with the default pool; the errors, as a list of texts
    subscribe channel        subscribes in the background; `message` waits for the next text
    start key workers        each worker sends INCR KEY:INDEX in a loop; `stop` gives acknowledged, errors, wrong and first_error
    load key tags value commands workers ttl_ms lease_ms
                             each worker's result of `get_or_load`, whose loader sends the commands and returns the value; not in Go and Java
    begin_load FIELD…        the same in the background, but its loaders wait until `end_load`, which gives the results of the oldest one.
                             `loads` tells for each that has not ended how often its loader was called
    race key tags leases_ms  a worker for each lease calls `get_or_load` until KEY:stop exists. The loader reads KEY:row, pauses, and
                             returns that, or nothing if 4 divides it. For each call: KEY:floor before, its result, KEY:row after, and
                             whether it loaded
    transaction commands workers rounds tries swallow pipelined fail [pooled]
                             the results of `run_transaction`, which each worker calls `rounds` times. The function sends the commands, in one
                             pipeline if `pipelined`, and returns their replies. It leaves out errors if `swallow`. Then `fail` may make it end with
                             an "error", or "abort" as by a panic or a cancellation. `pooled` is for a JedisPool. Three commands are special:
                             OUTSIDE words… goes to the ordinary client, FIRST words… too but only in the first try, and SCRIPT source key runs a script
    late args                a command for the client that the last function has got
"""

import json
import pathlib
import select
import subprocess

ROOT = pathlib.Path(__file__).resolve().parents[3]
# For each language, its libraries and their drivers.
DRIVERS = {
    "python": {"redis-py": "driver", "redis-py asyncio": "driver-asyncio", "proxy": "driver-proxy"},
    "node": {"ioredis": "driver"},
    "go": {"go-redis": "driver"},
    "java": {"Jedis": "driver"},
}
REPLY_SECONDS = 60


def build(language, folder):
    """Lints, builds and installs a package in a new folder."""
    folder.mkdir(parents=True)
    check = ROOT / "src/clients" / language / "check"
    done = subprocess.run(["bash", check, folder], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    assert done.returncode == 0, f"{check} exited with {done.returncode}:\n{done.stdout}"


def normal(value):
    """Libraries differ in how they show OK, and in what they put around the text of an error."""
    if isinstance(value, list):
        return [normal(item) for item in value]
    if isinstance(value, dict) and "WRONGTYPE" in value.get("error", ""):
        return {"error": "WRONGTYPE"}
    return "OK" if value is True else value


class Driver:
    def __init__(self, program, config):
        self.process = subprocess.Popen([program, json.dumps(config)], stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def send(self, op, **fields):
        self.process.stdin.write(json.dumps({"op": op, **fields}).encode() + b"\n")
        self.process.stdin.flush()

    def receive(self):
        """The value, or a dict with `error`."""
        assert select.select([self.process.stdout], [], [], REPLY_SECONDS)[0], f"the driver has not answered in {REPLY_SECONDS} s"
        line = self.process.stdout.readline()
        assert line, f"the driver exited with {self.process.wait()}"
        answer = json.loads(line)
        return normal(answer.get("ok", answer))

    def ask(self, op, **fields):
        self.send(op, **fields)
        return self.receive()

    def call(self, *args):
        return self.ask("call", args=args)

    def finish(self):
        self.process.stdin.close()
        assert self.process.wait(REPLY_SECONDS) == 0, f"the driver exited with {self.process.returncode}"

    def close(self):
        self.process.kill()
        self.process.wait()
