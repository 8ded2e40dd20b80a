"""Measure what `quorate proxy` costs: its throughput beside direct connections, in turns, and its memory for many connections.

    python3 -m benches.clients.proxy target/release/quorate

`quorate bench` sends the requests. Direct connections are spread over three nodes like the proxy's: evenly, and a single one goes to the
node that the proxy has chosen. Needs Linux.
"""

import argparse
import contextlib
import pathlib
import re
import resource
import statistics

from benches.harness.beside import Client
from benches.harness.cluster import SHARDS_COMMON, bench_at
from benches.harness.peers import (
    KEYS,
    VALUE,
    Test,
    add_turn_options,
    in_order,
    metrics,
    positive,
    print_head,
    print_row,
    servers,
    start_quorate,
    wait_until,
    with_range,
)
from benches.harness.proxy import Proxy

TESTS = [Test(name, clients, pipeline) for name in ("set", "get") for clients in (1, 64) for pipeline in (1, 16)]


def links(proxy: Proxy, nodes: list[int]) -> list[int]:
    samples = metrics(proxy.metrics_port)
    return [int(samples[f'quorate_proxy_node_connections{{node="127.0.0.1:{port}"}}']) for port in nodes]


def disconnect(client: Client) -> None:
    client.replies.close()
    client.socket.close()


def connect(stack: contextlib.ExitStack, proxy: Proxy) -> Client:
    client = Client(proxy.port)
    stack.callback(disconnect, client)
    return client


def chosen_first(proxy: Proxy, nodes: list[int]) -> list[int]:
    """Return the nodes, beginning with the one that gets the proxy's next connection."""
    wait_until("the proxy has no connections", lambda: not any(links(proxy, nodes)))
    with contextlib.ExitStack() as stack:
        connect(stack, proxy).call("PING")
        at = links(proxy, nodes).index(1)
    return nodes[at:] + nodes[:at]


def compare(proxy: Proxy, nodes: list[int], test: Test, args: argparse.Namespace) -> None:
    direct: list[float] = []
    proxied: list[float] = []
    for turn in range(args.turns):
        for ports, rates in in_order([(chosen_first(proxy, nodes), direct), ([proxy.port], proxied)], turn):
            options = ("-P", str(test.pipeline), "-d", str(VALUE))
            [result] = bench_at(args.binary, ports[: test.clients], [test.name], test.clients, args.keys, args.seconds, *options)
            rates.append(result["per_second"])
    medians = (f"{statistics.median(rates):,.0f}" for rates in (direct, proxied))
    print_row(test.name.upper(), test.clients, test.pipeline, *medians, with_range([mine / other for mine, other in zip(proxied, direct)]))


def resident(proxy: Proxy) -> str:
    status = pathlib.Path(f"/proc/{proxy.process.pid}/status").read_text()
    total, own = (int(re.findall(rf"{field}:\s*(\d+)", status)[0]) * 1024 / 1e6 for field in ("VmRSS", "RssAnon"))
    return f"{total:.1f} MB ({own:.1f} MB without mapped files)"


def print_memory(binary: str, nodes: list[int], count: int) -> None:
    """A new proxy gets so many connections, which all have a write and then a read under way at the same time, and stay open."""
    with contextlib.ExitStack() as stack:
        proxy = Proxy(stack, binary, nodes)
        before = resident(proxy)
        clients = [connect(stack, proxy) for _ in range(count)]
        for request in (f"SET memory:{{}} {'v' * VALUE}\r\n", "GET memory:{}\r\n"):
            for at, client in enumerate(clients):
                client.socket.sendall(request.format(at).encode())
            for client in clients:
                client.reply()
        after, spread = resident(proxy), links(proxy, nodes)
        if sum(spread) != count:
            raise RuntimeError(f"the proxy has {spread} connections to the nodes, not {count}")
        print(f"\nresident at the start: {before}\nresident with {count:,} used connections: {after}; at each node {spread}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--tests", nargs="*", type=Test.parse, default=TESTS, metavar="TEST:CLIENTS[:PIPELINE]", help="of `quorate bench`")
    parser.add_argument("--keys", type=positive, default=KEYS, help="default: %(default)s")
    parser.add_argument("--connections", type=positive, default=10_000, help="for which the memory is measured (default: %(default)s)")
    add_turn_options(parser, turns=5, seconds=2)
    args = parser.parse_args()
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    with servers() as stack:
        nodes = start_quorate(stack, args.binary, SHARDS_COMMON, keys=args.keys, is_spread=True).ports
        proxy = Proxy(stack, args.binary, nodes)
        print_head("command", "clients", "pipeline", "direct, per second", "through the proxy", "ratio")
        for test in args.tests:
            compare(proxy, nodes, test, args)
        print_memory(args.binary, nodes, args.connections)


if __name__ == "__main__":
    main()
